//! The keys of a base, as an RDB file.
//!
//! Unlike a snapshot, a base is an exact copy. Nothing expires, is evicted or is skipped, because later records may need the key.

use std::io::{self, Read, Write};

use ringfort_cluster::host::mistake;

use crate::{
    dump::rdb::{Item, Key, Reader, Writer},
    node::Node,
    replication::apply::Applier,
    snapshots::{loading::put_value, section::READS_PER_STEP},
    store::{
        Shard,
        frozen::{Freeze, Step},
    },
};

/// About how many bytes of records are applied at a time.
const BATCH: usize = 64 << 10;

/// Buffers the next keys of a frozen shard, and thaws it after the last one.
pub(super) fn encode(node: &Node, shard: &mut Shard, freeze: &Freeze, file: &mut Writer<impl Write>) -> Step {
    let mut step = Step::More;
    for _ in 0..READS_PER_STEP {
        step = shard.read_frozen(freeze, |_, key| file.part(key, 0));
        if step != Step::More || file.is_full() {
            break;
        }
    }
    if step == Step::Done {
        shard.thaw();
    }
    node.store.drop_removed(&mut shard.core);
    step
}

/// Applies records that were read from disk.
pub(super) fn apply(node: &Node, shard: &mut Shard, records: &[u8]) -> io::Result<()> {
    let is_applied = Applier::new(node).apply(node, shard, records);
    shard.core.drop_now();
    if is_applied { Ok(()) } else { Err(io::Error::other("a record cannot be applied")) }
}

/// Loads the keys into a shard. After an error, the shard has some of them, possibly corrupt.
pub(super) fn load(node: &Node, shard: &mut Shard, file: impl Read) -> io::Result<()> {
    let (mut reader, mut records) = (Reader::new(file).map_err(io::Error::other)?, Vec::new());
    loop {
        match reader.next_item().map_err(io::Error::other)? {
            Item::Key(Key { deadline: Some(at), .. })
                if mistake("replay_expires_keys") && at <= node.clock.wall_ms() => {}
            Item::Key(Key { db, name, deadline, value })
                if shard.slots().contains(&shard.key(&name).slot) =>
            {
                put_value(u8::try_from(db).map_err(io::Error::other)?, &name, value, deadline, &mut records);
            }
            Item::End => return apply(node, shard, &records),
            _ => return Err(io::Error::other("the file has an entry that does not belong to the shard")),
        }
        if records.len() >= BATCH {
            apply(node, shard, &records)?;
            records.clear();
        }
    }
}
