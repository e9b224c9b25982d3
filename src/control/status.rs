//! The cluster as one node sees it, for people and programs: a value that becomes JSON.

use std::collections::BTreeSet;

use ringfort_cluster::{NodeState, Topology, council::Council, placement::place, planner::progress};
use serde::{Deserialize, Serialize};

use super::{
    degradation::{self, Degradation},
    restoring,
};
use crate::{log::escape, node::Node};

/// How the cluster is.
#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    /// Its name.
    pub cluster: String,
    /// The version of the topology.
    pub version: u64,
    /// The node that answers.
    pub asked: String,
    /// For how many milliseconds no majority of the council has answered that node, if that is so. The rest of this
    /// status is then that old.
    #[serde(default)]
    pub without_majority_ms: Option<u64>,
    /// The node that leads the council, if there is one.
    pub leader: Option<String>,
    /// Number of shards.
    pub shards: usize,
    /// Shards that nobody serves at the moment.
    pub shards_without_primary: usize,
    /// Shards with fewer copies in sync than wanted.
    pub shards_short_of_copies: usize,
    /// `async` or `sync`. A node of an earlier release does not report it.
    #[serde(default)]
    pub replication_mode: String,
    /// Shards that are not served until an operator accepts the loss of acknowledged writes.
    #[serde(default)]
    pub shards_awaiting_consent: usize,
    /// Shards that refuse writes because of `min-replicas-to-write`.
    #[serde(default)]
    pub shards_refusing_writes: usize,
    /// Moves of primaries and copies that are left until the wanted placement is reached.
    pub moves_left: usize,
    /// Whether nodes of the release before this one may be in the cluster, so that it does not use what they lack.
    #[serde(default)]
    pub mixed: bool,
    /// Faults that nodes observe, the most severe first.
    #[serde(default)]
    pub degraded: Vec<Degradation>,
    /// The nodes, by id.
    pub nodes: Vec<NodeStatus>,
}

/// How a node is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its name.
    pub id: String,
    /// Host and client port.
    pub address: String,
    /// The port for any client that speaks TLS; 0: there is none.
    #[serde(default)]
    pub tls_port: u16,
    /// `alive`, `dead`, `draining` or `leaving`.
    pub state: String,
    /// Its incarnation.
    pub incarnation: u64,
    /// Its failure domain; empty: its own.
    pub zone: String,
    /// Its capacity relative to others.
    pub weight: u32,
    /// Whether it votes in the council.
    pub votes: bool,
    /// Shards that it serves.
    pub primary_of: usize,
    /// Shards of which it is to hold a copy.
    pub replica_of: usize,
    /// Of these, how many are in sync.
    pub in_sync: usize,
    /// Shards that wait for the node, because it has them in a snapshot and no node has them in memory.
    #[serde(default)]
    pub awaited_for: usize,
    /// The longest lag of a copy there behind a primary on the node that answers, in bytes of the log.
    pub lag: u64,
}

impl NodeStatus {
    /// Host and port for a client, by whether it speaks TLS.
    pub fn address_for(&self, tls: bool) -> String {
        match self.address.rsplit_once(':') {
            Some((host, _)) if tls && self.tls_port > 0 => format!("{host}:{}", self.tls_port),
            _ => self.address.clone(),
        }
    }
}

impl Status {
    /// Host and client port of the node that answers.
    pub fn asked_address(&self) -> &str {
        self.nodes.iter().find(|node| node.id == self.asked).map_or(&self.asked, |node| &node.address)
    }
}

/// The cluster as this node sees it, as JSON.
pub fn json(node: &Node, council: &Council) -> String {
    escape::line(
        &serde_json::to_string(&of_topology(node, council, &node.topology.load())).expect("plain data"),
    )
}

/// The status of the cluster with this topology. Its nodes are in the order of those of the topology.
pub fn of_topology(node: &Node, council: &Council, topology: &Topology) -> Status {
    let configuration = council.configuration();
    let wanted = place(topology, &BTreeSet::new());
    let awaited = restoring::awaited(node, topology);
    let nodes = topology.nodes.values().map(|known| {
        let info = &known.info;
        let member = info.member();
        let count = |is: &dyn Fn(&ringfort_cluster::Shard) -> bool| {
            topology.shards.iter().filter(|shard| is(shard)).count()
        };
        let replica = |shard: &ringfort_cluster::Shard| shard.replicas.contains(&info.id);
        NodeStatus {
            id: info.id.to_string(),
            address: format!("{}:{}", info.address.host, info.address.client_port),
            tls_port: info.address.tls_port,
            state: state(known).into(),
            incarnation: info.incarnation.0,
            zone: info.zone.clone(),
            weight: info.weight,
            votes: configuration.has(&info.id),
            primary_of: count(&|shard| shard.primary == Some(member)),
            replica_of: count(&replica),
            in_sync: count(&|shard| replica(shard) && shard.is_in_sync(member)),
            awaited_for: awaited.get(&info.id).copied().unwrap_or(0),
            lag: lag(node, topology, member),
        }
    });
    let progress = progress(topology, &wanted);
    let lost = node.majority.lost_since();
    Status {
        cluster: topology.cluster.to_string(),
        version: topology.version.0,
        asked: node.id.to_string(),
        without_majority_ms: lost.map(|since| node.clock.boot().saturating_sub(since) / 1_000_000),
        // Without a majority there is no leader, whatever this node heard last.
        leader: council.leader().filter(|_| lost.is_none()).map(|leader| leader.to_string()),
        shards: topology.shards.len(),
        shards_without_primary: without_primary(topology),
        shards_short_of_copies: short_of_copies(topology),
        replication_mode: topology.settings.durability.mode.name().into(),
        shards_awaiting_consent: topology.awaiting_consent(),
        shards_refusing_writes: topology.refusing_writes(),
        moves_left: progress.moves_left + progress.switches_left + progress.drops_left,
        mixed: topology.is_upgrading(),
        degraded: degradation::of_cluster(node, topology),
        nodes: nodes.collect(),
    }
}

/// How a node is, in one word.
pub fn state(node: &ringfort_cluster::topology::Node) -> &'static str {
    match node.state {
        NodeState::Dead => "dead",
        NodeState::Alive if node.leaving => "leaving",
        NodeState::Alive if node.draining => "draining",
        NodeState::Alive => "alive",
    }
}

/// Number of shards that nobody serves at the moment.
pub fn without_primary(topology: &Topology) -> usize {
    topology.shards.iter().filter(|shard| shard.primary.is_none()).count()
}

/// Number of shards with fewer copies in sync than wanted, and than there are nodes for.
pub fn short_of_copies(topology: &Topology) -> usize {
    let copies = 1 + usize::from(topology.settings.replicas);
    let usable = topology.nodes.values().filter(|node| node.info.weight > 0).count();
    topology.shards.iter().filter(|shard| shard.in_sync.len() < copies.min(usable)).count()
}

/// How far a member's copies are behind the primaries on this node. Skips shards on which a command runs, since this
/// runs on the control thread, too.
fn lag(node: &Node, topology: &Topology, member: ringfort_cluster::Member) -> u64 {
    let me = node.member();
    let follows =
        |(_, shard): &(_, &ringfort_cluster::Shard)| shard.primary == Some(me) && shard.is_in_sync(member);
    let behind = topology.shards().filter(follows).filter_map(|(id, _)| {
        let shard = node.store.try_lock(id)?;
        let acked = shard.core.acks.of(member);
        Some(acked.map_or(0, |acked| shard.core.log.end().0.saturating_sub(acked.0)))
    });
    behind.max().unwrap_or(0)
}
