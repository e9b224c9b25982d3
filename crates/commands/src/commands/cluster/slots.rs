//! The entries of CLUSTER SLOTS.
//!
//! Clients assume that an address has one role, and that all slots of a primary have the same replicas. The entries are
//! arranged so that these assumptions do no harm, whichever client reads them:
//!
//! - If a cluster port has both roles, its first and its last mention are as a primary. Otherwise commands for all primaries
//!   would skip it. So the list begins and ends with one slot of each primary, and these name no such port as a replica.
//! - The first entry of a primary names a replica in each zone that has any of its copies, for clients that keep only this
//!   entry's replicas. Such a port forwards the reads for which it has no copy.
//! - The entries of a primary name equally many replicas, or none, for clients that keep one round-robin index per primary.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use ringfort_cluster::NodeId;

use super::map::{Endpoint, Map, Range};
use crate::clients::PortKind;

/// Slots, and the ports that serve them.
pub(super) struct Entry {
    pub(super) slots: RangeInclusive<u16>,
    pub(super) primary: NodeId,
    pub(super) replicas: Vec<Endpoint>,
}

/// Entries that cover each slot once.
pub(super) fn entries(map: &Map<'_>) -> Vec<Entry> {
    let ranges = map.ranges();
    let mut of_primaries: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (index, range) in ranges.iter().enumerate() {
        of_primaries.entry(range.primary).or_default().push(index);
    }
    let has_two_roles =
        |node: NodeId| of_primaries.contains_key(&node) && map.replica(node).port == PortKind::Cluster;
    // A node in a zone is worth naming by its client port. Others are left out: a firewall may not allow that port.
    let with_one_role = |node: NodeId| match has_two_roles(node) {
        false => Some(map.replica(node)),
        true => Some(Endpoint { node, port: PortKind::Client })
            .filter(|port| map.zone(&node).is_some() && map.is_usable(*port)),
    };
    let is_ambiguous = ranges.iter().flat_map(Range::readable).any(has_two_roles);

    let entry = |range: &Range| Entry {
        slots: range.slots.clone(),
        primary: range.primary,
        replicas: range.readable().map(|node| map.replica(node)).collect(),
    };
    let mut middle: Vec<Entry> = ranges.iter().map(entry).collect();
    let (mut leading, mut trailing) = (Vec::new(), Vec::new());
    for (&primary, indices) in &of_primaries {
        let (first, last) = (indices[0], indices[indices.len() - 1]);
        let holders = in_all_zones(map, &ranges[first], indices.iter().map(|index| &ranges[*index]));
        let replicas: Vec<Endpoint> = holders.into_iter().filter_map(with_one_role).collect();
        if is_ambiguous || replicas != middle[first].replicas {
            let (start, end) = middle[first].slots.clone().into_inner();
            middle[first].slots = start + 1..=end;
            leading.push(Entry { slots: start..=start, primary, replicas });
        }
        if is_ambiguous && has_two_roles(primary) && !middle[last].slots.is_empty() {
            let (start, end) = middle[last].slots.clone().into_inner();
            middle[last].slots = start..=end - 1;
            let replicas = ranges[last].readable().filter_map(with_one_role).collect();
            trailing.push(Entry { slots: end..=end, primary, replicas });
        }
    }
    middle.retain(|entry| !entry.slots.is_empty());
    let mut entries: Vec<Entry> = leading.into_iter().chain(middle).chain(trailing).collect();
    even_out(&mut entries);
    entries
}

/// The replicas of `first`, and one replica of the `others` from each further zone.
fn in_all_zones<'r>(map: &Map<'_>, first: &Range, others: impl Iterator<Item = &'r Range>) -> Vec<NodeId> {
    let mut zones: BTreeSet<&str> = first.readable().filter_map(|node| map.zone(&node)).collect();
    let further =
        others.flat_map(Range::readable).filter(|node| map.zone(node).is_some_and(|zone| zones.insert(zone)));
    first.readable().chain(further).collect()
}

/// Repeats replicas until all entries of a primary that have any have equally many.
fn even_out(entries: &mut [Entry]) {
    let mut most: BTreeMap<NodeId, usize> = BTreeMap::new();
    for entry in &*entries {
        let count = most.entry(entry.primary).or_default();
        *count = entry.replicas.len().max(*count);
    }
    for entry in entries {
        entry.replicas = entry.replicas.iter().copied().cycle().take(most[&entry.primary]).collect();
    }
}
