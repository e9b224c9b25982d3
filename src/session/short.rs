//! The short path: most commands are about the data of one key that is served here, and come when nothing is unusual.
//!
//! The general path ([`Session::command`]) checks for each command whether anything is unusual; here that is checked
//! once for many commands. Both paths have the same results: replies, effects, order, and all that is counted and
//! logged. A command that the short path does not take has left no trace, and takes the general path.

use super::Session;
use crate::{
    clients::Replies,
    commands::{Command, access},
    router::{ReplyRun, Router, Seen},
};

impl Session {
    /// Whether commands may take the short path. The answer holds until a command takes the general path.
    pub(super) fn may_be_short(&self, router: &Router) -> bool {
        let client = &self.client;
        let is_plain = client.authenticated && client.replies == Replies::On && client.mailbox.is_none();
        is_plain
            && !self.is_queueing()
            && self.backlog.is_empty()
            && self.group.is_none()
            && (!client.syncs_writes() || router.topology().can_replicate())
            && router.allows_short_path()
    }

    /// Whether the client's user may run a command of one key. Others are checked on the general path.
    fn may_run_short(&mut self, command: &'static Command, seen: &Seen<'_>) -> bool {
        let (Some(key), Some(_)) = (seen.key, seen.handler) else { return false };
        access::may_use_one(&self.client.user, command, seen.args, key, self.client.db, &mut self.allowed_by)
    }

    /// Runs a command if it is one for the short path. If its reply has to wait for replicas, adds it to `run`.
    pub(super) fn run_short(
        &mut self,
        seen: &Seen<'_>,
        run: &mut Option<ReplyRun>,
        router: &mut Router,
    ) -> bool {
        let Some(command) = seen.command else { return false };
        if self.client.is_limited && !self.may_run_short(command, seen) {
            return false;
        }
        if self.may_have_to_wait(command, router) {
            return false;
        }
        let out = self.output.tail();
        let mark = out.mark();
        let (db, silent) = (self.client.db, self.client.no_touch);
        let Some(written) = router.execute_short(self.key, seen, db, silent, out) else { return false };
        self.last = Some(command);
        self.writes.note(&written);
        if let Some(need) = self.need_of(command, &written, router) {
            self.add_to_run(run, mark, written[0], need);
        }
        self.account(command, seen, mark, false, router);
        true
    }
}
