//! Decides from the acknowledgements of replicas how well a write is replicated.

use ringfort_cluster::{Member, Offset, Topology};

use crate::{
    commands::wait::{WritePosition, is_lost},
    node::Node,
    store::{Core, Role},
};

/// Whether the in-sync replicas have a set of writes.
pub(super) enum InSyncStatus {
    /// All of them have acknowledged all writes.
    Acknowledged,
    /// An acknowledgement is missing.
    Lagging,
    /// This node is no longer the primary of a shard in the epoch of its write.
    Superseded,
}

/// Checks whether all in-sync replicas have acknowledged `writes`.
pub(super) fn in_sync_status(node: &Node, writes: &[WritePosition]) -> InSyncStatus {
    let mut status = InSyncStatus::Acknowledged;
    for (id, epoch, offset) in writes {
        let shard = node.store.lock(*id);
        let core = &shard.core;
        if core.epoch != *epoch || !receives_acks(core) {
            return InSyncStatus::Superseded;
        }
        if !core.in_sync.members().all(|member| has_acked(core, member, *offset)) {
            status = InSyncStatus::Lagging;
        }
    }
    status
}

/// The number of node failures that all of `writes` survive. `None` if one of them is lost.
pub(super) fn count_replicas(node: &Node, topology: &Topology, writes: &[WritePosition]) -> Option<u64> {
    if writes.iter().any(|write| is_lost(topology, *write)) {
        return None;
    }
    // Without a lease, another node may have been promoted that lacks the writes.
    if !node.lease.confirms(node.clock.boot()) {
        return Some(0);
    }
    let kept = replicas_kept(topology);
    let count = |write: &WritePosition| replicas_with(&node.store.lock(write.0).core, topology, *write, kept);
    Some(writes.iter().map(count).min().unwrap_or(0) as u64)
}

/// The number of replicas that have a write, among the `kept` ones that the shard will have when its moves are complete.
fn replicas_with(core: &Core, topology: &Topology, (id, epoch, offset): WritePosition, kept: usize) -> usize {
    let agreed = topology.shard(id);
    // The shard may have its new role before this event loop has the matching topology.
    if core.epoch != agreed.epoch || epoch > core.epoch || !receives_acks(core) {
        return 0;
    }
    // A move may drop a surplus replica at any time, unless it is in sync.
    let may_stay = |member: &Member| agreed.replicas.len() <= kept || agreed.is_in_sync(*member);
    let replicas = agreed.replicas.iter().filter_map(|node| topology.alive(node));
    let acked = replicas.filter(|member| may_stay(member) && has_acked(core, *member, offset)).count();
    // A move may keep any of the in-sync replicas. Replicas that join later have the write by then.
    let lagging = core.in_sync.members().filter(|member| !has_acked(core, *member, offset)).count();
    acked.min(kept.saturating_sub(lagging))
}

/// The number of replicas that placement keeps of each shard.
fn replicas_kept(topology: &Topology) -> usize {
    let wanted = usize::from(topology.settings.replicas);
    let nodes = topology.nodes.values().filter(|node| node.accepts_shards()).take(wanted + 1).count();
    // If no node accepts shards, nothing moves.
    nodes.checked_sub(1).unwrap_or(wanted)
}

fn receives_acks(core: &Core) -> bool {
    matches!(core.role, Role::Primary | Role::Sealed)
}

fn has_acked(core: &Core, member: Member, offset: Offset) -> bool {
    core.acked.iter().any(|acked| acked.0 == member && acked.1 >= offset)
}
