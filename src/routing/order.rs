//! The order of a connection's requests.
//!
//! While one of them is at another node or waits, a later one for the same shard follows it on the same link, or waits
//! behind it. So all that has to be known of each connection is what is under way for each shard, and where.

use std::collections::HashMap;

use ringfort_cluster::ShardId;
use rustc_hash::FxBuildHasher;

use super::{ConnKey, PeerIndex, Place, Request, Router, pending::Pending};
use crate::{commands::Run, store::Key};

/// What of each connection is under way for each shard.
#[derive(Debug, Default)]
pub(super) struct Order(HashMap<(ConnKey, ShardId), UnderWay, FxBuildHasher>);

/// The requests of one connection for one shard that are not answered.
#[derive(Clone, Copy, Debug, Default)]
struct UnderWay {
    /// How many take their way.
    sent: u32,
    to: Way,
    /// How many wait here until they can take one.
    waiting: u32,
}

/// Where a request is that keeps its place in the order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Way {
    /// On the link to this peer: others may follow it there.
    Link(PeerIndex),
    /// On several nodes, or in doubt: nothing may follow it.
    #[default]
    Alone,
    /// It waits here.
    Waits,
}

impl Order {
    /// Whether nothing of any connection is under way.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether something of a connection is under way for a shard.
    pub(super) fn has(&self, conn: ConnKey, shard: ShardId) -> bool {
        self.0.contains_key(&(conn, shard))
    }

    /// Whether a request is a command on data whose connection has nothing else under way for its shards. The owner sees
    /// only the link, and would otherwise queue it behind requests of other clients that are throttled or wait for a
    /// reserved key.
    pub(super) fn is_independent(&self, pending: &Pending) -> bool {
        matches!(pending.request.command.run, Run::Data(_))
            && !pending.request.as_request().may_wait()
            && pending.conn().is_some_and(|conn| pending.shards.iter().all(|shard| !self.has(conn, *shard)))
    }

    /// A request for these shards has taken its way, or waits.
    pub(super) fn enter(&mut self, conn: ConnKey, shards: &[ShardId], way: Way) {
        for shard in shards {
            let entry = self.0.entry((conn, *shard)).or_default();
            match way {
                Way::Waits => entry.waiting += 1,
                way => (entry.sent, entry.to) = (entry.sent + 1, way),
            }
        }
    }

    /// It is there, or waits no more.
    pub(super) fn leave(&mut self, conn: ConnKey, shards: &[ShardId], way: Way) {
        for shard in shards {
            debug_assert!(self.has(conn, *shard), "a request leaves the order twice");
            let Some(entry) = self.0.get_mut(&(conn, *shard)) else { continue };
            let count = if way == Way::Waits { &mut entry.waiting } else { &mut entry.sent };
            *count = count.saturating_sub(1);
            if (entry.sent, entry.waiting) == (0, 0) {
                self.0.remove(&(conn, *shard));
            }
        }
    }

    /// Whether a request that needs these shards would overtake one that has taken another way than to `place`.
    pub(super) fn is_overtaken(&self, conn: ConnKey, needed: &[ShardId], place: Place) -> bool {
        let follows = |to: Way| matches!((to, place), (Way::Link(to), Place::Peer(peer)) if to == peer);
        let mut earlier = needed.iter().filter_map(|shard| self.0.get(&(conn, *shard)));
        earlier.any(|earlier| earlier.sent > 0 && !follows(earlier.to))
    }

    fn has_waiting(&self, conn: ConnKey, needed: &[ShardId]) -> bool {
        needed.iter().filter_map(|shard| self.0.get(&(conn, *shard))).any(|earlier| earlier.waiting > 0)
    }
}

impl Router {
    /// Whether a request of this connection must not overtake an earlier one on a shard that it needs, if it goes to
    /// `place`.
    pub fn must_queue(&self, conn: ConnKey, request: &Request<'_>, keys: &[Key<'_>], place: Place) -> bool {
        if self.order.is_empty() {
            return false;
        }
        let needed = self.needed(request, keys);
        self.order.has_waiting(conn, &needed) || self.order.is_overtaken(conn, &needed, place)
    }
}

#[cfg(test)]
impl Order {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
