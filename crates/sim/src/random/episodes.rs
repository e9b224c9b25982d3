//! Draws the faults of each episode, and plays the episodes one after the other.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};

use super::{
    Run,
    faults::{Fault, Kind, MACHINES},
    liveness, one_of, operator,
    promises::Episode,
    setup::Severity,
};
use crate::{now, sleep};

/// How many milliseconds a fault lasts: less than a lease, about one, or longer than the timeouts of links.
const DURATIONS: &[u64] = &[10, 100, 180, 250, 400, 700, 1_500, 3_200];

/// Plays all episodes. The cluster has healed when this returns.
pub(super) async fn play(run: &Run) {
    let mut random = run.fork();
    for kind in &run.setup.openings {
        let plan = Plan::opening(run, *kind, &mut random);
        plan.play(false, &mut random).await;
    }
    if let Some(kind) = run.setup.crash_during {
        Plan::crash_during(run, kind, &mut random).play(true, &mut random).await;
    }
    let end = now() + run.setup.duration;
    while now() < end {
        let plan = Plan::draw(run, &mut random);
        let is_long = plan.severity != Severity::Gentle && random.f64() < run.setup.long_episodes;
        plan.play(is_long, &mut random).await;
    }
}

/// The faults of one episode.
struct Plan<'a> {
    run: &'a Run,
    members: Vec<usize>,
    severity: Severity,
    faults: Vec<Fault>,
}

impl<'a> Plan<'a> {
    /// One fault, in a cluster of several nodes.
    fn opening(run: &'a Run, kind: Kind, random: &mut Rng) -> Self {
        let mut members = run.members();
        random.shuffle(&mut members);
        // Memory takes a while to fill.
        let lasts = if kind == Kind::FillMemory { 2_000 } else { 500 };
        let fault =
            Fault { kind, victim: members[0], peer: members[1], after: 0, lasts, seed: random.u64(..) };
        let severity = if kind.is_hard() { Severity::Tolerable } else { Severity::Gentle };
        Self { run, members, severity, faults: vec![fault] }
    }

    /// One fault, and then the crash of another node.
    fn crash_during(run: &'a Run, kind: Kind, random: &mut Rng) -> Self {
        let mut plan = Self::opening(run, kind, random);
        let first = &plan.faults[0];
        let (victim, peer, after) = (first.peer, first.victim, random.u64(..1_500));
        plan.faults.push(Fault { kind: Kind::Kill, victim, peer, after, lasts: 500, seed: random.u64(..) });
        plan.severity = Severity::Unlimited;
        plan
    }

    fn draw(run: &'a Run, random: &mut Rng) -> Self {
        let mut plan = Self { run, members: run.members(), severity: run.setup.severity, faults: Vec::new() };
        if plan.severity == Severity::Tolerable && plan.replicas() == 0 {
            plan.severity = Severity::Unlimited;
        }
        let wanted = random.usize(1..=if plan.severity == Severity::Unlimited { 6 } else { 4 });
        let spread = one_of(random, &[20, 400, 1_500]);
        for _ in 0..3 * wanted {
            let victim = one_of(random, &plan.members);
            let peer = random.choice(plan.members.iter().filter(|peer| **peer != victim).collect::<Vec<_>>());
            plan.faults.push(Fault {
                kind: one_of(random, &run.setup.faults),
                victim,
                peer: peer.copied().unwrap_or(victim),
                after: random.u64(..spread),
                lasts: one_of(random, DURATIONS),
                seed: random.u64(..),
            });
            if plan.faults.len() > wanted || !plan.is_allowed() {
                plan.faults.pop();
            }
        }
        plan
    }

    /// Injects the faults, and waits until the cluster has healed. In a long episode, they last until liveness is checked.
    async fn play(&self, is_long: bool, random: &mut Rng) {
        let run = self.run;
        let episode = self.episode(run.stamp());
        run.record(format_args!("{episode:?}"));
        run.promises.borrow_mut().begin(episode);
        run.holds_faults.set(is_long);
        let check_liveness = async {
            if run.holds_faults.get() {
                sleep(self.faults.iter().map(|fault| fault.after).max().unwrap_or(0)).await;
                liveness::check_during(run, &self.members, &self.faults).await;
                run.holds_faults.set(false);
            }
        };
        join(join_all(self.faults.iter().map(|fault| fault.inject(run))), check_liveness).await;
        operator::heal(run).await;
        if run.members().len() > run.setup.size && random.bool() {
            operator::retire(run, one_of(random, &run.members())).await;
        }
        sleep(random.u64(100..600)).await;
    }

    fn count(&self, kind: Kind) -> usize {
        self.faults.iter().filter(|fault| fault.kind == kind).count()
    }

    /// The replicas of each shard, for which there are enough nodes that are not drained.
    fn replicas(&self) -> usize {
        self.run.setup.replicas.min(self.members.len().saturating_sub(1 + self.count(Kind::Drain)))
    }

    /// How many copies of a shard a fault can take away.
    fn failures_of(&self, fault: &Fault) -> usize {
        match fault.kind {
            Kind::StopAll | Kind::KillAll | Kind::Blackout => self.members.len(),
            // All replicas of the victim's shards may fall behind.
            Kind::Bandwidth => self.run.setup.replicas.max(1),
            kind => usize::from(kind == Kind::Stop || kind.is_hard()),
        }
    }

    fn failures(&self) -> usize {
        self.faults.iter().map(|fault| self.failures_of(fault)).sum()
    }

    fn is_allowed(&self) -> bool {
        let [stops, full_stops, joins, drains, wipes] =
            [Kind::Stop, Kind::StopAll, Kind::Join, Kind::Drain, Kind::Wipe].map(|kind| self.count(kind));
        // Fewer than three nodes have a single voter, and a wiped voter never returns.
        let keeps_quorum = wipes == 0 || (wipes == 1 && self.members.len() >= 3 + drains);
        let is_within_severity = match self.severity {
            Severity::Gentle if full_stops > 0 => stops + full_stops + joins + drains == 1,
            Severity::Gentle => {
                let has_heir = self.members.len() >= 2 + drains;
                stops == 0 || (stops == 1 && (has_heir || self.run.setup.saves && joins + drains == 0))
            }
            Severity::Tolerable => self.failures() <= self.replicas(),
            Severity::Unlimited => true,
        };
        keeps_quorum && is_within_severity && self.run.cluster.nodes().len() + joins <= MACHINES
    }

    fn episode(&self, began: Duration) -> Episode {
        let failing = self.faults.iter().filter(|fault| self.failures_of(fault) > 0);
        Episode {
            began,
            is_gentle: self.severity == Severity::Gentle,
            replicas: self.replicas(),
            failures: self.failures(),
            failed: failing.map(|fault| fault.victim).collect(),
        }
    }
}
