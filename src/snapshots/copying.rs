//! Reads a shard as it is at one moment, while commands go on.
//!
//! It is copied within the node, as for a replica: in short steps under the shard's lock. Nothing is forked, and at any time
//! only one shard of the node is in memory twice. Its large values are not: they are written [straight into the
//! file](super::large).
//!
//! The thread [rests](rest) after each step. It has the priority of the other threads: one with a lower priority could be
//! held up while it has a shard locked, and with it everybody who needs the shard.

use std::{
    io::{self, Seek, Write},
    time::Duration,
};

use ringfort_cluster::{Incarnation, Member, NodeId, ShardId};

use super::large::LargeValues;
use crate::{
    dump::rdb::Writer,
    env::blocking,
    node::Node,
    replication::{apply::Applier, copying},
    runtime::rest::rest,
    store::{Role, Shard, copy::LeftOut},
};

/// Whom the copy is for: a member that no cluster has.
pub(super) const NOBODY: Member = Member { node: NodeId([0; 20]), incarnation: Incarnation(0) };

/// Pause before another look at a shard that is locked.
const BUSY_PAUSE: Duration = Duration::from_millis(2);

/// What came of a copy.
#[derive(Debug)]
pub enum Copied {
    /// The shard, as it was at one moment.
    Whole {
        /// Its keys without those that are in the file already.
        rest: Box<Shard>,
        /// How many keys are in the file.
        written: u64,
    },
    /// The node is not the primary of the shard any more.
    Missed,
    /// It was not to go on.
    Stopped,
    /// A value could not be copied. The log says which command has failed.
    Broken,
}

/// Copies a shard that this node is primary of, and writes its large values into the file. Goes on for as long as `goes_on`
/// says so. If the shard is not whole in the end, the file may have some of them.
pub fn copy(
    node: &Node,
    id: ShardId,
    file: &mut Writer<impl Write + Seek>,
    goes_on: impl Fn() -> bool,
) -> io::Result<Copied> {
    let (mut copy, mut large) = (None, LargeValues::new(node.clock.wall_ms(), file)?);
    loop {
        let Some(mut shard) = node.store.try_lock(id) else {
            if !goes_on() {
                return Ok(Copied::Stopped);
            }
            blocking::sleep(BUSY_PAUSE);
            continue;
        };
        if !matches!(shard.core.role, Role::Primary | Role::Sealed) {
            copying::end(&mut shard, NOBODY);
            return Ok(Copied::Missed);
        }
        if !goes_on() {
            copying::end(&mut shard, NOBODY);
            return Ok(Copied::Stopped);
        }
        let begun = copy.as_mut().zip(copying::go_on(&mut shard, NOBODY));
        let Some((into, (records, is_complete))) = begun else {
            copying::begin(&mut shard, NOBODY, Some(LeftOut::default()));
            drop(shard);
            copy = Some(Box::new(Shard::with_seed(id, node.store.slots_per_shard(), node.store.hash_seed)));
            large.begin_anew(file)?;
            continue;
        };
        if !is_complete {
            large.go_on(&mut shard, file);
        }
        drop(shard);
        if !Applier::new(node).apply(node, into, &records) {
            copying::end(&mut node.store.lock(id), NOBODY);
            return Ok(Copied::Broken);
        }
        into.core.drop_now();
        if let Some(rest) = copy.take_if(|_| is_complete) {
            return Ok(Copied::Whole { rest, written: large.keys() });
        }
        large.flush(file)?;
        rest();
    }
}
