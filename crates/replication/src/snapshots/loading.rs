//! Fills shards from a snapshot when the cluster starts without them.
//!
//! A node that becomes the primary of a shard which it is to load lends the shard to a loader, before any request sees
//! it. So nobody is served from half a shard. Shards that requests wait for come first.

use std::{sync::atomic::Ordering, time::Duration};

use ringfort_cluster::{Epoch, Offset, cold_start::Origin, loss::Cause};

use super::{TRANSACTIONS, is_reserved};
use crate::{
    commands::rebuild,
    dump::rdb::{Item, Key, Value},
    env::blocking,
    node::{
        Node,
        snapshots::{Load, Saved},
    },
    replication::apply::Applier,
    store::{self, DATABASES, Role, Shard, log::put_record},
};

/// About how many bytes of records are applied at a time.
const BATCH: usize = 64 << 10;

/// Where the log of a loaded shard begins. Beyond 0, since a shard whose log begins at 0 was empty then.
const LOG_START: Offset = Offset(1);

/// How long a loader waits for eviction to make room.
const ROOM_LIMIT: Duration = Duration::from_secs(1);

/// Pause before another look at whether there is room.
const ROOM_PAUSE: Duration = Duration::from_millis(5);

/// What came of a shard's keys.
#[derive(Debug, Default)]
struct Counts {
    loaded: u64,
    expired: u64,
    /// Keys that have another slot by the present slot rule.
    elsewhere: u64,
    /// Keys for which there was no memory.
    without_room: u64,
    /// Keys of databases or types that are not known here.
    unknown: u64,
}

/// The entries that one pass over a section loads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// The keys that have not expired, and the table of transactions.
    Live,
    /// The expired keys that a prepared transaction holds. Without them, its commands would create keys without a deadline.
    Reserved,
}

/// Loads shards for as long as the node runs.
pub fn run(node: &Node) {
    loop {
        load(node, node.snapshots.loads.next());
        if node.snapshots.loads.left() == 0 {
            let keys = node.snapshots.loads.loaded.load(Ordering::Relaxed);
            tracing::info!(keys, "all shards that this node had in a snapshot are loaded");
        }
    }
}

/// Loads one shard, and gives it back to the store.
pub(super) fn load(node: &Node, load: Load) {
    let shard = fill(node, load);
    let (id, has_transactions) = (shard.core.id, shard.core.transactions.is_some());
    node.store.take_back(shard);
    if has_transactions {
        node.store.in_transactions.add(id);
    }
    node.snapshots.loads.end();
}

/// Fills a shard, and returns it as it is to be served.
fn fill(node: &Node, load: Load) -> Shard {
    let Load { mut shard, from, by } = load;
    let id = shard.core.id;
    // What is loaded is no change that anybody is told of.
    let role = std::mem::replace(&mut shard.core.role, Role::Absent);
    let read = read(node, &mut shard, &from, || node.member() == by);
    if node.member() != by {
        // This incarnation was declared dead, so another node may serve the shard.
        node.store.drop_copy(&mut shard);
        shard.core.epoch = Epoch(0);
        node.store.settle(&mut shard);
        return shard;
    }
    match read {
        Ok(Counts { elsewhere, without_room, unknown, .. }) => {
            if elsewhere + without_room + unknown > 0 {
                tracing::warn!(shard = %id, elsewhere, without_room, unknown,
                    "skipped keys of a snapshot: their slot has changed, there was no memory for them, or their \
                     type or database is not supported");
                node.losses.report(Cause::SkippedKeys(node.id), [id]);
            }
        }
        Err(why) => {
            node.store.drop_later(shard.clear(None));
            shard.core.transactions = None;
            tracing::error!(shard = %id, file = %from.file.display(), offset = from.section.offset, why,
                "a shard could not be loaded from a snapshot; it starts empty");
            node.losses.report(Cause::DamagedSnapshot(node.id), [id]);
        }
    }
    shard.core.log.restart(LOG_START);
    shard.core.changes = 0;
    shard.core.role = role;
    shard.core.set_origin(Origin::Memory);
    node.store.settle(&mut shard);
    shard
}

/// Reads a shard's section into it, for as long as `goes_on` says so. After an error the shard has some of the keys.
fn read(node: &Node, shard: &mut Shard, from: &Saved, goes_on: impl Fn() -> bool) -> Result<Counts, String> {
    let counts = read_pass(node, shard, from, Pass::Live, &goes_on)?;
    let table = shard.core.transactions.as_deref_mut();
    if counts.expired > 0 && table.is_some_and(|table| table.all_prepared().next().is_some()) {
        read_pass(node, shard, from, Pass::Reserved, &goes_on)?;
    }
    node.snapshots.loads.loaded.fetch_add(counts.loaded, Ordering::Relaxed);
    node.snapshots.loads.expired.fetch_add(counts.expired, Ordering::Relaxed);
    Ok(counts)
}

fn read_pass(
    node: &Node,
    shard: &mut Shard,
    from: &Saved,
    pass: Pass,
    goes_on: impl Fn() -> bool,
) -> Result<Counts, String> {
    let mut reader = from.section.open(&from.file)?;
    let (mut counts, mut records, mut has_room) = (Counts::default(), Vec::new(), make_room(node));
    while goes_on() {
        let item = reader.next_item().map_err(|error| error.to_string())?;
        let is_over = item == Item::End;
        match item {
            Item::Key(key) => {
                let is_expired = key.deadline.is_some_and(|deadline| deadline <= node.clock.wall_ms());
                match pass {
                    Pass::Live if is_expired => counts.expired += 1,
                    Pass::Reserved if !(is_expired && is_reserved(shard, &key.name)) => {}
                    _ => put(node, shard, key, has_room, &mut counts, &mut records),
                }
            }
            Item::Fact(name, table) if name == TRANSACTIONS.as_bytes() && pass == Pass::Live => {
                records.extend(table);
            }
            Item::Foreign { .. } => counts.unknown += 1,
            _ => {}
        }
        if records.len() >= BATCH || is_over {
            if !Applier::new(node).apply(node, shard, &records) {
                return Err("a value was refused".into());
            }
            shard.core.drop_now();
            records.clear();
            has_room = has_room && make_room(node);
        }
        if is_over {
            break;
        }
    }
    Ok(counts)
}

/// Appends the records that give a key its value, if the key is to be there.
fn put(node: &Node, shard: &Shard, key: Key, has_room: bool, counts: &mut Counts, records: &mut Vec<u8>) {
    let Key { db, name, deadline, value } = key;
    let Some(db) = u8::try_from(db).ok().filter(|db| *db < DATABASES) else { return counts.unknown += 1 };
    if !shard.slots().contains(&shard.key(&name).slot) {
        return counts.elsewhere += 1;
    }
    if !has_room && !node.store.classes.ledger().rule().keeps(db, &name) {
        return counts.without_room += 1;
    }
    counts.loaded += 1;
    put_value(db, &name, value, deadline, records);
}

/// Appends the records that give a key its value.
pub(crate) fn put_value(db: u8, name: &[u8], value: Value, deadline: Option<u64>, records: &mut Vec<u8>) {
    match value {
        Value::Str(text) => rebuild::records(db, name, store::Value::Str(&text), deadline, records),
        Value::Payload(payload) => {
            let mut time = itoa::Buffer::new();
            let time = time.format(deadline.unwrap_or(0)).as_bytes();
            let words = [&b"RESTORE"[..], name, time, &payload, b"REPLACE", b"ABSTTL"];
            put_record(records, db, words.into_iter());
        }
    }
}

/// Waits for eviction while memory is over its limit. Returns whether there is room.
fn make_room(node: &Node) -> bool {
    let began = node.clock.boot();
    loop {
        let settings = node.config.load();
        let (gauge, now) = (node.memory.gauge(&node.store, &settings), node.clock.boot());
        if gauge.excess() == 0 {
            return true;
        }
        let waited = Duration::from_nanos(now.saturating_sub(began));
        if node.memory.pressure.is_full(&node.store, settings.policy, &gauge, now) || waited >= ROOM_LIMIT {
            return false;
        }
        blocking::sleep(ROOM_PAUSE);
    }
}
