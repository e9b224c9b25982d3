//! Decides whether there is memory for a write: on this node, and on the nodes that replicate its shards.
//!
//! A write runs if both are below their ceilings, after evictions if need be. If eviction lags, the write waits like one
//! whose shard has no primary. It is refused only where a node is over its limit and nothing can be evicted.

use std::sync::Arc;

use ringfort_cluster::ShardId;

use super::Router;
use crate::store::{
    Key,
    quota::{Mode, Quota},
};

/// How long writes wait for the next budget of a replica's node, in nanoseconds. After that the node is taken to be
/// stalled, and no longer holds them up.
const BUDGET_WAIT_NS: u64 = 250_000_000;

/// Whether a write may run. The greatest of several answers counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Room {
    /// It may.
    Free,
    /// Memory is being freed: the write is to be tried again.
    Later,
    /// It is to be refused.
    Full,
}

impl Router {
    /// Makes room for a write of these keys.
    #[inline]
    pub(super) fn room_for(&mut self, keys: &[Key<'_>]) -> Room {
        if self.is_under_pressure() { self.room_under_pressure(Some(keys)) } else { Room::Free }
    }

    /// Makes room before a request that finds out only under its locks whether it writes, and what. Under the locks,
    /// others would wait for the evictions, and the keys of the locked shards could not go. Returns whether the request
    /// should wait for memory.
    pub(super) fn make_room(&mut self, keys: &[Key<'_>]) -> bool {
        let keys = Some(keys).filter(|keys| !keys.is_empty());
        self.is_under_pressure()
            && self.node.lease.holds(self.now.boot)
            && self.room_under_pressure(keys) == Room::Later
    }

    /// Whether writes have to ask for room.
    #[inline]
    pub(super) fn is_under_pressure(&self) -> bool {
        let (memory, store) = (&self.node.memory, &self.node.store);
        let limit = memory.limit(&self.settings);
        (limit > 0 && memory.used(store) > limit) || store.quotas.may_restrict_writes()
    }

    /// Whether this node serves these shards, and writes to them wait for memory.
    pub(super) fn lacks_memory(&self, shards: &[ShardId]) -> bool {
        let restricts =
            |quota: &Arc<Quota>| quota.is_exceeded() && shards.iter().any(|id| quota.shards().contains(*id));
        shards.iter().all(|id| self.is_here(*id))
            && (self.gauge().is_above_ceiling() || self.node.store.quotas.all().iter().any(restricts))
    }

    /// Makes room for a write of these keys, or of any.
    #[cold]
    fn room_under_pressure(&mut self, keys: Option<&[Key<'_>]>) -> Room {
        let node = self.node.clone();
        let mut room = self.room_here();
        if node.store.quotas.may_restrict_writes() {
            for quota in node.store.quotas.all().iter() {
                let counts = |key: &Key<'_>| quota.shards().contains(node.store.shard_of(key.slot));
                if room != Room::Full && keys.is_none_or(|keys| keys.iter().any(counts)) {
                    room = room.max(self.room_on_replica(quota));
                }
            }
            node.store.quotas.review();
        }
        room
    }

    fn room_here(&mut self) -> Room {
        let mut gauge = self.gauge();
        if gauge.excess() > 0 {
            let has_evicted = self.evict_for_write();
            gauge = self.gauge();
            let (memory, policy) = (&self.node.memory, self.settings.policy);
            if !has_evicted && memory.pressure.is_full(&self.node.store, policy, &gauge, self.now.boot) {
                return Room::Full;
            }
        }
        if gauge.is_above_ceiling() { Room::Later } else { Room::Free }
    }

    fn room_on_replica(&mut self, quota: &Quota) -> Room {
        let (budget, now) = (quota.budget(), self.now.boot);
        let is_overdue = || quota.wait(now) >= BUDGET_WAIT_NS;
        if budget.mode == Mode::Full {
            // If the shards have shrunk since, the next budget may have room.
            let is_outdated = quota.growth() < budget.base;
            return if is_outdated && !is_overdue() { Room::Later } else { Room::Full };
        }
        if !quota.is_exceeded() {
            return Room::Free;
        }
        if budget.mode == Mode::Evicting || (budget.mode == Mode::Deferring && is_overdue()) {
            self.evict_within(quota);
        }
        if quota.is_exceeded() && !is_overdue() { Room::Later } else { Room::Free }
    }
}
