//! One run of a script, or of a transaction with scripts, in place under the locks of its shards.
//!
//! A script finds out only while it runs which keys it needs and how long it takes, so it may have to restart elsewhere.
//! Each locked shard therefore has a [`Checkpoint`]. If the run is abandoned, the shards are rewound before they are
//! unlocked, and its invalidations are dropped. Only a flush or `SWAPDB` cannot be undone. These run on a worker, which has
//! all shards and no time limit, and make the run *final*.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use ringfort_cluster::{Offset, ShardId};
use smallvec::SmallVec;

use super::{Router, atomic::Guards, workers::Run as Running};
use crate::{
    commands::CommandError,
    node::Node,
    pubsub::Change,
    store::{Checkpoint, Role, Shard},
};

pub(super) const TOO_LATE: CommandError = CommandError::other(
    "ERR The script cannot restart after FLUSHALL, FLUSHDB or SWAPDB; what it has written stays",
);

/// The locked shards in ascending order, each with the end of its log before the commands ran.
pub(super) type Begun = SmallVec<[(ShardId, Offset); 8]>;

/// A run that may have to restart.
#[derive(Debug)]
pub(super) struct Attempt {
    begun: Begun,
    /// One for each locked shard, in ascending order; `None` once the run is final.
    checkpoints: Option<SmallVec<[Checkpoint; 1]>>,
    /// The changed keys, in the order of their first change, if any client tracks keys.
    invalidations: Vec<Change>,
    /// The members of `invalidations`, so that a key which changes often is kept once.
    invalidated: BTreeSet<(Box<[u8]>, Option<u64>)>,
    /// The handle by which a run on a worker is killed; `None` on an event loop.
    pub(super) running: Option<Arc<Running>>,
    /// Whether the run needs more shards than those of its declared keys.
    pub(super) has_grown: bool,
    /// Why the run is abandoned, if it is.
    pub(super) why: Option<Why>,
}

/// Why a run is abandoned.
#[derive(Debug)]
pub(super) enum Why {
    /// It also needs these shards of this node.
    Needs(Vec<ShardId>),
    /// It needs keys that it cannot change in place.
    Elsewhere,
    /// It would have to restart, but is final.
    TooLate,
    /// This node does not know the script.
    Unknown,
    /// A transaction holds a key that it needs.
    Held,
    /// It must run on a worker.
    Long,
    /// It ends with this error.
    Refused(CommandError),
}

/// Begins a group in the log of a shard.
pub(super) fn begin(shard: &mut Shard, begun: &mut Begun) {
    begun.push((shard.core.id, shard.core.log.end()));
    shard.core.log.begin_group();
}

impl Attempt {
    /// Starts a run on shards for which [`begin`] was called. [`Router::end_attempt`] must follow before they are unlocked.
    pub(super) fn start(
        guards: &mut Guards<'_>,
        begun: Begun,
        running: Option<Arc<Running>>,
        has_grown: bool,
    ) -> Box<Self> {
        let checkpoints = Some(guards.iter_mut().map(|guard| guard.checkpoint()).collect());
        let (invalidations, invalidated) = Default::default();
        Box::new(Self { begun, checkpoints, invalidations, invalidated, running, has_grown, why: None })
    }

    /// Whether the run is on an event loop, so that it can restart on a worker.
    pub(super) fn can_move(&self) -> bool {
        self.running.is_none()
    }

    /// Prepares for a command that cannot be undone. Returns `false` if the run must restart on a worker for that.
    pub(super) fn make_final(&mut self, guards: &mut Guards<'_>) -> bool {
        let Some(running) = &self.running else {
            self.why.get_or_insert(Why::Long);
            return false;
        };
        running.is_final.store(true, Ordering::Relaxed);
        self.checkpoints = None;
        guards.iter_mut().for_each(|guard| guard.keep_changes());
        true
    }

    /// Holds invalidations back until the run has finished.
    pub(super) fn defer(&mut self, changes: impl Iterator<Item = Change>) {
        let is_new = |change: &Change| self.invalidated.insert((change.key.clone(), change.writer));
        self.invalidations.extend(changes.filter(is_new));
    }
}

impl Router {
    /// Locks one more shard for the current run. Returns `false` if that is not possible without waiting.
    pub(super) fn lock_more<'g>(&mut self, node: &'g Node, guards: &mut Guards<'g>, id: ShardId) -> bool {
        // A worker has only the shards that were lent to it.
        let Some(Attempt { begun, checkpoints: Some(checkpoints), running: None, has_grown, .. }) =
            self.attempt.as_deref_mut()
        else {
            return false;
        };
        // This lock is taken out of order, so waiting for it could deadlock.
        let Some(mut guard) = node.store.try_lock(id).filter(|guard| guard.core.role == Role::Primary) else {
            return false;
        };
        let at = guards.partition_point(|guard| guard.core.id < id);
        begin(&mut guard, begun);
        begun[at..].rotate_right(1);
        checkpoints.insert(at, guard.checkpoint());
        guards.insert(at, guard);
        *has_grown = true;
        true
    }

    /// Ends a run: keeps its changes, or undoes them if it was abandoned. Returns why it was, and fills `begun`.
    pub(super) fn end_attempt(
        &mut self,
        attempt: Attempt,
        guards: &mut Guards<'_>,
        begun: &mut Begun,
    ) -> Option<Why> {
        *begun = attempt.begun;
        let why = match (attempt.why, attempt.checkpoints) {
            (Some(why), Some(checkpoints)) => {
                guards.iter_mut().zip(checkpoints).for_each(|(guard, checkpoint)| guard.rewind(checkpoint));
                return Some(why);
            }
            (why @ (None | Some(Why::Refused(_))), _) => why,
            (Some(_), None) => Some(Why::TooLate),
        };
        guards.iter_mut().for_each(|guard| guard.keep_changes());
        if !attempt.invalidations.is_empty() {
            self.invalidate(attempt.invalidations.into_iter());
        }
        why
    }
}
