//! The memory that the router holds for clients: pending requests, partial replies, and the queues of its links.

use super::{
    ConnKey, Router,
    pending::{Pending, PendingId, State},
    task::Follows,
};

impl Router {
    /// Bytes that are allocated for pending requests, for requests that wait to be sent, and for journals.
    pub fn buffered(&self) -> usize {
        let queued: usize = self.peers.iter().map(|peer| peer.out.capacity()).sum();
        self.pending.allocated() + queued + self.journal_bytes()
    }

    /// Frees memory that no request needs any more.
    pub fn shrink_buffers(&mut self) {
        self.pending.shrink();
    }

    /// Bytes of the partial replies that wait for the other parts of a connection's requests.
    pub fn gathered(&self, conn: ConnKey) -> usize {
        self.pending.gathered.get(&conn).copied().unwrap_or(0)
    }

    /// The connections that have partial replies.
    pub fn gathering(&self) -> impl Iterator<Item = ConnKey> {
        self.pending.gathered.keys().copied()
    }

    /// Counts a partial reply that a task has received.
    pub(super) fn note_gathered(&mut self, task: PendingId, bytes: usize) {
        let Some(pending) = self.pending.get_mut(task) else { return };
        // A split request keeps all its parts. Other tasks may repeat their steps, so only the largest reply counts.
        let keeps_all = matches!(&pending.state, State::Task(task) if task.follows == Follows::Parts);
        let added = if keeps_all { bytes } else { bytes.saturating_sub(pending.gathered) };
        pending.gathered += added;
        if let Some(conn) = pending.conn().filter(|_| added > 0) {
            *self.pending.gathered.entry(conn).or_default() += added;
        }
        self.pending.bytes += added;
    }

    /// Stops counting a request that has left the table.
    pub(super) fn note_removed(&mut self, pending: &Pending) {
        self.pending.bytes -= pending.bytes + pending.gathered;
        if pending.gathered > 0
            && let Some(conn) = pending.conn()
            && let Some(bytes) = self.pending.gathered.get_mut(&conn)
        {
            *bytes -= pending.gathered;
            if *bytes == 0 {
                self.pending.gathered.remove(&conn);
            }
        }
    }
}
