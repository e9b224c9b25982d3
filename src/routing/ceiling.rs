//! How far memory may pass `maxmemory` while keys are evicted.
//!
//! A step of eviction usually ends after a few keys, so that no client waits long. That is not enough where large values
//! take the place of small ones. So a step goes on for as long as memory is above a *ceiling*, a little over the limit.
//!
//! Memory can be far above the ceiling: the limit was lowered, or a write was larger than one step may evict. A step then
//! evicts only as much as entries have grown since the last one, and the loop does the rest in short steps.

use crate::node::Node;

/// The ceiling is `limit + SLACK + limit / SLACK_SHARE` bytes.
const SLACK: u64 = 128 << 10;
const SLACK_SHARE: u64 = 512;

/// The allocator is asked at most once in so many evictions, since asking costs as much as some tens of evictions.
const BETWEEN_MEASUREMENTS: usize = 256;

/// What one event loop remembers of its evictions.
#[derive(Debug, Default)]
pub(super) struct Ceiling {
    /// The limit when this loop last looked.
    limit: u64,
    /// The bytes of all entries then, if memory was above the ceiling; else 0.
    tolerated: usize,
    /// What was evicted since this loop last asked the allocator.
    evicted_keys: usize,
    evicted_bytes: u64,
}

impl Ceiling {
    /// Whether a step has to go on.
    pub(super) fn is_passed(&self, node: &Node, limit: u64) -> bool {
        limit == self.limit && is_above(node, limit) && node.store.used() > self.tolerated
    }

    /// Notes what is in use after a step, or when none is needed.
    pub(super) fn note(&mut self, node: &Node, limit: u64) {
        self.limit = limit;
        self.tolerated = if is_above(node, limit) { node.store.used() } else { 0 };
    }

    /// Counts an evicted key. Returns whether the allocator should be asked now: the store's account counts the bytes as
    /// freed, but a small entry leaves a gap in its segment that no large value can use.
    pub(super) fn count_eviction(&mut self, limit: u64, bytes: u64) -> bool {
        self.evicted_keys += 1;
        self.evicted_bytes += bytes;
        let is_due = self.evicted_keys >= BETWEEN_MEASUREMENTS && self.evicted_bytes >= slack(limit);
        if is_due {
            (self.evicted_keys, self.evicted_bytes) = (0, 0);
        }
        is_due
    }
}

fn is_above(node: &Node, limit: u64) -> bool {
    node.memory.used(&node.store).saturating_sub(limit) > slack(limit)
}

fn slack(limit: u64) -> u64 {
    SLACK + limit / SLACK_SHARE
}
