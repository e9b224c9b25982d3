//! Generations tell a recovered cluster from the nodes that it has left behind.
//!
//! `cluster recover` keeps the cluster id and starts a new generation. Every Raft request carries the sender's generation,
//! and is accepted only within that generation. A node that learns of a later generation is *fenced*: it never serves or
//! votes again. A node keeps its generation in a file of its own, because it must know it before it has replayed its log.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{
    disk::Mirrored,
    durability::LossConsent,
    fatal::Fatal,
    ids::{NodeId, Version},
    topology::{Address, NodeState, Topology},
};

/// How many fenced nodes the topology remembers; those of the oldest recoveries are forgotten first.
const FENCED_LIMIT: usize = 2048;

/// The file in the data directory. Nodes of the first generation have none.
const FILE: &str = "generation";

/// The file has two copies of this many bytes.
const ROOM: u64 = 4096;

/// The life of a cluster between two recoveries. The default is the generation of a cluster that was never recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// How many recoveries have led to it.
    pub number: u64,
    /// The Raft id of the recovered node. Two nodes that were recovered separately reject each other, and neither is fenced.
    pub by: u64,
}

/// What the topology records of recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recoveries {
    /// The generation that the last one has started.
    pub generation: Generation,
    /// The nodes that were left behind, with their addresses. They stay listed when they are removed from the cluster.
    pub fenced: Vec<(NodeId, Address)>,
}

impl Topology {
    /// Whether a node was left behind by a recovery.
    pub fn is_fenced(&self, node: &NodeId) -> bool {
        self.recoveries.fenced.iter().any(|(fenced, _)| fenced == node)
    }

    /// Whether a node may belong to an earlier generation. That includes unknown nodes, which may have joined the old
    /// nodes after the recovery.
    pub fn distrusts(&self, node: &NodeId) -> bool {
        self.recoveries.generation.number > 0 && (!self.nodes.contains_key(node) || self.is_fenced(node))
    }

    /// Starts a generation in which all nodes except `survivor` are dead and fenced.
    pub(crate) fn recover(&mut self, survivor: &NodeId, generation: Generation, version: Version) {
        let others: Vec<_> = self.nodes.values().filter(|node| node.info.id != *survivor).cloned().collect();
        for node in others {
            if node.state == NodeState::Alive {
                self.end(node.info.member(), version);
            }
            if !self.is_fenced(&node.info.id) {
                self.recoveries.fenced.push((node.info.id, node.info.address));
            }
        }
        // The operator has seen what is lost.
        let asks_consent = self.asks_consent();
        for shard in self.shards.iter_mut().filter(|shard| asks_consent && shard.primary.is_none()) {
            (shard.loss_consent, shard.changed) = (LossConsent::Given, version);
        }
        let excess = self.recoveries.fenced.len().saturating_sub(FENCED_LIMIT);
        self.recoveries.fenced.drain(..excess);
        self.recoveries.generation = generation;
    }
}

/// The contents of the file.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Stored {
    own: Generation,
    fenced_by: Option<Generation>,
}

/// The generation of this node, and whether the node is fenced.
pub(crate) struct OwnGeneration {
    directory: PathBuf,
    state: watch::Sender<Stored>,
}

impl OwnGeneration {
    /// Reads the file in a data directory. Fails if the node is fenced.
    pub(crate) fn open(directory: &Path) -> Result<Self, Fatal> {
        let path = directory.join(FILE);
        let exists = path.try_exists().map_err(|error| Fatal::disk(&path, error))?;
        let stored = if exists { Mirrored::open(&path, ROOM, Stored::default)?.1 } else { Stored::default() };
        if stored.fenced_by.is_some() {
            return Err(Fatal::Fenced { path: directory.to_owned() });
        }
        Ok(Self { directory: directory.to_owned(), state: watch::Sender::new(stored) })
    }

    pub(crate) fn get(&self) -> Generation {
        self.state.borrow().own
    }

    /// The later generation that this node has learned of.
    pub(crate) fn fenced_by(&self) -> Option<Generation> {
        self.state.borrow().fenced_by
    }

    /// Waits until the node is fenced, and returns the error to report.
    pub(crate) async fn fenced(&self) -> Fatal {
        // The channel cannot close, since `self` has the sender.
        let _ = self.state.subscribe().wait_for(|stored| stored.fenced_by.is_some()).await;
        Fatal::Fenced { path: self.directory.clone() }
    }

    /// Moves this node to the next generation. It is durable when this returns.
    pub(crate) fn advance(&self, node: NodeId) -> Result<Generation, Fatal> {
        let own = Generation { number: self.get().number.saturating_add(1), by: node.raft_id() };
        store(&self.directory, own)?;
        self.state.send_modify(|stored| stored.own = own);
        Ok(own)
    }

    /// Takes note of another node's generation, and fences this node if that is a later one.
    pub(crate) fn observe(&self, theirs: Generation) {
        if theirs.number <= self.get().number || self.fenced_by().is_some() {
            return;
        }
        let stored = Stored { own: self.get(), fenced_by: Some(theirs) };
        self.state.send_replace(stored);
        if let Err(error) = write(&self.directory, stored) {
            tracing::error!(%error, "the data directory could not be marked as fenced");
        }
    }
}

/// Records the generation of the node that owns a data directory.
pub(crate) fn store(directory: &Path, own: Generation) -> Result<(), Fatal> {
    if own == Generation::default() && !directory.join(FILE).exists() {
        return Ok(());
    }
    write(directory, Stored { own, fenced_by: None })
}

fn write(directory: &Path, stored: Stored) -> Result<(), Fatal> {
    Mirrored::open(&directory.join(FILE), ROOM, || stored)?.0.replace(&stored)
}
