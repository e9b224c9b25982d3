//! Rebuilds the shards of a node from its journal. They become ordinary replicas, among which a failover chooses.
//!
//! The shards are lent to this thread meanwhile, and the node reports them as loading.

use std::{io, time::Duration};

use ringfort_cluster::{Epoch, cold_start::Origin, host};
use ringfort_journal::{Directory, Recovery, SavedCopy};

use super::base;
use crate::{
    dump::rdb::Writer,
    env::blocking,
    node::Node,
    store::{Role, Shard, frozen::Step},
};

/// The records that all shards together gather before they are applied. Many records of one shard share its cached memory.
const PENDING_LIMIT: usize = 8 << 20;

/// They take at most one part in this many of the memory limit.
const PENDING_SHARE: usize = 64;

/// How often, and in which steps, the replay waits for a current topology before it returns the shards.
const ADMISSION_CHECKS: usize = 400;
const ADMISSION_PAUSE: Duration = Duration::from_millis(5);

/// A shard that is being rebuilt.
struct Rebuild {
    shard: Shard,
    pending: Vec<u8>,
    /// The first error. The copy is of no use then.
    result: io::Result<()>,
}

/// Replays the journal into the `lent` shards, and returns them to the store.
pub(super) fn run(node: &Node, lent: Vec<Shard>, boot: u64) -> io::Result<()> {
    let (journal, topology, began) = (&node.store.journal, node.topology.load_full(), node.clock.boot());
    let recovery = Recovery::scan(journal.directory(), node.store.shards())?;
    if recovery.is_damaged() {
        keep_damaged_files(node);
    }
    journal.resume(&recovery);
    // Clients probably do not wait for a shard that has another primary.
    let is_served =
        |shard: &Shard| topology.shard(shard.core.id).primary.is_some_and(|primary| primary.node != node.id);
    let (served, orphaned): (Vec<_>, Vec<_>) = lent.into_iter().partition(is_served);
    for (left, shards) in
        [(served.len(), orphaned), (0, served)].into_iter().filter(|pass| !pass.1.is_empty())
    {
        let mut shards = rebuild(node, &recovery, shards, boot)?;
        // The new stamps must replace those of a clean stop before any write. A failed journal accepts no write.
        let _ = journal.sync(journal.generation());
        for _ in (0..ADMISSION_CHECKS).take_while(|_| !node.topology.load().is_alive(node.member())) {
            blocking::sleep(ADMISSION_PAUSE);
        }
        shards.iter_mut().for_each(|shard| keep_if_lost(node, shard));
        shards.into_iter().for_each(|shard| node.store.take_back(shard));
        node.measure_memory();
        node.snapshots.loads.set_replaying(left);
    }
    tracing::info!(millis = (node.clock.boot() - began) / 1_000_000, "the append-only log is loaded");
    Ok(())
}

fn rebuild(node: &Node, recovery: &Recovery, shards: Vec<Shard>, boot: u64) -> io::Result<Vec<Shard>> {
    let limit = node.memory.allowance().expected_limit(node.config.load().maxmemory);
    let pending = if limit == 0 { PENDING_LIMIT } else { PENDING_LIMIT.min(limit as usize / PENDING_SHARE) };
    let batch = pending / shards.len();
    let mut rebuilds: Vec<Option<Rebuild>> = (0..node.store.shards()).map(|_| None).collect();
    for mut shard in shards {
        let id = shard.core.id;
        let result = recovery.copy(id).map_or(Ok(()), |copy| load_base(node, recovery, &mut shard, copy));
        rebuilds[usize::from(id.0)] = Some(Rebuild { shard, pending: Vec::with_capacity(batch), result });
    }
    recovery.replay(|entry| {
        let Some(rebuild) = &mut rebuilds[usize::from(entry.shard.0)] else { return };
        rebuild.shard.core.epoch = entry.position.0;
        if rebuild.pending.len() + entry.body.len() <= batch {
            rebuild.pending.extend_from_slice(entry.body);
        } else {
            rebuild.apply(node, entry.body);
        }
    })?;
    rebuilds.iter_mut().flatten().for_each(|rebuild| rebuild.apply(node, &[]));
    if rebuilds.iter().flatten().any(|rebuild| rebuild.result.is_err()) {
        keep_damaged_files(node);
    }
    Ok(rebuilds.into_iter().flatten().map(|rebuild| rebuild.finish(node, recovery, boot)).collect())
}

fn load_base(node: &Node, recovery: &Recovery, shard: &mut Shard, copy: &SavedCopy) -> io::Result<()> {
    base::apply(node, shard, &copy.prelude)?;
    if copy.has_base {
        base::load(node, shard, recovery.open_base(shard.core.id)?)?;
        node.store.journal.note_loaded(shard.core.id, Some(shard.core.used as u64));
    }
    // The log in memory is refilled, so that shorter copies can catch up from it. Settling gives it its budget.
    shard.core.epoch = copy.start.0;
    shard.core.log.restart(copy.start.1);
    shard.core.log.keep(1);
    node.store.settle(shard);
    Ok(())
}

impl Rebuild {
    /// Applies the pending records, and then `more`.
    fn apply(&mut self, node: &Node, more: &[u8]) {
        for records in [&self.pending, more] {
            if self.result.is_ok() {
                self.result = base::apply(node, &mut self.shard, records);
                self.shard.core.log.append_records(records);
            }
        }
        self.pending.clear();
        node.store.settle(&mut self.shard);
    }

    fn finish(self, node: &Node, recovery: &Recovery, boot: u64) -> Shard {
        let (id, mut shard) = (self.shard.core.id, self.shard);
        shard.core.set_origin(recovery.origin(id, boot));
        if let Err(error) = self.result {
            tracing::error!(shard = %id, %error, "a shard cannot be loaded from the append-only log");
            node.store.journal.note_loaded(id, None);
            node.store.drop_copy(&mut shard);
            shard.core.epoch = Epoch(0);
            shard.core.set_origin(Origin::Damaged);
        } else if recovery.copy(id).is_some() {
            shard.core.role = Role::Replica;
        }
        shard.core.changes = 0;
        node.store.settle(&mut shard);
        shard
    }
}

/// Keeps the files for an operator, since the repair replaces them.
fn keep_damaged_files(node: &Node) {
    let kept = node.store.journal.directory().set_aside(&format!("damaged-{}", node.member().incarnation));
    match kept {
        Ok(path) => {
            tracing::error!(path = %path.display(), "the append-only log is damaged; a copy of its files was set aside")
        }
        Err(error) => {
            tracing::error!(%error, "the append-only log is damaged, and its files cannot be set aside")
        }
    }
}

/// Saves a copy that has writes which the cluster has reported as lost. A full sync is about to replace it.
fn keep_if_lost(node: &Node, shard: &mut Shard) {
    let (topology, id, epoch) = (node.topology.load_full(), shard.core.id, shard.core.epoch);
    let is_reported = || topology.events.after(0).any(|event| event.shards.contains(&id));
    let is_lost =
        epoch < topology.shard(id).epoch && !topology.shard(id).contains(epoch, shard.core.log.end());
    if shard.is_empty() || !is_lost || !is_reported() {
        return;
    }
    let path = node.store.journal.directory().aside(&format!("lost-{}/{id}.rdb", node.member().incarnation));
    let saved = Directory::create(&path).and_then(|file| {
        let (freeze, mut file) = (shard.freeze(), Writer::new(file));
        while base::encode(node, shard, &freeze, &mut file) == Step::More {
            file.flush()?;
        }
        host::sync_all(&file.finish()?)?;
        path.ancestors().skip(1).take(3).try_for_each(host::sync_directory)
    });
    match saved {
        Ok(()) => {
            tracing::warn!(file = %path.display(), "the cluster has gone on without this node's copy of a shard; it was set aside")
        }
        Err(error) => tracing::error!(shard = %id, %error, "a copy with lost writes cannot be set aside"),
    }
}
