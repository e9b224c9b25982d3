//! The leader's duties: new primaries for orphaned shards, and the steps that lead to the wanted placement.
//!
//! Only the council's leader conducts, and it decides nothing alone: all it does is ask candidates for their offsets
//! and propose. If a node has lost the leadership, its proposals are refused, or the new leader has settled the matter
//! already.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use ringfort_cluster::{
    Change, Epoch, Member, NodeId, NodeState, Offset, Shard, ShardChange, ShardId, Step, Topology, Version,
    council::Council,
    events::Kind,
    placement::{Placement, place},
    planner::{Limits, next_steps_within, progress},
    room::Room,
};

use super::{
    events,
    restoring::{Restoring, Source},
    survey::Survey,
    transport::{self, Ask, Calls},
};
use crate::{
    node::Node,
    replication::roles::{self, LogPosition},
};

/// How long a candidate may take to report its offsets.
const SEAL_LIMIT: Duration = Duration::from_millis(150);

/// Steps in one proposal: far below its limit in bytes.
pub const STEPS_AT_ONCE: usize = 512;

/// What holders have reported of their copies. `None`: nothing yet, since a command runs on the shard.
type Told = BTreeMap<(ShardId, NodeId), Option<LogPosition>>;

/// The version of the topology, the nodes that were given up, and when the memory of the nodes was surveyed.
type Basis = (Version, BTreeSet<NodeId>, u64);

/// The conductor of one node; it works while the node leads.
pub struct Conductor {
    node: Arc<Node>,
    council: Arc<Council>,
    calls: Calls,
    /// Since when each dead node is dead, as this leader saw it.
    dead_since: BTreeMap<NodeId, u64>,
    /// Since when each shard has no candidate.
    orphaned_since: BTreeMap<ShardId, u64>,
    /// What snapshots have of such shards.
    restoring: Restoring,
    /// What the last planning rested on, if it found nothing to propose.
    settled: Option<Basis>,
    /// The memory of the nodes.
    survey: Survey,
    /// Whether the last planning left copies to be made.
    copies_left: bool,
    /// Shards that are to be loaded from a snapshot as soon as they have a primary.
    loading: BTreeSet<ShardId>,
}

impl Conductor {
    /// A conductor that has not seen anything yet.
    pub fn new(node: Arc<Node>, council: Arc<Council>, calls: Calls) -> Self {
        let (dead_since, orphaned_since, restoring, settled, survey, copies_left, loading) =
            Default::default();
        Self {
            node,
            council,
            calls,
            dead_since,
            orphaned_since,
            restoring,
            settled,
            survey,
            copies_left,
            loading,
        }
    }

    /// Does what the leader has to do now, if this node leads. Returns whether that has changed the topology.
    pub async fn turn(&mut self) -> bool {
        if !self.council.is_leader() {
            self.dead_since.clear();
            self.orphaned_since.clear();
            self.restoring = Restoring::default();
            self.settled = None;
            self.survey.publish(&self.node, &self.council, BTreeMap::new(), 0);
            return false;
        }
        let topology = self.council.topology().load_full();
        if !topology.is_founded() {
            return false;
        }
        let now = self.node.clock.boot();
        let promotions = self.promotions(&topology, now).await;
        let anew = promotions.iter().filter(|change| matches!(change.step, Step::StartEmpty { .. }));
        let (loaded, empty): (Vec<ShardId>, Vec<ShardId>) =
            anew.map(|change| change.shard).partition(|shard| self.loading.contains(shard));
        if self.propose(promotions).await {
            self.note_beginnings(loaded.len(), empty.len());
            return true;
        }
        let gone = self.gone(&topology, now);
        if let Err(error) = self.council.reconcile(&gone).await {
            tracing::debug!(%error, "the council could not be brought in line with the topology");
        }
        let (spaces, surveyed) = self.survey.latest(now);
        let seen = (topology.version, gone, surveyed);
        let mut steps = Vec::new();
        if self.settled.as_ref() != Some(&seen) {
            // Nodes of an earlier release do not report their memory.
            let mut room = if topology.uses_capacity() { Room::new(&spaces) } else { Room::unbounded() };
            let wanted = place(&topology, &seen.1);
            steps = Self::placement(&topology, &wanted, &mut room);
            self.copies_left = topology.uses_capacity() && progress(&topology, &wanted).moves_left > 0;
            if !spaces.is_empty() || !self.copies_left {
                self.survey.publish(&self.node, &self.council, room.shortfalls(), now);
            }
            self.settled = steps.is_empty().then_some(seen);
        }
        if self.copies_left {
            self.survey.renew(&self.node, &self.calls, &topology, now);
        }
        self.propose(steps).await
    }

    /// Has the events tell of shards that no node had in memory any more.
    fn note_beginnings(&self, loaded: usize, empty: usize) {
        let note = |kind, text| events::note(&self.council, kind, None, text);
        if loaded > 0 {
            note(
                Kind::Snapshot,
                format!("no copy of {loaded} shards was left in memory; they are loaded from a snapshot"),
            );
        }
        if empty > 0 {
            note(Kind::DataLost, format!("no copy of {empty} shards was left; they have started empty"));
        }
    }

    async fn propose(&self, steps: Vec<ShardChange>) -> bool {
        let mut changed = false;
        for batch in steps.chunks(STEPS_AT_ONCE) {
            match self.council.propose(Change::Shards(batch.to_vec())).await {
                Ok(outcome) => changed |= outcome.refused.len() < batch.len(),
                Err(error) => tracing::debug!(%error, "steps were not taken; they will be looked at again"),
            }
        }
        changed
    }

    /// The dead nodes whose grace is over: they are not expected back.
    fn gone(&mut self, topology: &Topology, now: u64) -> BTreeSet<NodeId> {
        let dead = |id: &NodeId| topology.nodes.get(id).is_some_and(|node| node.state == NodeState::Dead);
        self.dead_since.retain(|id, _| dead(id));
        for id in topology.nodes.keys().filter(|id| dead(id)) {
            self.dead_since.entry(*id).or_insert(now);
        }
        let grace = u64::from(topology.settings.repair_after_ms) * 1_000_000;
        let over = |(id, since): (&NodeId, &u64)| (now > since + grace).then_some(*id);
        self.dead_since.iter().filter_map(over).collect()
    }

    /// The steps towards the wanted placement, and the handing over of nodes that are about to stop.
    fn placement(topology: &Topology, wanted: &[Placement], room: &mut Room<'_>) -> Vec<ShardChange> {
        let leaving = |id: &NodeId| topology.nodes.get(id).is_some_and(|node| node.leaving);
        let mut steps = next_steps_within(topology, wanted, &Limits::default(), room);
        // The wanted placement is for the time when a node that is leaving is back, so it is not followed now.
        steps.retain(|change| {
            let from = topology.shard(change.shard).primary;
            !from.is_some_and(|from| leaving(&from.node))
        });
        for (shard, agreed) in topology.shards() {
            let Some(primary) = agreed.primary.filter(|primary| leaving(&primary.node)) else { continue };
            let other = |member: &&Member| {
                **member != primary && topology.is_alive(**member) && !leaving(&member.node)
            };
            let successor = agreed.in_sync.iter().find(other).map(|member| member.node);
            if successor.is_some() && agreed.successor != successor {
                let step = Step::Place { replicas: agreed.replicas.clone(), successor };
                steps.push(ShardChange { shard, based_on: topology.version, step });
            }
        }
        steps
    }

    /// New primaries for shards that have none.
    async fn promotions(&mut self, topology: &Topology, now: u64) -> Vec<ShardChange> {
        let orphans: Vec<(ShardId, &Shard)> =
            topology.shards().filter(|(_, shard)| shard.primary.is_none()).collect();
        self.orphaned_since.retain(|id, _| orphans.iter().any(|(orphan, _)| orphan == id));
        if orphans.is_empty() {
            self.restoring = Restoring::default();
            return Vec::new();
        }
        let told = self.ask_holders(topology, &orphans).await;
        let wanted = place(topology, &BTreeSet::new());
        let mut steps = Vec::new();
        let mut lost = Vec::new();
        for (id, shard) in orphans {
            let holders: Vec<Member> =
                shard.replicas.iter().filter_map(|node| topology.alive(node)).collect();
            let has_told = |node: &NodeId| told.get(&(id, *node)).is_some_and(Option::is_some);
            let copy = |member: &Member| copy(&told, id, member);
            let best = |among: &mut dyn Iterator<Item = Member>| {
                among.filter_map(|member| Some((copy(&member)?, member))).max()
            };
            let sealed: Vec<Member> =
                shard.in_sync.iter().copied().filter(|member| reaches(&told, id, shard, member)).collect();
            // An in-sync copy whose node has not answered is asked again, since no other copy has all of its data.
            let silent = shard.in_sync.iter().any(|member| !has_told(&member.node));
            let is_busy = |member: &Member| told.get(&(id, member.node)) == Some(&None);
            let in_sync = best(&mut sealed.iter().copied());
            let step = if let Some(((_, at), to)) = in_sync {
                Some(Step::Promote { to, at, in_sync: sealed })
            } else if silent || holders.iter().any(is_busy) {
                None
            } else if let Some(((epoch, at), to)) = best(&mut holders.iter().copied()) {
                tracing::warn!(shard = %id, %to, %epoch, offset = %at,
                    "no copy in sync is left of a shard; the most advanced one takes over");
                Some(Step::Promote { to, at, in_sync: Vec::new() })
            } else {
                let all_known = shard.replicas.iter().all(has_told);
                let since = *self.orphaned_since.entry(id).or_insert(now);
                let patience = u64::from(topology.settings.orphan_timeout_ms) * 1_000_000;
                if all_known || now > since + patience {
                    lost.push((id, shard, since));
                }
                None
            };
            steps.extend(step.map(|step| ShardChange { shard: id, based_on: topology.version, step }));
        }
        if !lost.is_empty() {
            steps.extend(self.begin_anew(topology, &lost, &wanted, now).await);
        }
        steps
    }

    /// The steps by which shards begin anew of which there is no copy in memory: on a node that has them in a snapshot, or
    /// empty. With each shard comes since when it has no candidate.
    async fn begin_anew(
        &mut self,
        topology: &Topology,
        lost: &[(ShardId, &Shard, u64)],
        wanted: &[Placement],
        now: u64,
    ) -> Vec<ShardChange> {
        self.restoring.ask(&self.node, &self.calls, topology).await;
        let settings = self.node.config.load();
        self.restoring.expects_more = !settings.save.is_empty();
        let patience = u64::from(settings.snapshot_wait) * 1_000_000_000;
        let (mut begins, mut loads, mut empty) = (Vec::new(), BTreeMap::<_, Vec<_>>::new(), 0);
        for (id, shard, since) in lost {
            let on = match self.restoring.source(topology, *id, now <= since + patience) {
                Source::Node { on, snapshot } => {
                    loads.entry((on, snapshot)).or_default().push((*id, shard.epoch.next()));
                    Some(on)
                }
                Source::Away(_) => None,
                Source::Nothing => {
                    empty += 1;
                    heir(topology, shard, &wanted[usize::from(id.0)])
                }
            };
            begins.extend(on.map(|on| (*id, on)));
        }
        if empty > 0 {
            tracing::warn!(shards = empty, "no copy of these shards is left; they start empty");
        }
        self.restoring.say_what_lacks(topology, lost.iter().map(|lost| lost.0));
        self.loading = loads.values().flatten().map(|(shard, _)| *shard).collect();
        // A node must know what it is to load before it becomes the primary.
        let waiting = self.restoring.prepare(&self.node, &self.calls, topology, loads).await;
        begins.retain(|(id, _)| !waiting.contains(id));
        let step =
            |(shard, on)| ShardChange { shard, based_on: topology.version, step: Step::StartEmpty { on } };
        begins.into_iter().map(step).collect()
    }

    /// Asks living holders of copies to seal them, and how far they reach: first those in sync, then, for shards where
    /// none of these has a complete copy, the others. Nodes that are not needed are not asked, since one that has just
    /// come back may take long to answer.
    async fn ask_holders(&self, topology: &Topology, orphans: &[(ShardId, &Shard)]) -> Told {
        let mut told = Told::new();
        let is_in_sync = |shard: &Shard, member: Member| shard.is_in_sync(member);
        self.ask(topology, orphans, is_in_sync, &mut told).await;
        let mut left = orphans.to_vec();
        left.retain(|(id, shard)| !shard.in_sync.iter().any(|member| reaches(&told, *id, shard, member)));
        self.ask(topology, &left, |shard, member| !shard.is_in_sync(member), &mut told).await;
        told
    }

    /// Asks all living holders of copies that `whom` selects, at the same time.
    async fn ask(
        &self,
        topology: &Topology,
        orphans: &[(ShardId, &Shard)],
        whom: impl Fn(&Shard, Member) -> bool,
        told: &mut Told,
    ) {
        let mut asks: BTreeMap<NodeId, Vec<(ShardId, Epoch)>> = BTreeMap::new();
        for (id, shard) in orphans {
            let alive = shard.replicas.iter().filter_map(|node| topology.alive(node));
            for member in alive.filter(|member| whom(shard, *member)) {
                asks.entry(member.node).or_default().push((*id, shard.epoch));
            }
        }
        let answers = join_all(asks.into_iter().map(|(id, ask)| async move {
            let asked: Vec<ShardId> = ask.iter().map(|(shard, _)| *shard).collect();
            if id == self.node.id {
                return Some((id, asked, roles::seal(&self.node, &ask)));
            }
            let address = &topology.nodes.get(&id)?.info.address;
            match self.calls.ask(Some(id), address, &Ask::Seal(ask), SEAL_LIMIT).await {
                Ok(transport::Told::Sealed(copies)) => Some((id, asked, copies)),
                Ok(_) => None,
                Err(error) => {
                    tracing::debug!(node = %id, %error, "a candidate did not tell what it has");
                    self.calls.forget(address);
                    None
                }
            }
        }));
        for (node, asked, copies) in answers.await.into_iter().flatten() {
            told.extend(asked.into_iter().map(|shard| ((shard, node), None)));
            told.extend(copies.into_iter().map(|(shard, copy)| ((shard, node), Some(copy))));
        }
    }
}

/// The complete copy that a member has reported.
fn copy(told: &Told, id: ShardId, member: &Member) -> Option<(Epoch, Offset)> {
    told.get(&(id, member.node)).copied().flatten().flatten()
}

/// Whether a member has reported a copy that has all that was written before the shard's last epoch.
fn reaches(told: &Told, id: ShardId, shard: &Shard, member: &Member) -> bool {
    copy(told, id, member).is_some_and(|(_, offset)| offset >= shard.began_at())
}

/// The node on which a shard starts empty: where it is wanted, else any node that may hold data and is not about to stop.
fn heir(topology: &Topology, shard: &Shard, wanted: &Placement) -> Option<Member> {
    let stays = |id: &NodeId| topology.nodes.get(id).is_some_and(|node| !node.leaving);
    let preferred = wanted.primary.iter().chain(&shard.replicas).chain(&wanted.replicas);
    let mut others = topology.nodes.values().filter(|node| node.info.weight > 0).map(|node| &node.info.id);
    let alive = |id: &NodeId| topology.alive(id).filter(|_| stays(id));
    preferred.clone().find_map(alive).or_else(|| others.find_map(alive))
}
