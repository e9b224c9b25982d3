//! `ringfort cluster recover`: a node goes on alone when the others are gone for good.
//!
//! Only a person can know that they are. The node checks what it can: it refuses to go on alone while most of the
//! council answer it, and while anything listens where another node was. If the other nodes come back nevertheless, they
//! are [fenced](ringfort_cluster::generation).

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use ringfort_cluster::{NodeInfo, Topology, loss::Cause};

use super::{Control, loss};
use crate::{env::names, runtime::ticks};

/// How long a council of one may take to give itself a lease.
const LEASE_LIMIT: Duration = Duration::from_secs(5);

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// How long another node may take to accept a connection, if it is there.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// Time between two attempts to contact the nodes that a recovery has left behind.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(1);

/// How often a fenced node repeats why it does not serve.
const EXPLAIN_AGAIN: Duration = Duration::from_secs(30);

impl Control {
    /// Stops serving once this node is fenced. The process keeps running, so that clients get an explanation and the node
    /// can fence its former peers.
    pub(super) async fn enforce_fence(self: Arc<Self>) {
        let why = self.council.fenced().await;
        self.node.lease.fence();
        self.node.majority.note(self.node.majority.lost_since().or(Some(self.node.clock.boot())));
        loop {
            tracing::error!("{why}");
            tokio::time::sleep(EXPLAIN_AGAIN).await;
        }
    }

    /// Contacts the nodes of earlier generations, which may have no reason to contact this one.
    pub(super) async fn announce_generation(self: Arc<Self>) {
        loop {
            ticks::tick(ANNOUNCE_AGAIN).await;
            self.council.announce_generation().await;
        }
    }

    /// Reports as JSON how much data a recovery on this node would lose.
    pub(super) async fn loss(&self) -> Result<String, String> {
        self.check_majority_lost()?;
        loss::json(&self.node).await
    }

    fn check_majority_lost(&self) -> Result<(), String> {
        match self.node.majority.lost_since() {
            Some(_) => Ok(()),
            None => Err("this node reaches a quorum of voters: there is nothing to recover from".into()),
        }
    }

    /// Makes this node the whole council. It keeps all that it has, and others can join it.
    pub(super) async fn recover(&self) -> Result<String, String> {
        if self.council.is_fenced() {
            return Err(self.council.fenced().await.to_string());
        }
        self.check_majority_lost()?;
        let topology = self.council.topology().load_full();
        // This node may have taken the address of a dead one.
        let own = &self.info.address;
        let is_elsewhere = |info: &&NodeInfo| {
            info.id != self.node.id
                && (&info.address.host, info.address.bus_port) != (&own.host, own.bus_port)
        };
        let others = topology.nodes.values().map(|node| &node.info).filter(is_elsewhere);
        let answers = join_all(others.map(async |info| lives(info).await.then(|| name(info)))).await;
        let living: Vec<String> = answers.into_iter().flatten().collect();
        if !living.is_empty() {
            return Err(format!(
                "still running: {}. Bring more voters back, or stop all nodes but this one first",
                living.join(", ")
            ));
        }
        let cut_off_ns =
            self.node.majority.lost_since().map_or(0, |since| self.node.clock.boot().saturating_sub(since));
        let time_ms = self.node.clock.wall_ms().saturating_sub(cut_off_ns / 1_000_000);
        self.council.recover().await.map_err(|error| error.to_string())?;
        self.report_kept_shards(&topology, time_ms);
        tracing::warn!(
            "this node continues alone: an operator has declared the other nodes permanently lost"
        );
        let has_lease = async {
            while self.node.majority.lost_since().is_some() {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        match tokio::time::timeout(LEASE_LIMIT, has_lease).await {
            Ok(()) => Ok("OK".into()),
            Err(_) => Err("this node is now the only voter, but has no lease yet: see its log".into()),
        }
    }

    /// Reports a loss in the shards that this node had in sync when it lost its quorum at `time_ms`. The controller sees an
    /// ordinary failover there. But in either mode, the others may have declared this node dead and gone on writing.
    fn report_kept_shards(&self, before: &Topology, time_ms: u64) {
        let me = self.node.member();
        let shards = before.shards().filter(|(_, shard)| shard.is_in_sync(me)).map(|(id, _)| id);
        self.node.losses.report(Cause::Recovery { time_ms }, shards);
    }
}

/// Whether anything accepts connections where a node was. A process that hangs does, too.
async fn lives(info: &NodeInfo) -> bool {
    let connected = names::connect(&info.address.host, info.address.bus_port);
    matches!(tokio::time::timeout(CONNECT_LIMIT, connected).await, Ok(Ok(_)))
}

fn name(info: &NodeInfo) -> String {
    format!("{}:{}", info.address.host, info.address.client_port)
}
