//! Keeping memory in bounds: room for commands that need it, and keys whose time is over.
//!
//! All of it is done by whichever loop has cause to, in steps of bounded work with no lock held between them, and only
//! on shards that this node is primary of while it holds its lease.

use std::sync::atomic::Ordering;

use ringfort_cluster::ShardId;

use super::{LogPositions, Router, blocking::Ready, execute};
use crate::{
    commands::events::{Changes, take_changes},
    store::{Access, Eviction, Policy, Role, Rules},
    telemetry::latency::Event,
};

/// Keys that may be given up, or looked for in vain, in a usual step: for a command, or by the loop in between.
const EVICTIONS: usize = 32;

/// Every command may give up so many keys, which is more than it adds as a rule.
const EVICTIONS_FOR_EACH: usize = 2;

/// If that is not enough, all commands of one turn together may give up so many more. With no such limit, a long pipeline
/// would keep other clients waiting.
pub(super) const EVICTIONS_IN_TURN: usize = 256;

/// Keys that one step evicts at most while memory is above its [ceiling](super::ceiling): some MiB of small
/// ones. The bounds above do not hold then.
const EVICTIONS_LIMIT: usize = 64 << 10;

/// A step ends after so many attempts in a row have found no key.
const MISSES: usize = 32;

/// Entries that one step of expiry looks at.
const EXPIRY_BUDGET: usize = 512;

impl Router {
    /// Makes room for a command that may need memory. Returns whether there is none: the limit is passed, and no key
    /// may be given up. Where the limit is still passed after a bounded number of evictions, the command may run, and
    /// the loop goes on giving up keys ([`Router::over_limit`]).
    pub(super) fn is_out_of_memory(&mut self) -> bool {
        if !self.is_over_limit() {
            return false;
        }
        let most = EVICTIONS_FOR_EACH + self.evictions_left.min(EVICTIONS - EVICTIONS_FOR_EACH);
        self.settings.policy == Policy::NoEviction || self.evict_down(most) == Some(Eviction::Nothing)
    }

    /// Evicts down to the ceiling, before a request that finds out only under its locks whether it needs memory. Others would
    /// wait for a long step there, and the keys of the locked shards could not go.
    pub(super) fn make_room(&mut self) {
        let evicts = self.settings.policy != Policy::NoEviction;
        if evicts && self.is_over_limit() && self.node.lease.holds(self.now.boot) {
            self.evict_down(0);
        }
    }

    /// Gives up some keys if memory is over its limit. Returns whether there is more to do.
    pub fn evict_some(&mut self) -> bool {
        self.over_limit = false;
        if !self.node.lease.holds(self.now.boot) || !self.is_over_limit() {
            self.ceiling.note(&self.node, self.node.memory.limit(&self.settings));
            return false;
        }
        let last = self.evict_down(EVICTIONS);
        self.serve_ready();
        last.is_some_and(|last| last != Eviction::Nothing)
    }

    fn is_over_limit(&self) -> bool {
        let limit = self.node.memory.limit(&self.settings);
        limit > 0 && self.used_memory() > limit
    }

    fn used_memory(&self) -> u64 {
        self.node.memory.used(&self.node.store)
    }

    /// Gives up keys until memory is within its limit, or the step ends: after `most` attempts, unless the ceiling is
    /// passed. Returns what came of the last attempt if the limit is still passed.
    fn evict_down(&mut self, most: usize) -> Option<Eviction> {
        let last = self.watched(Event::EvictionCycle, |router| router.evict_step(most));
        self.ceiling.note(&self.node, self.node.memory.limit(&self.settings));
        last
    }

    fn evict_step(&mut self, most: usize) -> Option<Eviction> {
        let node = self.node.clone();
        let access = Access {
            now: self.now.wall,
            lfu: self.settings.policy.is_lfu(),
            turn: self.settings.policy.is_s3fifo().then(|| node.store.admission.now()),
            log_factor: self.settings.lfu_log_factor,
            decay_minutes: self.settings.lfu_decay_time,
            ..Access::default()
        };
        let samples = self.settings.maxmemory_samples as usize;
        let rules = Rules { policy: self.settings.policy, samples, access };
        let (limit, mut used) = (node.memory.limit(&self.settings), self.used_memory());
        let (mut last, mut missed_in_a_row) = (Eviction::Missed, 0);
        for number in 0..EVICTIONS_LIMIT {
            if (number >= most && !self.ceiling.is_passed(&node, limit)) || missed_in_a_row == MISSES {
                break;
            }
            if number >= EVICTIONS_FOR_EACH {
                self.evictions_left = self.evictions_left.saturating_sub(1);
            }
            last = self.evictor.evict(&node.store, &rules, &mut self.dice);
            match last {
                Eviction::Gone { shard, logged } => {
                    node.stats.evicted.add(1);
                    self.logged |= logged;
                    // If a command has locked the shard meanwhile, that one serves those who wait for the key.
                    let mut changes = Changes::new();
                    let changed = node.store.try_lock(shard).map(|mut shard| {
                        changes = take_changes(&mut shard);
                        shard.core.take_changed()
                    });
                    self.tell_changes(None, &changes);
                    self.ready.extend(changed.into_iter().flatten().map(|key| Ready { shard, key }));
                    missed_in_a_row = 0;
                    if self.ceiling.count_eviction(limit, used.saturating_sub(self.used_memory())) {
                        node.measure_memory();
                    }
                }
                Eviction::Missed => missed_in_a_row += 1,
                Eviction::Nothing => return Some(last),
            }
            used = self.used_memory();
            if used <= limit {
                return None;
            }
        }
        self.over_limit = true;
        Some(last)
    }

    /// Removes some keys of a shard whose time is over. Returns whether there is more to do.
    pub fn expire_some(&mut self, shard: ShardId) -> bool {
        self.watched(Event::ExpireCycle, |router| router.expire_step(shard))
    }

    fn expire_step(&mut self, shard: ShardId) -> bool {
        let node = self.node.clone();
        if !node.lease.holds(self.now.boot) || !node.expires_by_itself.load(Ordering::Relaxed) {
            return false;
        }
        // A shard on which a command runs is left for the next time.
        let shard = node.store.try_lock(shard).filter(|shard| shard.core.role == Role::Primary);
        let Some(mut shard) = shard else { return false };
        let before = shard.core.log.end();
        let more = shard.expire(self.now.wall, EXPIRY_BUDGET);
        self.logged |= execute::settle(&node, &mut shard, before, &mut LogPositions::new(), &mut self.ready);
        let changes = take_changes(&mut shard);
        drop(shard);
        self.tell_changes(None, &changes);
        self.serve_ready();
        more
    }
}
