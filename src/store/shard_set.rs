//! A set of shards that all threads can add to without a lock.

use std::sync::atomic::{AtomicU64, Ordering};

use ringfort_cluster::ShardId;

/// A set of shards: one bit each.
#[derive(Debug)]
pub struct ShardSet(Box<[AtomicU64]>);

impl ShardSet {
    /// For so many shards; empty.
    pub fn new(shards: u16) -> Self {
        Self((0..shards.div_ceil(64)).map(|_| AtomicU64::new(0)).collect())
    }

    /// Adds a shard.
    pub fn add(&self, shard: ShardId) {
        self.0[usize::from(shard.0 / 64)].fetch_or(1 << (shard.0 % 64), Ordering::Release);
    }

    /// Removes a shard.
    pub fn remove(&self, shard: ShardId) {
        self.0[usize::from(shard.0 / 64)].fetch_and(!(1 << (shard.0 % 64)), Ordering::Release);
    }

    /// Whether a shard was added, and not taken since.
    pub fn contains(&self, shard: ShardId) -> bool {
        self.0[usize::from(shard.0 / 64)].load(Ordering::Relaxed) & (1 << (shard.0 % 64)) != 0
    }

    /// The shards that were added since the last call.
    pub fn take(&self) -> Vec<ShardId> {
        let mut shards = Vec::new();
        for (word, bits) in (0..).zip(&self.0) {
            let mut bits =
                if bits.load(Ordering::Relaxed) == 0 { 0 } else { bits.swap(0, Ordering::Acquire) };
            while bits != 0 {
                shards.push(ShardId(word * 64 + bits.trailing_zeros() as u16));
                bits &= bits - 1;
            }
        }
        shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_is_taken_once() {
        let set = ShardSet::new(200);
        for shard in [199, 0, 63, 64, 0] {
            set.add(ShardId(shard));
        }
        assert_eq!(set.take(), [0, 63, 64, 199].map(ShardId));
        assert_eq!(set.take(), []);
    }
}
