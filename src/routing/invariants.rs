//! Invariants of a router's tables. Builds with debug assertions check them ten times a second.

use super::{Asker, Router, pending::State};

/// A larger table is not checked, because that would stall the loop.
const CHECKED_REQUESTS: usize = 2_000;

impl Router {
    /// Panics if a request could be lost, answered twice, or overtaken.
    pub(super) fn check_invariants(&self) {
        if self.pending.iter().nth(CHECKED_REQUESTS).is_some() {
            return;
        }
        let (mut owed, mut unrouted, mut blocked) = (vec![0; self.peers.len()], 0, 0);
        for (id, pending) in self.pending.iter() {
            match &pending.state {
                State::Moving => panic!("{} has no state", pending.request.command.name),
                State::Unrouted => {
                    unrouted += 1;
                    assert_eq!(self.pending.unrouted.get(&pending.stay.order()), Some(&id));
                }
                State::Sent(sent) => {
                    owed[usize::from(sent.peer)] += 1;
                    assert!(self.peers[usize::from(sent.peer)].connected, "a request is on a dropped link");
                }
                State::InDoubt(doubt) => {
                    assert!(self.is_listed_in_doubt(id, *doubt), "a request in doubt is never resolved");
                }
                State::Blocked(_) => blocked += 1,
                State::Unreplicated(_) | State::Task(_) => {}
            }
            if let (Some(conn), Some(_)) = (pending.conn(), pending.state.way()) {
                let is_ordered = pending.shards.iter().all(|shard| self.order.has(conn, *shard));
                assert!(is_ordered, "a later request may overtake {}", pending.request.command.name);
            }
        }
        assert!(self.peers.iter().map(|queue| queue.owes).eq(owed));
        assert_eq!((unrouted, blocked), (self.pending.unrouted.len(), self.pending.blocked));
        for (conn, id) in &self.client_waits {
            let asker = self.pending.get(*id).map(|pending| pending.asker);
            assert!(matches!(asker, Some(Asker::Client { conn: its, .. }) if its == *conn));
        }
        for (&(conn, number), id) in &self.of_peers {
            let asker = self.pending.get(*id).map(|pending| pending.asker);
            assert_eq!(asker, Some(Asker::Peer { conn, id: number }), "a reply would go to another request");
        }
        assert!(self.deadlines.iter().all(|(_, id)| self.pending.get(*id).is_some()));
        assert!(self.pending.iter().next().is_some() || self.order.is_empty());
    }
}
