//! `ringfort import`: follows a Redis or Valkey server until its clients can be sent over.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use tokio::signal::unix::{SignalKind, signal};

use super::transfer::{self, Target};
use crate::{
    import::{
        Address, Choice,
        follow::{self, Existing, Options, Progress},
    },
    log::escape,
    runtime::lock::lock,
};

/// What is said when the import was stopped while it followed writes.
const STOPPED: &str = "Stopped. Run the import again, and it goes on from here.";

/// What is said when it was stopped before that.
const STOPPED_EARLY: &str =
    "Stopped before all keys were there. To begin anew, remove them by FLUSHALL, or give --replace.";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The server, or any node of a Redis Cluster: redis://[[USER]:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS
    source: Address,
    /// Stops writes at the source once the cluster has nearly everything, waits for the rest, and ends
    #[arg(long)]
    cut_over: bool,
    /// For how many seconds the cut-over stops writes at the source
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pause: u32,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> Result<(), String> {
    let Choice { db, pattern } = args.target.choice();
    let options = Options {
        source: Address {
            tls: args.source.tls.as_ref().map(|_| args.target.tls.trust()),
            ..args.source.clone()
        },
        node: args.target.node(),
        choice: Choice { db: db.or(args.source.db), pattern },
        existing: if args.target.replace { Existing::Overwrite } else { Existing::Refuse },
        cut_over: args.cut_over.then(|| Duration::from_secs(args.pause.into())),
    };
    let is_stopped = stop_at_signals().map_err(|error| format!("signals cannot be watched: {error}"))?;
    let bars = Bars::default();
    let mut lines: Vec<Line> = Vec::new();
    let mut is_noted = false;
    let result = follow::run(&options, &|| !is_stopped.load(Relaxed), |all| {
        if !std::mem::replace(&mut is_noted, true) {
            args.target.note(&format!("an import from {} has begun", args.source));
        }
        if lines.len() != all.len() {
            lines = all.iter().map(|_| bars.line()).collect();
        }
        lines.iter_mut().zip(all).for_each(|(line, progress)| line.show(progress));
    });
    // It may have ended before it heard of the signal.
    let was_stopped = result.as_ref().is_ok_and(|summary| summary.paused.is_zero());
    if is_noted {
        args.target.note(&match &result {
            Ok(_) if was_stopped => format!("the import from {} was stopped", args.source),
            Ok(_) => format!("the import from {} is complete", args.source),
            Err(error) => format!("the import from {} has failed: {error}", args.source),
        });
    }
    let summary = result?;
    lines.iter().for_each(|line| line.bar.finish_and_clear());
    transfer::report(&summary);
    if was_stopped {
        let text = if summary.can_go_on { STOPPED } else { STOPPED_EARLY };
        // Who waits for the cut-over must not go on as if it was done.
        if !summary.can_go_on || args.cut_over {
            return Err(text.into());
        }
        println!("{text}");
        return Ok(());
    }
    println!(
        "The cluster has everything that {} has. Send its clients over now: it takes no writes for another {} seconds.",
        args.source,
        summary.paused.as_secs()
    );
    Ok(())
}

/// Notes the first SIGINT or SIGTERM, so that the import ends in order. The second one ends the process.
fn stop_at_signals() -> io::Result<Arc<AtomicBool>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut interrupt, mut terminate) = {
        let _entered = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    let is_stopped = Arc::<AtomicBool>::default();
    let noted = Arc::clone(&is_stopped);
    thread::Builder::new().name("signals".into()).spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if noted.swap(true, Relaxed) {
                    std::process::exit(1);
                }
            }
        });
    })?;
    Ok(is_stopped)
}

/// The bars of all sources.
#[derive(Default)]
struct Bars(MultiProgress);

impl Bars {
    fn line(&self) -> Line {
        let bar = self.0.add(ProgressBar::no_length());
        bar.set_style(style("{prefix} {msg}"));
        Line { bar, follows: None, told: None }
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("a constant template").progress_chars("=> ")
}

/// What is shown of one source: a bar while its file comes, then how far the cluster is behind.
struct Line {
    bar: ProgressBar,
    /// Whether it was said that writes are followed.
    follows: Option<bool>,
    /// The trouble that was told last.
    told: Option<String>,
}

impl Line {
    fn show(&mut self, progress: &Arc<Progress>) {
        let source = lock(&progress.source).to_string();
        let trouble = lock(&progress.trouble).clone();
        if trouble != self.told {
            if let Some(trouble) = &trouble {
                self.tell(&format!("{source}: {trouble}; trying again"));
            }
            self.told = trouble;
        }
        let follows = progress.follows.load(Relaxed);
        if self.follows != Some(follows) {
            self.follows = Some(follows);
            let keys = progress.keys.load(Relaxed);
            if follows {
                self.bar.set_style(style("{prefix} {msg}"));
                self.tell(&format!("{source}: {keys} keys are in; following its writes"));
            } else {
                self.bar.set_style(style("{prefix} [{bar:40}] {pos}/{len} keys, {elapsed}"));
            }
        }
        self.bar.set_prefix(escape::line(&source));
        if follows {
            self.bar.set_message(format!("the cluster is {} bytes behind", progress.lag()));
        } else {
            self.bar.set_length(progress.expected.load(Relaxed));
            self.bar.set_position(progress.keys.load(Relaxed));
        }
    }

    /// Writes a line that stays.
    fn tell(&self, text: &str) {
        let text = escape::line(text);
        if self.bar.is_hidden() { eprintln!("{text}") } else { self.bar.println(text) }
    }
}
