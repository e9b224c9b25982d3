//! `ringfort restore`: brings files into a cluster.

use std::path::PathBuf;

use indicatif::{ProgressBar, ProgressStyle};

use super::transfer::{self, Target};
use crate::{
    import::files::{self, Options},
    log::escape,
};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// An RDB or append-only file, or a directory of files that belong together
    path: PathBuf,
    /// Allows keys or commands to be skipped, and loads damaged files up to the damage
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> Result<(), String> {
    let options = Options {
        path: args.path.clone(),
        node: args.target.node()?,
        choice: args.target.choice(),
        replace: args.target.replace,
        partial: args.partial,
    };
    let bar = ProgressBar::no_length();
    let style = ProgressStyle::with_template("{msg} [{bar:40}] {bytes}/{total_bytes}, {elapsed}");
    bar.set_style(style.expect("a constant template").progress_chars("=> "));
    let result = files::restore(&options, |step| {
        let file = escape::line(&step.file);
        bar.set_message(format!("{} {file}", if step.checks { "checking" } else { "restoring" }));
        bar.set_length(step.len);
        bar.set_position(step.read);
    });
    bar.finish_and_clear();
    let summary = result?;
    args.target.note(&format!("{} keys were restored from {}", summary.keys, args.path.display()));
    transfer::report(&summary);
    match &summary.damaged[..] {
        [] if args.partial || summary.refused.keys.is_empty() => Ok(()),
        [] => {
            Err("some keys or commands were skipped; all others were restored. --partial accepts that".into())
        }
        damaged => Err(format!("not all of it could be read:\n{}", damaged.join("\n"))),
    }
}
