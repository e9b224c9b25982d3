//! What an operator asks of the cluster: `ringfort cluster …` and the command `RINGFORT`.

use std::{sync::Arc, time::Duration};

use ringfort_cluster::{Change, Node, NodeId, NodeState, Refused, Topology, codec, events::Kind};
use ringfort_protocol::Args;

use super::{
    Control, events,
    inspect::{Topic, figures::Figures},
    report, status,
};
use crate::{commands::CommandError, log::escape, runtime::tasks};

/// How long a node that is to be removed may take to leave the council: some elections and changes of it.
const COUNCIL_LIMIT: Duration = Duration::from_secs(10);

const NO_HEIR: &str = "no other node could take over this node's shards: add one with ringfort server --join, or \
    stop this node to shut down the cluster";

/// A request of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admin {
    /// How the cluster is: JSON.
    Status,
    /// What this node knows of itself and its machine: JSON.
    Report,
    /// The current figures of all nodes: JSON.
    Figures,
    /// What happened to the cluster after the event with this number: JSON.
    Events(u64),
    /// This text is to be one of the events.
    Note(String),
    /// Starts or ends the draining of a node, which hands over all its shards so that it can be removed.
    Drain {
        /// Its id, the beginning of it, or `host:port` of its client port.
        node: String,
        /// Whether it is to be drained from now on.
        draining: bool,
    },
    /// A node is to be forgotten.
    Remove {
        /// As for draining.
        node: String,
    },
    /// The placement is to be looked at again now.
    Rebalance,
    /// Which shards would move now, and why: JSON.
    Plan,
    /// How much data a recovery would lose: JSON.
    Loss,
    /// The other nodes are gone for good, and this one is to go on alone.
    Recover,
    /// The shards that wait in `sync` mode are to go on without some acknowledged writes.
    AcceptLoss,
    /// The losses of data up to the event with this number, or all of them, are no longer to be shown.
    AcknowledgeLoss(Option<u64>),
}

impl Admin {
    /// What `RINGFORT …` asks for.
    pub fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let text = |index: usize| {
            let text = args.get(index).map(|arg| String::from_utf8_lossy(arg).into_owned());
            text.ok_or_else(|| CommandError::Arity("ringfort".into()))
        };
        match text(1)?.to_ascii_lowercase().as_str() {
            "status" => Ok(Self::Status),
            "report" => Ok(Self::Report),
            "figures" => Ok(Self::Figures),
            "events" => match text(2).unwrap_or_else(|_| "0".into()).parse() {
                Ok(after) => Ok(Self::Events(after)),
                Err(_) => Err(CommandError::other("ERR RINGFORT EVENTS takes the number of an event")),
            },
            "note" => Ok(Self::Note(text(2)?)),
            "drain" => Ok(Self::Drain { node: text(2)?, draining: true }),
            "undrain" => Ok(Self::Drain { node: text(2)?, draining: false }),
            "remove" => Ok(Self::Remove { node: text(2)? }),
            "rebalance" => Ok(Self::Rebalance),
            "plan" => Ok(Self::Plan),
            "loss" => Ok(Self::Loss),
            "recover" => Ok(Self::Recover),
            "accept-loss" => Ok(Self::AcceptLoss),
            "acknowledge-loss" => match text(2).ok().map(|number| number.parse()).transpose() {
                Ok(number) => Ok(Self::AcknowledgeLoss(number)),
                Err(_) => {
                    Err(CommandError::other("ERR RINGFORT ACKNOWLEDGE-LOSS takes the number of an event"))
                }
            },
            _ => Err(CommandError::other(
                "ERR RINGFORT takes STATUS, REPORT, FIGURES, EVENTS [number], NOTE text, DRAIN node, UNDRAIN node, REMOVE node, REBALANCE, \
                 PLAN, HOTKEYS [count], BIGKEYS [count [cursor]], PREFIXES [count], LOSS, RECOVER, ACCEPT-LOSS or \
                 ACKNOWLEDGE-LOSS [number]",
            )),
        }
    }
}

impl Control {
    /// Carries out a request. Returns a text to show, or an error.
    pub(super) async fn administer(self: &Arc<Self>, what: Admin) -> Result<String, String> {
        match what {
            Admin::Status => Ok(status::json(&self.node, &self.council)),
            Admin::Report => {
                // It searches key names, which takes too long for the control thread.
                let this = Arc::clone(self);
                let report = tasks::blocking(move || report::json(&this.node, &this.beats, this.usage()));
                report.await.map_err(|error| error.to_string())
            }
            Admin::Figures => {
                let figures = Figures::from(self.inspect(Topic::Figures, None).await);
                Ok(escape::line(&serde_json::to_string(&figures).expect("plain data")))
            }
            Admin::Events(after) => Ok(events::json(&self.node, after)),
            Admin::Note(text) => {
                self.ask(Change::Note { kind: Kind::Note, node: None, text: events::cut(text) }).await
            }
            Admin::Drain { node, draining } => {
                for node in find(&self.node.topology.load_full(), &node, NodeState::Alive)? {
                    if draining && !self.council.topology().load().has_heir(&node) {
                        return Err(NO_HEIR.into());
                    }
                    self.ask(Change::Drain { node, draining }).await?;
                }
                Ok("OK".into())
            }
            Admin::Remove { node } => {
                for node in find(&self.node.topology.load_full(), &node, NodeState::Dead)? {
                    self.take_from_council(node).await?;
                    self.ask(Change::Remove(node)).await?;
                }
                Ok("OK".into())
            }
            Admin::Rebalance => {
                self.conduct.notify_one();
                Ok("OK".into())
            }
            Admin::Plan => Ok(self.dry_run().await),
            Admin::Loss => self.loss().await,
            Admin::Recover => self.recover().await,
            Admin::AcceptLoss => self.ask(Change::AcceptLoss).await,
            Admin::AcknowledgeLoss(number) => self.acknowledge_loss(number).await,
        }
    }

    async fn ask(&self, change: Change) -> Result<String, String> {
        self.council.propose(change).await.map(|_| "OK".into()).map_err(|error| error.to_string())
    }

    /// Waits until a living node neither votes in the council nor leads it: it stops when it learns that it was
    /// removed, and if it led, requests to it would stay without an answer.
    async fn take_from_council(&self, node: NodeId) -> Result<(), String> {
        let topology = self.council.topology().load_full();
        let Some(known) = topology.nodes.get(&node).filter(|known| known.state == NodeState::Alive) else {
            return Ok(());
        };
        if topology.shards.iter().any(|shard| shard.is_held_by(&node)) {
            return Err(Refused::HoldsShards.to_string());
        }
        if !known.draining {
            self.ask(Change::Drain { node, draining: true }).await?;
        }
        if topology.supports(codec::REMOVALS) {
            self.ask(Change::StartRemoval(node)).await?;
        }
        let mut status = self.council.status();
        let left = status.wait_for(|status| !status.configuration.has(&node) && status.leader != Some(node));
        if let Ok(has_left) = tokio::time::timeout(COUNCIL_LIMIT, left).await.map(|left| left.is_ok()) {
            return has_left
                .then_some(())
                .ok_or_else(|| "the node that received the request is stopping".into());
        }
        // The node stays in the cluster, so it must not lose its vote later. Without a quorum this fails, too.
        if self.council.topology().load().nodes.get(&node).is_some_and(|known| known.removing) {
            let _ = self.ask(Change::Drain { node, draining: true }).await;
        }
        Err("the node has not left the Raft group yet: check that a quorum of voters is up and that another node can \
             take its place, then try again"
            .into())
    }
}

/// The nodes that are meant by an id, the beginning of one, or an address: one node, or several dead ones at one address.
///
/// A new node may have taken the address of a dead one. The address then means the nodes in the `preferred` state.
fn find(topology: &Topology, text: &str, preferred: NodeState) -> Result<Vec<NodeId>, String> {
    let is_at =
        |node: &&Node| format!("{}:{}", node.info.address.host, node.info.address.client_port) == text;
    let begins = |node: &&Node| !text.is_empty() && node.info.id.to_string().starts_with(text);
    let mut found: Vec<&Node> = topology.nodes.values().filter(is_at).collect();
    let by_address = !found.is_empty();
    if !by_address {
        found.extend(topology.nodes.values().filter(begins));
    } else if found.iter().any(|node| node.state == preferred) {
        found.retain(|node| node.state == preferred);
    }
    let ids: Vec<NodeId> = found.iter().map(|node| node.info.id).collect();
    match ids.len() {
        0 => Err(format!("no node matches {text}; `ringfort cluster status` lists the nodes")),
        1 => Ok(ids),
        many if !by_address => Err(format!("{many} node ids begin with {text}; give more digits")),
        _ if found.iter().all(|node| node.state == NodeState::Dead) => Ok(ids),
        many => Err(format!(
            "{many} nodes at {text} count as alive: wait until the one that was replaced is declared dead, or give its id"
        )),
    }
}
