//! How much memory the node uses: the allocator's figures, kept up to date by the store's own account.
//!
//! `maxmemory` limits the bytes that are really allocated for entries, tables, logs and connections. The allocator
//! knows them, but asking it takes tens of microseconds, so one loop asks it a few times a second. In between, changes
//! of the store's account are added to the last answer. Where the allocator is not jemalloc (in tests), only the
//! account counts.
//!
//! Three things do not count as memory in use. What the node took before it had any data (tables of libraries, the
//! council): the limit is one for data. Freed memory in the caches of threads: it is overhead, as fragmentation is. And
//! removed values that a thread is about to drop: evicting keys for them would be in vain. [`Memory::startup`] and
//! [`Allocator`] report the first two.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use crate::{
    config::Settings,
    node::{
        allocator::{Allocator, is_jemalloc, measure, return_pages_soon},
        allowance::Allowance,
    },
    store::{Policy, Store},
};

/// The logs of all shards together take at most one byte in this many of `maxmemory`, even if their own budget is
/// larger: otherwise a node with a small limit would evict its data for them.
const LOG_SHARE: u64 = 8;

/// Bytes that the logs of all shards may take together.
pub fn log_budget(settings: &Settings) -> usize {
    match settings.maxmemory {
        0 => settings.log_budget,
        limit => settings.log_budget.min(usize::try_from(limit / LOG_SHARE).unwrap_or(usize::MAX)),
    }
}

/// The memory of a node.
#[derive(Debug)]
pub struct Memory {
    /// What the machine or the control group allows.
    allowance: Allowance,
    /// Whether jemalloc is the allocator.
    is_measured: bool,
    /// Bytes that were in use before the node had any data.
    startup: u64,
    /// Bytes in use beyond the store's account, when the allocator was last asked.
    beyond: AtomicI64,
    allocated: AtomicU64,
    active: AtomicU64,
    resident: AtomicU64,
    peak: AtomicU64,
    crowded_by_copies: AtomicBool,
}

impl Memory {
    /// Finds out whether jemalloc is the allocator, and how much is in use before there is any data.
    #[expect(clippy::new_without_default, reason = "it asks the allocator")]
    pub fn new() -> Self {
        let is_measured = is_jemalloc();
        if is_measured && let Err(error) = return_pages_soon() {
            tracing::debug!(%error, "the allocator keeps its own delay for returning unused pages");
        }
        let at_start = if is_measured { measure() } else { None };
        Self {
            allowance: Allowance::new(),
            is_measured,
            startup: at_start.map_or(0, |(allocator, caches)| allocator.allocated.saturating_sub(caches)),
            beyond: AtomicI64::new(0),
            allocated: AtomicU64::new(0),
            active: AtomicU64::new(0),
            resident: AtomicU64::new(0),
            peak: AtomicU64::new(0),
            crowded_by_copies: AtomicBool::new(false),
        }
    }

    /// Asks the allocator. Takes tens of microseconds. `buffered` is what the buffers of clients take: it does not count.
    pub fn refresh(&self, store: &Store, buffered: u64) {
        let account = account(store);
        let now = if self.is_measured { measure() } else { None };
        let (allocator, caches) =
            now.unwrap_or((Allocator { allocated: account, active: account, resident: account }, 0));
        let used = if now.is_some() {
            allocator.allocated.saturating_sub(self.startup + caches + buffered + store.dropping() as u64)
        } else {
            account
        };
        self.beyond.store(used as i64 - account as i64, Relaxed);
        self.allocated.store(allocator.allocated, Relaxed);
        self.active.store(allocator.active, Relaxed);
        self.resident.store(allocator.resident, Relaxed);
        self.peak.fetch_max(used, Relaxed);
    }

    /// What the machine or the control group allows this node.
    pub fn allowance(&self) -> &Allowance {
        &self.allowance
    }

    /// The limit that the node enforces under these settings; 0 means none.
    pub fn limit(&self, settings: &Settings) -> u64 {
        self.allowance.limit(settings.maxmemory)
    }

    /// Bytes in use: what `maxmemory` limits.
    pub fn used(&self, store: &Store) -> u64 {
        let used = account(store) as i64 + self.beyond.load(Relaxed);
        u64::try_from(used).unwrap_or(0)
    }

    /// Bytes that entries may take under this limit on the node's memory; `None` if the limit is 0, which means none.
    pub fn capacity(&self, store: &Store, limit: u64) -> Option<u64> {
        let others = self.used(store).saturating_sub(store.used() as u64);
        (limit > 0).then(|| limit.saturating_sub(others))
    }

    /// Whether at least 15/16 of this limit is in use. A limit of 0 means none.
    pub fn is_short(&self, store: &Store, limit: u64) -> bool {
        limit > 0 && self.used(store) >= limit - limit / 16
    }

    /// Bytes that the node took before it had any data: no part of [`Memory::used`].
    pub fn startup(&self) -> u64 {
        self.startup
    }

    /// The greatest number of bytes in use that was ever measured.
    pub fn peak(&self) -> u64 {
        self.peak.load(Relaxed)
    }

    /// The allocator's latest figures.
    pub fn allocator(&self) -> Allocator {
        Allocator {
            allocated: self.allocated.load(Relaxed),
            active: self.active.load(Relaxed),
            resident: self.resident.load(Relaxed),
        }
    }

    /// The name of the allocator.
    pub fn allocator_name(&self) -> &'static str {
        if self.is_measured { "jemalloc" } else { "system" }
    }

    /// Whether memory is over its limit and this node has nothing to evict: what is left are copies of shards whose
    /// primaries are other nodes.
    pub fn is_crowded_by_copies(&self) -> bool {
        self.crowded_by_copies.load(Relaxed)
    }

    /// Checks whether copies crowd the node, and logs a warning when they begin to.
    pub fn watch(&self, store: &Store, settings: &Settings) {
        let (used, limit, copies) = (self.used(store), settings.maxmemory, store.used_by_copies());
        let may_evict =
            settings.policy != Policy::NoEviction && store.has_evictable(settings.policy.is_volatile());
        let crowded = limit > 0 && used > limit && copies > 0 && !may_evict;
        if crowded && !self.crowded_by_copies.load(Relaxed) {
            tracing::warn!(
                used,
                maxmemory = limit,
                copies,
                "memory is over its limit and copies of other nodes' shards take part of it; raise maxmemory, \
                 or add a node"
            );
        }
        self.crowded_by_copies.store(crowded, Relaxed);
    }
}

/// The store's own account: the bytes of entries and logs.
fn account(store: &Store) -> u64 {
    (store.used() + store.log_bytes()) as u64
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::ShardId;

    use super::*;
    use crate::store::{Db, Key, Locked, Role};

    fn put(store: &Store, role: Role, key: &str) {
        let key = Key::new(key.as_bytes(), 0);
        let mut guard = store.lock(ShardId(0));
        guard.core.role = role;
        let mut locked = [&mut *guard];
        let locked = Locked::new(&mut locked, store.slots_per_shard());
        Db::new(locked, 0, 1, Default::default()).edit(key).put_string(&[&[b'v'; 1_000]], None);
        store.settle(&mut guard);
    }

    #[test]
    fn without_jemalloc_the_account_alone_counts() {
        let (memory, store) = (Memory::new(), Store::new(1, 0));
        memory.refresh(&store, 0);
        assert_eq!(memory.used(&store), 0);
        put(&store, Role::Primary, "k");
        assert!(store.used() > 1_000);
        assert_eq!(memory.used(&store), store.used() as u64, "without asking again");
        store.set_log_budget(1 << 20);
        store.lock(ShardId(0)).core.log.keep(1 << 20);
        put(&store, Role::Primary, "l");
        let mut shard = store.lock(ShardId(0));
        shard.core.log_effect(0, None, [&b"FLUSHDB"[..]].into_iter());
        store.settle(&mut shard);
        assert!(store.log_bytes() > 0, "logs count");
        assert_eq!(memory.used(&store), (store.used() + store.log_bytes()) as u64);
    }

    #[test]
    fn what_is_in_use_beyond_the_account_is_added() {
        let (memory, store) = (Memory::new(), Store::new(1, 0));
        memory.beyond.store(5_000, Relaxed);
        assert_eq!(memory.used(&store), 5_000);
        put(&store, Role::Primary, "k");
        assert_eq!(memory.used(&store), 5_000 + store.used() as u64);
        memory.beyond.store(-1 << 40, Relaxed);
        assert_eq!(memory.used(&store), 0, "never below nothing");
    }

    #[test]
    fn values_that_wait_to_be_dropped_are_counted_apart_until_they_are_gone() {
        let store = Store::new(1, 0);
        put(&store, Role::Primary, "k");
        let cleared = store.lock(ShardId(0)).clear(None);
        store.settle(&mut store.lock(ShardId(0)));
        assert_eq!(store.used(), 0);
        store.drop_later(cleared);
        while store.dropping() > 0 {
            std::thread::yield_now();
        }
    }

    #[test]
    fn copies_crowd_a_node_only_while_it_has_nothing_of_its_own_to_give_up() {
        let (memory, store) = (Memory::new(), Store::new(1, 0));
        let settings = Settings { maxmemory: 1_000, policy: Policy::AllKeysLru, ..Settings::default() };
        put(&store, Role::Primary, "k");
        memory.watch(&store, &settings);
        assert!(!memory.is_crowded_by_copies(), "there is a key to give up");
        put(&store, Role::Replica, "l");
        memory.watch(&store, &settings);
        assert!(memory.is_crowded_by_copies());
        memory.watch(&store, &Settings { maxmemory: 1 << 20, ..settings });
        assert!(!memory.is_crowded_by_copies());
    }

    #[test]
    fn logs_take_a_share_of_a_small_limit_and_their_budget_of_a_large_one() {
        let budget =
            |maxmemory| log_budget(&Settings { maxmemory, log_budget: 1_000, ..Settings::default() });
        assert_eq!((budget(0), budget(80), budget(8_000), budget(1 << 40)), (1_000, 10, 1_000, 1_000));
    }
}
