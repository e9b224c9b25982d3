//! Watermarks: log positions that all replicas have, shared by the idle connections of an event loop.
//!
//! For WAIT, a connection remembers how far it wrote in each shard: some kilobytes, once it has written to all of them.
//! When it has stopped writing, the loop asks the primaries whether all replicas have these positions, and raises its
//! watermarks to those that they have. For a position at or below a watermark, the connection keeps one bit, and a later
//! WAIT asks for the watermark in its place.
//!
//! A watermark is never below the write that it stands for, and is of the same epoch, so WAIT confirms nothing that it would
//! not confirm without watermarks. All replicas had it, so WAIT does not wait for writes of other connections either.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use ringfort_cluster::{Epoch, Offset, ShardId, codec};
use rustc_hash::FxBuildHasher;

use super::{LogPositions, PeerIndex, Route, Router, combine::body, pending::Answer, task::Step};
use crate::commands::wait::{CONFIRMED, WritePosition, is_lost};

/// Each epoch of a shard adds a watermark. With more than so many for each shard, a loop begins a new list; the old one
/// lasts for as long as a connection refers to it. As many positions may wait to be confirmed.
const WATERMARKS_LIMIT: usize = 4;

/// A list of watermarks. Each keeps its index, and its offset only rises.
type List = Rc<RefCell<Vec<WritePosition>>>;

/// The watermarks of one event loop.
#[derive(Debug, Default)]
pub(super) struct Watermarks {
    list: List,
    /// Where each is in the list.
    places: HashMap<(ShardId, Epoch), usize, FxBuildHasher>,
    /// The positions that primaries are asked for next.
    wanted: HashMap<(ShardId, Epoch), Offset, FxBuildHasher>,
    /// The task that asks the primaries holds a clone, so that there is one at a time.
    asking: Rc<()>,
}

/// The watermarks that stand for writes of one connection.
#[derive(Debug)]
pub struct WatermarkSet {
    list: List,
    /// One bit for each place in the list.
    bits: Box<[u8]>,
}

impl WatermarkSet {
    /// Where these watermarks are now.
    pub fn positions(&self) -> LogPositions {
        let has = |place: usize| self.bits.get(place / 8).is_some_and(|bits| bits & (1 << (place % 8)) != 0);
        let list = self.list.borrow();
        (0..list.len()).filter(|place| has(*place)).map(|place| list[place]).collect()
    }
}

impl Watermarks {
    /// The place of the watermark that can stand for a position.
    fn covering(&self, (shard, epoch, offset): WritePosition) -> Option<usize> {
        self.places.get(&(shard, epoch)).copied().filter(|place| self.list.borrow()[*place].2 >= offset)
    }

    /// Raises watermarks to positions that all replicas have; in a new list, if this one has more than `limit`.
    fn raise(&mut self, confirmed: Vec<WritePosition>, limit: usize) {
        if self.places.len() > limit {
            (self.list, self.places) = Default::default();
        }
        let mut list = self.list.borrow_mut();
        for (shard, epoch, offset) in confirmed {
            let place = *self.places.entry((shard, epoch)).or_insert_with(|| {
                list.push((shard, epoch, offset));
                list.len() - 1
            });
            list[place].2 = list[place].2.max(offset);
        }
    }
}

impl Router {
    /// Takes the positions out of `written` that watermarks can stand for, and returns these watermarks. The other
    /// positions are noted for [`Router::raise_watermarks`].
    pub fn replace_by_watermarks(&mut self, written: &mut Vec<WritePosition>) -> WatermarkSet {
        let limit = self.watermarks_limit();
        let Self { watermarks, topology, .. } = self;
        let mut bits = vec![0; watermarks.places.len().div_ceil(8)].into_boxed_slice();
        written.retain(|&position| {
            let (shard, epoch, offset) = position;
            if let Some(place) = watermarks.covering(position) {
                bits[place / 8] |= 1 << (place % 8);
                return false;
            }
            // Only the highest position is asked for, so a lost one would hide those of other connections.
            let is_known = usize::from(shard.0) < topology.shards.len();
            if is_known && !is_lost(topology, position) && watermarks.wanted.len() < limit {
                let wanted = watermarks.wanted.entry((shard, epoch)).or_insert(offset);
                *wanted = offset.max(*wanted);
            }
            true
        });
        WatermarkSet { list: Rc::clone(&watermarks.list), bits }
    }

    /// Asks the primaries which of the noted positions all replicas have, and raises the watermarks to them.
    pub fn raise_watermarks(&mut self) {
        // Nodes of the release before this one do not know the question.
        if self.watermarks.wanted.is_empty()
            || Rc::strong_count(&self.watermarks.asking) > 1
            || self.is_mixed()
        {
            return;
        }
        let (asking, questions) = (Rc::clone(&self.watermarks.asking), self.take_wanted());
        self.begin_alone(move |steps, request| async move {
            let ask = |(to, positions): (_, Vec<WritePosition>)| {
                let args = [CONFIRMED.name.as_bytes(), &codec::encode(&positions)].into_iter().collect();
                Step { to, ..request.step(&CONFIRMED, args).into() }
            };
            let answers = steps.run_all(questions.into_iter().map(ask).collect()).await;
            // An error confirms nothing. The connections ask again.
            let read = |answer: &Answer| codec::decode::<Vec<WritePosition>>(body(&answer.reply)?).ok();
            let confirmed = answers.iter().filter_map(read).flatten().collect();
            steps.with(move |router, _| router.watermarks.raise(confirmed, router.watermarks_limit())).await;
            drop(asking);
            Answer::default()
        });
    }

    /// The noted positions, by the peer that serves their shard; `None` is this node.
    fn take_wanted(&mut self) -> HashMap<Option<PeerIndex>, Vec<WritePosition>, FxBuildHasher> {
        let mut by_primary: HashMap<_, Vec<_>, _> = HashMap::default();
        for ((shard, epoch), offset) in std::mem::take(&mut self.watermarks.wanted) {
            let primary = match self.route_of(shard) {
                Route::Here => None,
                Route::Peer(peer) if self.peers[usize::from(peer)].connected => Some(peer),
                Route::Peer(_) | Route::Nobody => continue,
            };
            by_primary.entry(primary).or_default().push((shard, epoch, offset));
        }
        by_primary
    }

    fn watermarks_limit(&self) -> usize {
        WATERMARKS_LIMIT * usize::from(self.node.store.shards())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_is_left_to_the_connections_that_refer_to_it() {
        let position = |epoch, offset| (ShardId(0), Epoch(epoch), Offset(offset));
        let mut watermarks = Watermarks::default();
        watermarks.raise(vec![position(1, 10), position(2, 20), position(2, 15)], 1);
        assert_eq!([20, 21].map(|offset| watermarks.covering(position(2, offset))), [Some(1), None]);
        let set = WatermarkSet { list: Rc::clone(&watermarks.list), bits: [0b10].into() };
        watermarks.raise(vec![position(3, 30)], 1);
        assert_eq!(*watermarks.list.borrow(), [position(3, 30)]);
        assert_eq!(watermarks.covering(position(2, 20)), None);
        assert_eq!(set.positions().as_slice(), [position(2, 20)]);
    }
}
