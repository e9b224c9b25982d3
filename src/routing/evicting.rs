//! Steps of eviction: for this node's limit, and for the nodes that replicate its shards.
//!
//! A step usually ends after a few keys, so that no client waits long, and the event loop does the rest between requests.
//! That is not enough where large values take the place of small ones. So a step before a write goes on for as long as
//! memory is above its [ceiling](Gauge::ceiling). No lock is held between two evictions.

use ringfort_cluster::ShardId;

use super::{Router, blocking::Ready};
use crate::{
    commands::events::{Changes, take_changes},
    node::memory::{self, Gauge},
    store::{Eviction, Evictor, Policy, quota::Quota},
    telemetry::latency::Event,
};

/// Attempts to evict a key in a usual step: for a command, or by the loop in between.
const EVICTIONS: usize = 32;

/// Attempts for a replica's node in one step of the loop. Writes do not share this work.
const EVICTIONS_FOR_REPLICA: usize = 128;

/// Every command may evict this many keys, which is more than it adds as a rule.
const EVICTIONS_FOR_EACH: usize = 2;

/// If that is not enough, all commands of one turn together may evict this many more. Without such a limit, a long
/// pipeline would keep other clients waiting.
const EVICTIONS_IN_TURN: usize = 256;

/// Keys that one step evicts at most above a ceiling: some MiB of small ones. The bounds above do not hold then.
const EVICTIONS_LIMIT: usize = 64 << 10;

/// A step ends after this many attempts in a row have found no key.
const MISSES: usize = 32;

/// The allocator is asked at most once in this many evictions, since asking costs as much as some tens of them.
const BETWEEN_MEASUREMENTS: usize = 256;

/// What one event loop remembers between its steps.
#[derive(Debug, Default)]
pub(super) struct Evicting {
    evictor: Evictor,
    /// Bytes that this node was assigned, and has not evicted yet.
    own_share: u64,
    /// Keys that commands of this turn have evicted beyond those that each may.
    in_turn: usize,
    /// The keys and bytes that this loop has evicted since it last read the allocator's statistics.
    unmeasured_keys: usize,
    unmeasured_bytes: u64,
}

impl Evicting {
    /// Begins a turn of the loop.
    pub(super) fn begin_turn(&mut self) {
        self.in_turn = 0;
    }
}

impl Router {
    /// The node's memory against its limit.
    pub(super) fn gauge(&self) -> Gauge {
        self.node.memory.gauge(&self.node.store, &self.settings)
    }

    /// Does a step of the loop's own. Returns whether there is more to do.
    pub fn evict_some(&mut self) -> bool {
        self.over_limit = false;
        let node = self.node.clone();
        if !node.lease.holds(self.now.boot) {
            return false;
        }
        if self.gauge().excess() > 0 {
            self.watched(Event::EvictionCycle, |router| router.evict_own(EVICTIONS, false));
        }
        let mut has_more = self.over_limit;
        for quota in node.store.quotas.all().iter().filter(|quota| quota.is_in_debt()) {
            self.evict_for(quota, EVICTIONS_FOR_REPLICA, Quota::is_in_debt);
            has_more |= quota.is_in_debt();
            // The replica's node waits for the report, even if no key was evicted.
            self.logged = true;
        }
        self.serve_ready();
        has_more
    }

    /// Does a step before a write. Returns whether it has evicted any key.
    pub(super) fn evict_for_write(&mut self) -> bool {
        let spare = EVICTIONS_IN_TURN.saturating_sub(self.evicting.in_turn);
        let most = EVICTIONS.min(EVICTIONS_FOR_EACH + spare);
        let evicted = self.watched(Event::EvictionCycle, |router| router.evict_own(most, true));
        self.evicting.in_turn += evicted.saturating_sub(EVICTIONS_FOR_EACH);
        evicted > 0
    }

    /// Evicts keys of a quota's shards until they are within it.
    pub(super) fn evict_within(&mut self, quota: &Quota) {
        self.evict_for(quota, EVICTIONS_LIMIT, Quota::is_exceeded);
    }

    /// Evicts this node's share of the bytes above its limit, in at most `most` attempts; `for_write`, also what is above
    /// the ceiling. Returns the number of evicted keys.
    fn evict_own(&mut self, most: usize, for_write: bool) -> usize {
        if self.settings.policy == Policy::NoEviction {
            return 0;
        }
        let node = self.node.clone();
        let (pressure, rules) =
            (&node.memory.pressure, memory::rules(&node.store, &self.settings, self.now.wall));
        let (mut evicted, mut misses) = (0, 0);
        for attempt in 0..EVICTIONS_LIMIT {
            let gauge = self.gauge();
            let is_unassigned = pressure.unassigned(&gauge) > 0;
            if is_unassigned && self.evicting.own_share == 0 {
                let offer = || node.store.offer(None, &rules, &mut self.dice);
                self.evicting.own_share = pressure.assign(&gauge, self.now.boot, offer);
            }
            let has_share = is_unassigned && self.evicting.own_share > 0;
            let is_urgent =
                || for_write && gauge.excess() > 0 && gauge.is_above_ceiling() && pressure.may_evict_own();
            if misses == MISSES || !((has_share && attempt < most) || is_urgent()) {
                self.over_limit |= has_share;
                break;
            }
            match self.evicting.evictor.evict(&node.store, &rules, &mut self.dice) {
                Eviction::Missed => misses += 1,
                Eviction::Nothing => {
                    self.evicting.own_share = 0;
                    break;
                }
                Eviction::Gone { shard, logged, bytes } => {
                    (evicted, misses) = (evicted + 1, 0);
                    self.evicting.own_share = self.evicting.own_share.saturating_sub(bytes as u64);
                    self.after_eviction(shard, logged);
                    self.measure_if_due(bytes, &gauge);
                }
            }
        }
        evicted
    }

    /// Evicts keys of a quota's shards while `is_due` holds, in at most `most` attempts.
    fn evict_for(&mut self, quota: &Quota, most: usize, is_due: fn(&Quota) -> bool) {
        let node = self.node.clone();
        let rules = memory::rules(&node.store, &self.settings, self.now.wall);
        self.watched(Event::EvictionCycle, |router| {
            let mut misses = 0;
            for _ in 0..most {
                if misses == MISSES || !is_due(quota) {
                    return;
                }
                match quota.evict(&node.store, &rules, &mut router.dice) {
                    Eviction::Missed => misses += 1,
                    Eviction::Nothing => return,
                    Eviction::Gone { shard, logged, .. } => {
                        misses = 0;
                        router.after_eviction(shard, logged);
                    }
                }
            }
        });
    }

    /// Counts an evicted key, and notifies the clients that watch it or wait for it.
    fn after_eviction(&mut self, shard: ShardId, logged: bool) {
        self.node.stats.evicted.add(1);
        self.logged |= logged;
        // If a command has locked the shard meanwhile, that command serves the waiting clients.
        let mut changes = Changes::new();
        let changed = self.node.store.try_lock(shard).map(|mut shard| {
            changes = take_changes(&mut shard);
            shard.core.take_changed()
        });
        self.tell_changes(None, &changes);
        self.ready.extend(changed.into_iter().flatten().map(|key| Ready { shard, key }));
    }

    /// Asks the allocator after many evictions. The store's account counts their bytes as freed, but a small entry leaves
    /// a gap in its segment that no large value can use.
    fn measure_if_due(&mut self, bytes: usize, gauge: &Gauge) {
        let evicting = &mut self.evicting;
        evicting.unmeasured_keys += 1;
        evicting.unmeasured_bytes += bytes as u64;
        if evicting.unmeasured_keys >= BETWEEN_MEASUREMENTS && evicting.unmeasured_bytes >= gauge.slack {
            (evicting.unmeasured_keys, evicting.unmeasured_bytes) = (0, 0);
            self.node.measure_memory();
        }
    }
}
