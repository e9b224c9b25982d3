//! Decides from the acknowledgements of replicas how well a write is replicated.

use ringfort_cluster::{Member, Topology};

use crate::{
    commands::wait::{WritePosition, is_lost, replicas_kept},
    node::Node,
};

/// Whether the in-sync replicas have a set of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InSyncStatus {
    /// All of them have acknowledged all writes.
    Acknowledged,
    /// They have, but they are too few.
    TooFew,
    /// An acknowledgement is missing.
    Lagging,
    /// This node is no longer the primary of a shard in the epoch of its write.
    Superseded,
}

/// Checks whether all in-sync replicas have acknowledged `writes`, and there are at least `replicas` of them.
pub(super) fn in_sync_status(node: &Node, writes: &[WritePosition], replicas: u8) -> InSyncStatus {
    let status = |(shard, epoch, offset): &WritePosition| match node.store.acks.of(*shard).progress(*epoch) {
        None => InSyncStatus::Superseded,
        Some(progress) if progress.replicated < *offset => InSyncStatus::Lagging,
        Some(progress) if progress.replicas < replicas => InSyncStatus::TooFew,
        Some(_) => InSyncStatus::Acknowledged,
    };
    writes.iter().map(status).max().unwrap_or(InSyncStatus::Acknowledged)
}

/// Gives a log position the current epoch of its shard. Returns it unchanged if the shard's history does not contain it.
pub(super) fn in_current_epoch(
    topology: &Topology,
    position @ (id, epoch, offset): WritePosition,
) -> WritePosition {
    let shard = topology.shard(id);
    if shard.contains(epoch, offset) { (id, shard.epoch, offset) } else { position }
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
    Some(writes.iter().map(|write| replicas_with(node, topology, *write, kept)).min().unwrap_or(0) as u64)
}

/// The number of replicas that have a write, among the `kept` ones that the shard will have when its moves are complete.
fn replicas_with(node: &Node, topology: &Topology, (id, epoch, offset): WritePosition, kept: usize) -> usize {
    let (agreed, acks) = (topology.shard(id), node.store.acks.of(id));
    let has_acked = |member: Member| acks.of(member) >= Some(offset);
    // A move may drop a surplus replica at any time, unless it is in sync.
    let may_stay = |member: &Member| agreed.replicas.len() <= kept || agreed.is_in_sync(*member);
    // The shard may have its new role before this event loop has the matching topology.
    let leads = || epoch <= agreed.epoch && acks.progress(agreed.epoch).is_some();
    if !leads() {
        return 0;
    }
    let replicas = agreed.replicas.iter().filter_map(|node| topology.alive(node));
    let acked = replicas.filter(|member| may_stay(member) && has_acked(*member)).count();
    // A move may keep any of the in-sync replicas. Replicas that join later have the write by then.
    let lagging = acks.awaited().into_iter().filter(|member| !has_acked(*member)).count();
    // Another thread may have begun the next epoch meanwhile.
    if leads() { acked.min(kept.saturating_sub(lagging)) } else { 0 }
}
