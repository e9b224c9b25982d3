//! Prefetches memory: asks the processor for it before it is read.
//!
//! A look-up in a store of millions of keys waits for memory several times: for the table, for the spot in it, and for
//! the item. Where the keys of several commands are known, the memory for all of them is prefetched first, and the
//! waits overlap.

use smallvec::SmallVec;

use super::{Db, Key, Shard, Store, copy::Position, database::Database};

/// How many keys of one command usually have their memory prefetched together.
const TOGETHER: usize = 16;

/// Bytes of a cache line.
const LINE: usize = 64;

/// The steps of prefetching, each of which is done for all keys before the next one. A step reads what the previous one
/// has prefetched, to find out what comes next. It gets the number of the key's table, and the key's hash.
const STEPS: [fn(&Database, usize, u32); 3] = [
    |database, table, _| prefetch(&database.tables[table]),
    |database, table, hash| database.tables[table].prefetch(hash),
    |database, table, hash| match database.tables[table].first(hash) {
        Some(spot) => database.heap.prefetch(spot.at),
        None => database.heap.prefetch_free(),
    },
];

impl Store {
    /// Prefetches the memory that look-ups of these keys will read. Only their hashes and slots count.
    ///
    /// A table is read under the lock of its shard only, one at a time. A shard that another thread has locked is left
    /// out.
    pub fn prefetch(&self, db: u8, keys: &[Key<'_>]) {
        let shard = |slot: u16| &self.shards[usize::from(self.shard_of(slot).0)];
        keys.iter().for_each(|key| prefetch(shard(key.slot)));
        for step in STEPS {
            for key in keys {
                if let Ok(shard) = shard(key.slot).try_lock() {
                    shard.take_step(step, db, *key);
                }
            }
        }
    }
}

impl Shard {
    /// Prefetches the memory that look-ups of these keys will read. They must be of this shard.
    pub fn prefetch(&self, db: u8, keys: &[Key<'_>]) {
        STEPS.into_iter().for_each(|step| keys.iter().for_each(|key| self.take_step(step, db, *key)));
    }

    /// Prefetches the next `count` entries that a walk visits from a position on, as far as they are in one table.
    pub fn prefetch_walk(&self, from: Position, count: usize) {
        if let Some(database) = self.database(from.db) {
            let table = &database.tables[usize::from(from.slot - self.first_slot)];
            table.iter_from(from.hash).take(count).for_each(|spot| database.heap.prefetch(spot.at));
        }
    }

    #[inline]
    fn take_step(&self, step: fn(&Database, usize, u32), db: u8, key: Key<'_>) {
        if let Some(database) = self.database(db) {
            step(database, usize::from(key.slot - self.first_slot), key.hash);
        }
    }
}

impl Db<'_> {
    /// Prefetches the memory that look-ups of these keys in this database will read.
    pub fn prefetch(&self, keys: &[Key<'_>]) {
        let shards: SmallVec<[_; TOGETHER]> = keys.iter().map(|key| self.shard(*key)).collect();
        for step in STEPS {
            keys.iter().zip(&shards).for_each(|(key, shard)| shard.take_step(step, self.number, *key));
        }
    }
}

/// Prefetches the memory of a value itself, without what it owns elsewhere.
#[inline]
pub(super) fn prefetch<T: ?Sized>(value: &T) {
    let (at, len) = (std::ptr::from_ref(value).cast::<u8>(), size_of_val(value));
    (0..len).step_by(LINE).for_each(|offset| prefetch_line(at.wrapping_add(offset)));
    prefetch_line(at.wrapping_add(len.saturating_sub(1)));
}

/// Prefetches the cache line that holds this address, whatever it is. Does nothing on processors of other kinds than
/// these.
#[inline]
#[allow(unsafe_code, reason = "there is no safe way to prefetch")]
fn prefetch_line(at: *const u8) {
    // SAFETY: the instruction is a hint. It reads nothing that the program sees, and no address makes it fail.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast());
    }
    // SAFETY: as above.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{0}]", in(reg) at, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = at;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_somebody_works_on_is_not_waited_for() {
        let store = Store::new(4, 7);
        let keys = ["a", "b", "c", "d", "e"].map(|name| Key::new(name.as_bytes(), 7));
        let locked = store.lock(store.shard_of(keys[0].slot));
        for db in [0, 1] {
            store.prefetch(db, &keys);
        }
        assert!(locked.is_empty());
    }
}
