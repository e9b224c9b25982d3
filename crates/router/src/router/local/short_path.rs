//! Admission of data commands with one key, such as `GET` and `SET`. This is the hot path.
//!
//! The *short path* runs such a command straight from a [`Batch`](super::Batch), without building a [`Request`].

use ringfort_cluster::{Epoch, Offset};

use super::Seen;
use crate::{
    clients::Pause,
    commands::{Flags, Handler, Reply, transactions::request::Call},
    node::Node,
    router::{
        ConnKey, LogPositions, Request, Router,
        execution::{Executed, Room, Single, out_of_memory, serves},
        gate::Quorum,
    },
    store::{Key, Role, Shard},
};

impl<'a> Seen<'a> {
    /// The command in database `db`, if it is a data command with one key.
    #[inline]
    pub fn single(&self, db: u8, silent: bool) -> Option<Single<'a>> {
        Some(Single {
            command: self.command?,
            handler: self.handler?,
            args: self.args,
            key: self.key?,
            db,
            silent,
        })
    }
}

impl Router {
    /// Whether commands may take the short path: there is no `CLIENT PAUSE`, this node holds its lease, and writes are not
    /// stopped. The result stays valid as long as only short-path commands run.
    #[inline]
    pub fn allows_short_path(&self) -> bool {
        self.pause() == Pause::Nothing && self.node.lease.holds(self.now.boot) && !self.stops_writes()
    }

    /// Whether writes of clients are refused because the last snapshot could not be saved.
    #[inline]
    pub fn stops_writes(&self) -> bool {
        self.settings.stop_writes_on_bgsave_error
            && !self.settings.save.is_empty()
            && self.node.snapshots.has_failed()
    }

    /// Runs a data command with one key for connection `conn`. The caller has checked [`Router::allows_short_path`].
    ///
    /// Returns `None`, and runs nothing, if the command needs [`Router::execute`]: it is of another kind, takes long or has
    /// to wait, its shard is not served here right now, or an earlier request of the connection for that shard is pending.
    #[inline(always)]
    pub fn execute_short(
        &mut self,
        conn: ConnKey,
        seen: &Seen<'_>,
        db: u8,
        silent: bool,
        out: &mut Reply,
    ) -> Option<LogPositions> {
        let single @ Single { command, key, .. } = seen.single(db, silent)?;
        let shard = self.node.store.shard_of(key.slot);
        if !self.is_here(shard) || self.pending.has_request_for(conn, shard) {
            return None;
        }
        if command.looks_at_all && self.takes_long(seen.args, command, db, &[key]) {
            return None;
        }
        if command.flags.has(Flags::WRITE)
            && (self.must_wait_for_replicas(&[key], None)
                || self.must_wait_for_messages(command)
                || self.quorum_for(&[key]) != Quorum::Met)
        {
            return None;
        }
        self.turn.rely_on_lease(true);
        if command.flags.has(Flags::DENYOOM) && self.is_under_pressure() {
            match self.room_for(&[key], &[Call { command, args: seen.args, db }]) {
                Room::Free => {}
                Room::Later => return None,
                Room::Full(class) => {
                    out.error(&out_of_memory(&self.node.store, class));
                    return Some(LogPositions::new());
                }
            }
        }
        let sample = self.begin_sample(out);
        let written =
            self.run_single(&single, |_, _, shard| shard.core.role == Role::Primary, Self::hold_notices, out);
        self.end_single_sample(sample.filter(|_| written.is_some()), &single, true, out);
        if self.waiters.has_ready() {
            self.serve_ready();
        }
        written
    }

    /// Runs a read for connection `conn` on this node's replica, if that is fresh enough and has the client's writes up to
    /// `written`. Returns whether it ran.
    #[inline(never)]
    pub fn read_replica(
        &mut self,
        conn: ConnKey,
        read: &Single<'_>,
        written: (Epoch, Offset),
        out: &mut Reply,
    ) -> bool {
        let Single { command, args, key, db, .. } = *read;
        if self.pending.has_request_for(conn, self.node.store.shard_of(key.slot))
            || command.looks_at_all && self.takes_long(args, command, db, &[key])
        {
            return false;
        }
        let (oldest, sample) = (self.begin_replica_read(), self.begin_sample(out));
        let is_fresh = |_: &Node, _, shard: &mut Shard| shard.core.is_fresh_replica(key, oldest, written);
        let has_run = self.run_single(read, is_fresh, Self::hold_notices, out).is_some();
        self.meter.replica_reads += u64::from(has_run);
        self.end_single_sample(sample.filter(|_| has_run), read, false, out);
        has_run
    }

    /// Runs a request with one key that does not block.
    pub(super) fn execute_single_key(
        &mut self,
        handler: Handler,
        request: &Request<'_>,
        key: Key<'_>,
        out: &mut Reply,
    ) -> Executed {
        let Request { command, args, db, silent, .. } = *request;
        let single = Single { command, handler, args, key, db, silent };
        let written = self.run_single(
            &single,
            |node, now, shard| serves(node, now, shard, request),
            Self::hold_notices,
            out,
        );
        written.map_or(Executed::NotServing, Executed::Done)
    }
}
