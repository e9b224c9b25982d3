//! The first step of every `redis.call`, wherever the script runs: checks the command, records it, and runs it if it needs
//! no data.

use ringfort_protocol::Args;

use super::{Router, WaitFor, failures::Outcome, users::Rights};
use crate::{
    clients::{Client, PortKind, Shared},
    commands::{
        CommandError, Flags, Reply, Run, debug,
        error::is_error,
        named,
        pubsub::Message,
        scripting::{Rules, called},
        session::SessionHandler,
        transactions::request::Call,
    },
    config::Allowed,
};

const NOT_ALLOWED: CommandError = CommandError::other("ERR This Redis command is not allowed from script");

/// What all commands of one script have in common.
pub(super) struct Calls {
    pub(super) db: u8,
    pub(super) rules: Rules,
    /// What the user may do whose client runs the script.
    pub(super) rights: Rights,
    pub(super) has_written: bool,
    /// The time for all of them, in Unix milliseconds.
    pub(super) now: u64,
}

impl Calls {
    /// Whether the user may run a command, for `redis.acl_check_cmd`. `None` if there is no such command.
    pub(super) fn may_run(&self, args: Args<'_>) -> Option<bool> {
        let command = named(args).ok()?;
        Some(self.rights.allow(&Call { command, args, db: self.db }))
    }

    /// Returns the command if the caller has to run it on data. Otherwise writes its reply to `out`, which is empty.
    pub(super) fn next<'a>(
        &mut self,
        router: &mut Router,
        args: Args<'a>,
        out: &mut Reply,
    ) -> Option<Call<'a>> {
        let call = match self.check(router, args) {
            Ok(call) => call,
            Err(error) => {
                out.error(&error);
                router.failures.add(named(args).ok().map(Outcome::refused), &out.bytes);
                return None;
            }
        };
        let result = match call.command.run {
            Run::Wait => WaitFor::answer_at_once(args, out),
            Run::Session(handler) => self.run_without_data(router, &call, handler, out),
            _ => {
                router.recorder.record(&call);
                return Some(call);
            }
        };
        if let Err(error) = result {
            out.error(&error);
        }
        // MONITOR shows SELECT in the database that it has selected.
        router.recorder.record(&Call { db: self.db, ..call });
        router.tally.call(call.command.number, 0);
        if is_error(&out.bytes) {
            router.failures.add(Some(Outcome::failed(call.command)), &out.bytes);
        }
        None
    }

    fn check<'a>(&self, router: &mut Router, args: Args<'a>) -> Result<Call<'a>, CommandError> {
        let call = called(args, self.db, self.rules)?;
        self.rights.check_in_script(router, &call)?;
        let needs_memory = call.command.flags.has(Flags::DENYOOM) && !self.rules.ignores_memory;
        if needs_memory && !self.has_written && router.is_out_of_memory(&call) {
            return Err(CommandError::OutOfMemory);
        }
        Ok(call)
    }

    fn run_without_data(
        &mut self,
        router: &mut Router,
        call: &Call<'_>,
        handler: SessionHandler,
        out: &mut Reply,
    ) -> Result<(), CommandError> {
        match call.command.name {
            "time" => {
                out.array(2);
                out.bulk((self.now / 1_000).to_string().as_bytes());
                out.bulk((self.now % 1_000 * 1_000).to_string().as_bytes());
            }
            "publish" | "spublish" => {
                // The script may have to restart, so the message is sent when it is done.
                let message = Message::of(call.args);
                out.count(router.node.pubsub.receivers(message.kind, &message.channel));
                router.published.push(message);
            }
            "debug" if router.settings.enable_debug_command == Allowed::No || call.args.len() != 3 => {
                return Err(NOT_ALLOWED);
            }
            "debug" => debug::protocol(out, call.args.at(2))?,
            _ => {
                let mut client = router.script_client.take().unwrap_or_else(|| {
                    Client::new(Shared::of_scripts(), PortKind::Client, router.node.users.default_user())
                });
                client.db = call.db;
                let later = router.run_session(call.command, handler, call.args, &mut client, out);
                // SELECT applies to the following commands.
                self.db = client.db;
                router.script_client = Some(client);
                if later.is_some() {
                    return Err(NOT_ALLOWED);
                }
            }
        }
        Ok(())
    }
}

impl WaitFor {
    /// Answers WAIT in a script or a transaction, where it must not block. The writes before it have not left the primary
    /// yet, so no replica is known to have them.
    pub fn answer_at_once(args: Args<'_>, out: &mut Reply) -> Result<(), CommandError> {
        Self::parse(args).map(|_| out.int(0))
    }
}
