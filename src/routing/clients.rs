//! Clients whose command waits, for data or for replicas: until when, and how the wait ends.
//!
//! The loop of the client looks after that, wherever the command waits: here, at a peer, until somebody serves its shard,
//! or as a [task](super::task). A wait at a peer is ended by a frame: the peer takes the request out and answers; if it has
//! served it meanwhile, that reply counts. What comes back from a peer because that does not serve the shard any more, or
//! is gone, waits at the next owner, until the deadline that it had from the start.

use ringfort_protocol::{Args, Resp};

use super::{Asker, ConnKey, Request, Router, pending::PendingId};
use crate::{
    clients::Unblock,
    commands::{CommandError, Reply, Run},
};

/// What a node sends to end the wait of a request that it has sent: followed by how it ends.
pub(super) const END: &[u8] = b"await.cancel";

/// How a wait ends, other than by what it is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// Its time is over.
    TimedOut,
    /// By CLIENT UNBLOCK … ERROR.
    Unblocked,
    /// The node of the client stops.
    Stopped,
    /// The client has gone, or whoever else has asked needs no reply any more.
    Gone,
    /// Another part of the request has something. Who waits for data need not any more; what waits for its shard is
    /// still looked at, if that is possible soon.
    Served,
}

impl Ending {
    /// What the client reads.
    pub(super) fn reply(self, resp: Resp) -> Vec<u8> {
        let mut out = Reply::new(resp);
        let mut fail = |text| out.error(&CommandError::other(text));
        match self {
            Self::TimedOut | Self::Gone | Self::Served => out.null_array(),
            Self::Unblocked => fail("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            Self::Stopped => fail("UNBLOCKED The node stops, and nothing was taken out"),
        }
        out.into_bytes()
    }

    /// Its name among nodes.
    pub(super) fn word(self) -> &'static [u8] {
        match self {
            Self::TimedOut => b"TIMEOUT",
            Self::Gone => b"GONE",
            Self::Unblocked => b"ERROR",
            Self::Stopped => b"STOP",
            Self::Served => b"SERVED",
        }
    }

    /// What has no name here ends as if its time were over.
    fn from_word(word: Option<&[u8]>) -> Self {
        let known = [Self::Unblocked, Self::Stopped, Self::Gone, Self::Served]
            .into_iter()
            .find(|ending| Some(ending.word()) == word);
        known.unwrap_or(Self::TimedOut)
    }
}

impl Router {
    /// Notes that a client's command has come that may wait, and until when.
    pub(super) fn note_client_wait(&mut self, id: PendingId, request: &Request<'_>) {
        let millis = match request.command.run {
            // A time that makes no sense is refused by the command.
            Run::Blocking(blocking) if request.waits => (blocking.timeout)(request.args).ok().flatten(),
            _ => return,
        };
        self.let_client_wait(id, millis.unwrap_or(0));
    }

    /// The command of a client waits from now on, for so many milliseconds at most; 0: for as long as it takes.
    pub(super) fn let_client_wait(&mut self, id: PendingId, millis: u64) {
        let Some(Asker::Client { conn, .. }) = self.pending.get(id).map(|pending| pending.asker) else {
            return;
        };
        self.client_waits.insert(conn, id);
        let until = (millis > 0).then(|| self.now.boot.saturating_add(millis.saturating_mul(1_000_000)));
        self.set_deadline(id, until);
    }

    /// When the next wait is to end, by the clock since the machine started.
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().map(|deadline| deadline.0)
    }

    /// Ends the waits whose time is over.
    pub fn end_overdue(&mut self) {
        while let Some((_, id)) = self.deadlines.first().copied().filter(|(until, _)| *until <= self.now.boot)
        {
            self.set_deadline(id, None);
            self.end(id, Ending::TimedOut);
        }
    }

    /// CLIENT UNBLOCK.
    pub fn unblock(&mut self, conn: ConnKey, how: Unblock) {
        if let Some(id) = self.client_waits.get(&conn).copied() {
            self.end(
                id,
                match how {
                    Unblock::Timeout => Ending::TimedOut,
                    Unblock::Error => Ending::Unblocked,
                },
            );
        }
    }

    /// Ends all waits of clients: the node stops. Those at peers end when these have answered.
    pub fn end_all_waits(&mut self) {
        let waiting: Vec<PendingId> = self.client_waits.values().copied().collect();
        waiting.into_iter().for_each(|id| self.end(id, Ending::Stopped));
    }

    /// A peer ends the wait of a request that it has sent.
    pub(super) fn end_for_peer(&mut self, conn: ConnKey, number: u32, args: Args<'_>) {
        if let Some(id) = self.of_peers.get(&(conn, number)).copied() {
            let ending = Ending::from_word(args.get(1));
            // A request that only waits for a renewal of its permit is still tried once, however short its timeout.
            let is_tried = ending == Ending::TimedOut && self.awaits_permit(id);
            self.end(id, if is_tried { Ending::Served } else { ending });
        }
    }

    /// A connection by which a peer sends requests has ended, or the peer has died: nothing is to be taken out for it any
    /// more.
    pub fn forget_peer(&mut self, conn: ConnKey) {
        self.callers.remove(&conn);
        self.close_inbound(conn);
    }
}
