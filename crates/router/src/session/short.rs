//! The short path: a fast path for data commands with one key.
//!
//! The general path ([`Session::command`]) checks the state of the session and the node per command; here it is checked
//! once for many commands. Both paths have the same results: replies, effects, order, and all that is counted and
//! logged. Only the short path uses `replica-reads`. A command that the short path does not take has had no effect, and
//! takes the general path.

use ringfort_cluster::{Epoch, Offset};
use ringfort_protocol::Args;

use super::{Session, nearby::Source};
use crate::{
    clients::{PortKind, Replies},
    commands::{Command, Flags, access, error::is_error},
    router::{ForwardedReply, PeerIndex, ReplyRun, Router, Seen},
    store::Key,
};

impl Session {
    /// Whether commands may take the short path. The answer holds until a command takes the general path.
    pub(super) fn may_be_short(&self, router: &Router) -> bool {
        let client = &self.client;
        let is_plain = client.authenticated && client.replies == Replies::On && client.mailbox.is_none();
        is_plain
            && client.door != PortKind::Replica
            && !self.is_queueing()
            && self.backlog.is_empty()
            && self.group.is_none()
            && (!client.syncs_writes() || router.topology().can_replicate())
            && router.allows_short_path()
    }

    /// Whether the client's user may run a command of one key. Others are checked on the general path.
    fn may_run_short(&mut self, command: &'static Command, args: Args<'_>, key: Key<'_>) -> bool {
        access::may_use_one(&self.client.user, command, args, key, self.client.db, &mut self.allowed_by)
    }

    /// Runs or forwards a command if it is one for the short path. If its reply has to wait for replicas, adds it to `run`.
    #[inline]
    pub(super) fn take_short_path(
        &mut self,
        seen: &Seen<'_>,
        run: &mut Option<ReplyRun>,
        router: &mut Router,
    ) -> bool {
        let (Some(command), Some(key), Some(_)) = (seen.command, seen.key, seen.handler) else {
            return false;
        };
        if self.client.is_limited && !self.may_run_short(command, seen.args, key) {
            return false;
        }
        if self.may_have_to_wait(command, router) || router.settings().renames.hides(command.name.as_bytes())
        {
            return false;
        }
        let Some(owner) = router.owner_of_key(key) else {
            return self.run_short(command, seen, run, router);
        };
        if let Some(run) = run.take() {
            self.hold_run(run, router);
        }
        let read =
            seen.single(self.client.db, self.client.no_touch).filter(|_| command.flags.has(Flags::READONLY));
        if let Some(read) = read {
            if self.must_drain() {
                return false;
            }
            let mark = self.output.tail().mark();
            match self.read_nearby(&read, owner, router) {
                Source::Here => {
                    self.last = Some(command);
                    self.account(command, seen, mark, false, router);
                    return true;
                }
                Source::Replica(peer, written)
                    if self.forward_short(command, seen, key, peer, Some(written), router) =>
                {
                    return true;
                }
                Source::Replica(..) | Source::Primary => {}
            }
        }
        // A client that has sent READONLY may read here, on the general path.
        !self.client.readonly && self.forward_short(command, seen, key, owner, None, router)
    }

    /// Forwards a command in the run of the link to `peer`, unless it has to wait or to be redirected.
    fn forward_short(
        &mut self,
        command: &'static Command,
        seen: &Seen<'_>,
        key: Key<'_>,
        peer: PeerIndex,
        for_replica: Option<(Epoch, Offset)>,
        router: &mut Router,
    ) -> bool {
        if self.client.door != PortKind::Client || !router.has_room_in_run(peer, seen.len) {
            return false;
        }
        let request = self.request(command, seen.args);
        let position = self.position(&request, &[key], router);
        if self.must_defer(position, &[key], router)
            || !router.forward_in_run(
                (self.key, self.output.next_reply_slot()),
                &request,
                key,
                peer,
                for_replica,
            )
        {
            return false;
        }
        let mark = self.output.mark();
        self.leave_ordered_reply_slot(position, false, command, seen.len);
        (self.last, self.postponed) = (Some(command), false);
        self.account(command, seen, mark, true, router);
        true
    }

    /// Like [`Session::complete`], for the reply to a command that the short path has forwarded.
    #[inline]
    pub fn splice(&mut self, reply: ForwardedReply<'_>, router: &mut Router) {
        if is_error(reply.bytes) || self.client.syncs_writes() {
            return self.complete(reply.into(), router);
        }
        self.backlog.note_reply();
        self.writes.note(&reply.written);
        self.output.fill_with_copy(reply.reply_slot, reply.bytes);
        self.time_replies(router);
    }

    /// Runs a command, if this node can do so at once.
    #[inline]
    fn run_short(
        &mut self,
        command: &'static Command,
        seen: &Seen<'_>,
        run: &mut Option<ReplyRun>,
        router: &mut Router,
    ) -> bool {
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
