//! An index of the keys that have a deadline, for `volatile-*` policies in a shard where such keys are rare.
//!
//! Where many keys have a deadline, random keys are good enough, and the index would only cost memory. So a shard has
//! one only from the first eviction that finds such keys rare until they are common again. It is built in bounded
//! steps, one for each look at the shard, and is in use from the first step on.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{
    copy::Position,
    ordered::Item,
    shard::{Core, DATABASES, Shard},
};

/// Keys with a deadline are rare if fewer than one key in this many has one.
const RARE: u64 = 4;

/// They are common again once more than one key in this many has one.
const COMMON: u64 = 2;

/// Keys that one step of building the index visits.
pub(super) const BUILD_STEP: usize = 2_048;

/// The index of one shard.
#[derive(Debug)]
pub(super) struct DatedIndex {
    /// How many keys with a deadline there are, by hash, slot and database. Neighbours in this order are unrelated.
    pub(super) counts: BTreeMap<(u32, u16, u8), u32>,
    /// Where the build continues; `None` once it is complete. The counts are exact for all positions before it.
    pub(super) unvisited: Option<Position>,
}

impl DatedIndex {
    /// All positions once, beginning at this hash.
    pub(super) fn round(&self, hash: u32) -> impl Iterator<Item = Position> {
        let start = (hash, 0, 0);
        let all = self.counts.range(start..).chain(self.counts.range(..start));
        all.map(|(&(hash, slot, db), _)| Position { slot, db, hash })
    }

    fn add(&mut self, at: Position) {
        *self.counts.entry((at.hash, at.slot, at.db)).or_default() += 1;
    }

    fn remove(&mut self, at: Position) {
        match self.counts.entry((at.hash, at.slot, at.db)) {
            Entry::Occupied(count) if *count.get() == 1 => _ = count.remove(),
            Entry::Occupied(mut count) => *count.get_mut() -= 1,
            Entry::Vacant(_) => debug_assert!(false, "a visited key with a deadline is in the index"),
        }
    }
}

impl Core {
    /// Records that the key at a position had the deadline `old`, and has `new` now. A key that is absent has none.
    #[inline]
    pub(super) fn count_deadline(&mut self, at: Position, old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        let sum = &mut self.deadline_sums[usize::from(at.db)];
        *sum = *sum + u128::from(new.unwrap_or(0)) - u128::from(old.unwrap_or(0));
        if old.is_some() == new.is_some() {
            return;
        }
        let count = &mut self.deadlines[usize::from(at.db)];
        *count = if new.is_some() { *count + 1 } else { *count - 1 };
        if self.dated.is_some() {
            self.update_index(at, new.is_some());
        }
    }

    #[cold]
    fn update_index(&mut self, at: Position, has_deadline: bool) {
        if self.dated_keys() * COMMON > self.keys.into() {
            self.dated = None;
        }
        match self.dated.as_deref_mut().filter(|index| index.unvisited.is_none_or(|next| at < next)) {
            Some(index) if has_deadline => index.add(at),
            Some(index) => index.remove(at),
            None => {}
        }
    }

    /// The number of keys with a deadline.
    pub(super) fn dated_keys(&self) -> u64 {
        self.deadlines.iter().sum::<u32>().into()
    }
}

impl Shard {
    /// An estimate of the bytes that the keys with a deadline take.
    pub fn dated_bytes(&self) -> u64 {
        (self.core.used as u128 * u128::from(self.core.dated_keys()) / u128::from(self.core.keys.max(1)))
            as u64
    }

    /// Builds, extends or drops the index. Call it before [`Shard::sample_keys`].
    pub(super) fn prepare_sampling(&mut self, volatile: bool) {
        if !volatile {
            self.core.dated = None;
        } else if self.core.dated.is_some() || self.core.dated_keys() * RARE < self.core.keys.into() {
            let unvisited = Some(Position { slot: self.first_slot, db: 0, hash: 0 });
            let new = || Box::new(DatedIndex { counts: BTreeMap::new(), unvisited });
            let mut index = self.core.dated.take().unwrap_or_else(new);
            index.unvisited = index.unvisited.and_then(|from| self.index_some(from, &mut index));
            self.core.dated = Some(index);
        }
    }

    /// Indexes some keys from a position on. Returns where to continue.
    fn index_some(&self, mut from: Position, index: &mut DatedIndex) -> Option<Position> {
        let mut left = BUILD_STEP;
        for slot in from.slot..self.slots().end {
            for db in from.db..DATABASES {
                let has_dated = self.core.deadlines[usize::from(db)] > 0;
                if let Some(database) = self.database(db).filter(|_| has_dated) {
                    if left == 0 {
                        return Some(Position { slot, db, hash: 0 });
                    }
                    let table = &database.tables[usize::from(slot - self.first_slot)];
                    let next = table.scan(from.hash, left, |spot| {
                        left = left.saturating_sub(1);
                        if database.heap.item(spot.at).deadline.is_some() {
                            index.add(Position { slot, db, hash: spot.hash() });
                        }
                    });
                    if let Some(hash) = next {
                        return Some(Position { slot, db, hash });
                    }
                }
                from.hash = 0;
            }
            from.db = 0;
        }
        None
    }
}
