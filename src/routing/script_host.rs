//! Commands on copies, and what scripts among them may ask for.
//!
//! A script finds out only as it runs which keys it needs. One that is missing counts as absent, so that the script goes on
//! and asks for the others, too; what comes of it then is thrown away.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_protocol::{Args, Resp};

use super::{
    Owned, Router,
    changes::messages,
    coordinator::OwnedCall,
    failures::Failures,
    script_calls::Calls,
    scripts::{INLINE_NS, NO_SCRIPT, log},
    task::Step,
    trace::Recorder,
    workers::Run as Running,
};
use crate::{
    commands::{
        CommandError, Flags, Reply, Run,
        error::is_error,
        pubsub::Message,
        scratch::{Copied, Opened},
        transactions::request::Call,
    },
    scripting::{Host, Interrupted, LogLevel},
    store::Lookups,
};

/// Keys that a script may ask for at a time.
const WANTS_LIMIT: usize = 10_000;

/// How often a script that misses something is looked at before it ends.
const CHECKS: u32 = 100;

pub(super) const CHANGES_ALL: CommandError = CommandError::other(
    "ERR A script that uses keys of several nodes cannot use a command that changes all keys, or finds keys by patterns",
);

/// What was fetched for commands.
#[derive(Debug, Default)]
pub(super) struct Given {
    pub(super) copies: Vec<Copied>,
    /// The replies to commands that read all keys.
    pub(super) answers: BTreeMap<Question, Vec<u8>>,
}

/// A command that reads all keys: the database, the version of RESP, and the words.
pub(super) type Question = (u8, bool, Vec<Vec<u8>>);

/// What commands need beyond that.
#[derive(Debug, Default)]
pub(super) struct Wants {
    pub(super) keys: BTreeSet<(u8, Vec<u8>)>,
    pub(super) answers: Vec<(Question, Step)>,
    /// It takes too long for an event loop.
    pub(super) is_long: bool,
    /// Somebody has ended it.
    pub(super) is_killed: bool,
    /// What is to be published when all is done.
    pub(super) published: Vec<Message>,
    /// What is to be counted then.
    pub(super) lookups: Lookups,
    /// The errors that are to be counted then.
    pub(super) failures: Failures,
    /// The commands that scripts have run.
    pub(super) recorder: Recorder,
}

/// The replies of commands, their effects, and what they still need.
type Done = (Vec<Vec<u8>>, Vec<u8>, Wants);

impl Router {
    /// Runs commands on what was fetched for them, at this time and with this seed.
    pub(super) fn run_on_given(
        &mut self,
        request: &Owned,
        calls: &[OwnedCall],
        given: &Given,
        moment: (u64, u64),
        running: Option<&Running>,
    ) -> Result<Done, CommandError> {
        let has = given.copies.iter().map(|copy| (copy.db, copy.name.as_slice())).collect::<BTreeSet<_>>();
        self.on_copies(request, &given.copies, moment, |router, opened| {
            let mut wants = Wants::default();
            router.begin_run(&request.as_request());
            let mut replies = Vec::with_capacity(calls.len());
            for call in calls {
                let call = call.as_call();
                let reply = match call.command.run {
                    Run::Script(_) => {
                        let on = On { request, given, has: &has, opened, wants: &mut wants, running };
                        router.run_script_on(on, &call, moment)
                    }
                    _ => opened.run(&call),
                };
                // The client's session counts an error that is the whole reply.
                if matches!(request.command.run, Run::Atomic) && is_error(&reply) {
                    router.failures.add(None, &reply);
                }
                replies.push(reply);
            }
            wants.published = std::mem::take(&mut router.published);
            wants.failures = std::mem::take(&mut router.failures);
            wants.recorder = std::mem::take(&mut router.recorder);
            let classes = router.settings.events;
            for (db, key, event) in opened.take_events() {
                wants.published.extend(messages(classes, db, &key, event));
            }
            wants.lookups = opened.take_lookups();
            (replies, opened.effects(), wants)
        })
    }

    /// The same on a worker, where it can be ended.
    pub(super) fn run_on_given_long(
        &mut self,
        request: &Owned,
        calls: &[OwnedCall],
        given: &Given,
        moment: (u64, u64),
    ) -> Result<Done, CommandError> {
        let running = Running::new(&self.node);
        self.parking.workers.begin(&running);
        let done = self.run_on_given(request, calls, given, moment, Some(&running));
        self.parking.workers.end(&running);
        done
    }

    fn run_script_on(&mut self, on: On<'_, '_>, call: &Call<'_>, moment: (u64, u64)) -> Vec<u8> {
        let refused = |error: CommandError| {
            let mut out = Reply::default();
            out.error(&error);
            out.into_bytes()
        };
        self.recorder.begin_script();
        let script = match self.prepare_script(call) {
            Ok(Some(script)) => script,
            Ok(None) => return refused(NO_SCRIPT),
            Err(error) => return refused(error),
        };
        let mut scripts = self.scripts.take().unwrap_or_default();
        let rights = self.rights(on.request.user);
        let calls = Calls { db: call.db, rules: script.rules, rights, has_written: false, now: moment.0 };
        let resp = on.request.resp;
        let until = self.node.clock.boot() + INLINE_NS;
        let mut host = OnCopies { router: self, on, calls, checks: 0, until };
        // Without a reply: it misses something, and runs anew.
        let reply = scripts.run(&script, moment.1, resp, &mut host).unwrap_or_default();
        self.scripts = Some(scripts);
        self.failures.end_script(&reply);
        reply
    }
}

/// What the commands of a script work on.
struct On<'a, 'o> {
    request: &'a Owned,
    given: &'a Given,
    has: &'a BTreeSet<(u8, &'a [u8])>,
    opened: &'a mut Opened<'o>,
    wants: &'a mut Wants,
    /// Where a worker is told to end it; `None` on an event loop.
    running: Option<&'a Running>,
}

struct OnCopies<'a, 'o> {
    router: &'a mut Router,
    on: On<'a, 'o>,
    calls: Calls,
    checks: u32,
    /// When it has taken too long for an event loop.
    until: u64,
}

impl OnCopies<'_, '_> {
    /// Runs a command that the script may run.
    fn run(&mut self, call: &Call<'_>, resp: Resp, out: &mut Reply) -> Result<(), Interrupted> {
        if call.is_of_all() {
            self.ask(call, resp, out);
            return Ok(());
        }
        if call.finds_keys() {
            out.error(&CHANGES_ALL);
            return Ok(());
        }
        for (db, name) in call.touched() {
            if !self.on.has.contains(&(db, name)) {
                self.on.wants.keys.insert((db, name.to_vec()));
            }
        }
        if self.on.wants.keys.len() + self.on.wants.answers.len() > WANTS_LIMIT {
            return Err(Interrupted);
        }
        out.bytes.extend(self.on.opened.run_as(call, resp));
        self.calls.has_written |= call.command.flags.has(Flags::WRITE) && !is_error(&out.bytes);
        Ok(())
    }

    /// Answers a command that reads all keys, if the answer is there.
    fn ask(&mut self, call: &Call<'_>, resp: Resp, out: &mut Reply) {
        if call.command.flags.has(Flags::WRITE) {
            return out.error(&CHANGES_ALL);
        }
        let words = call.args.iter().map(<[u8]>::to_vec).collect();
        let question = (call.db, resp == Resp::V3, words);
        match self.on.given.answers.get(&question) {
            Some(answer) => out.bytes.extend_from_slice(answer),
            None => {
                let request =
                    Owned { db: call.db, resp, ..self.on.request.step(call.command, call.args.into()) };
                self.on.wants.answers.push((question, request.into()));
                out.null_array();
            }
        }
    }
}

impl Host for OnCopies<'_, '_> {
    fn call(&mut self, args: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Interrupted> {
        let mut out = Reply::new(resp);
        if let Some(call) = self.calls.next(self.router, args, &mut out) {
            self.run(&call, resp, &mut out)?;
            if is_error(&out.bytes) {
                self.router.failures.add(None, &out.bytes);
            }
        }
        reply.extend(out.into_bytes());
        Ok(())
    }

    fn check(&mut self) -> Result<(), Interrupted> {
        let misses = !self.on.wants.keys.is_empty() || !self.on.wants.answers.is_empty();
        self.checks += u32::from(misses);
        match self.on.running {
            None => self.on.wants.is_long |= !misses && self.router.node.clock.boot() > self.until,
            Some(running) => self.on.wants.is_killed |= running.must_end(&self.router.node),
        }
        let ends = self.on.wants.is_long || self.on.wants.is_killed;
        if ends || self.checks > CHECKS { Err(Interrupted) } else { Ok(()) }
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        log(level, message);
    }

    fn may_run(&mut self, args: Args<'_>) -> Option<bool> {
        self.calls.may_run(args)
    }
}
