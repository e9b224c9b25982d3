//! WAIT: until replicas have what a connection has written.
//!
//! A connection knows how far its writes reached in the log of each shard. Who serves a shard counts the replicas that have
//! acknowledged as much, each time acknowledgements come in; the answer is the least number over all shards. A write of an
//! older epoch counts only if the shard's history is known to contain it. Otherwise the answer is 0 at once.

use std::sync::Arc;

use ringfort_cluster::{Epoch, Member, Offset, ShardId, Topology};
use ringfort_protocol::{Args, OwnedArgs};

use super::{
    Asker, Executed, LogPositions, Owned, PendingId, Request, Route, Router, TraceLevel,
    clients::Ending,
    combine::combine,
    pending::{Answer, State},
    scatter::Joined,
    task::{Step, Steps},
};
use crate::{
    acl::UserId,
    clients::PortKind,
    commands::{
        self, CommandError, Gather, Reply,
        wait::{UNTIL_REPLICATED, WritePosition, is_lost},
    },
    store::Role,
};

/// Requests of one loop that may wait for replicas.
const UNREPLICATED_LIMIT: usize = 100_000;

/// Arguments for each shard: its number, an epoch and an offset.
const WORDS: usize = 3;

/// What a request waits for.
#[derive(Debug)]
pub(super) struct Goals {
    pub(super) until: Until,
    /// How far each shard is to be acknowledged.
    pub(super) shards: LogPositions,
}

/// By whom that must be.
#[derive(Debug)]
pub(super) enum Until {
    /// So many replicas. Their number is the answer.
    Count(u64),
    /// All that could take the primary's place. Then this is the answer.
    InSync(Answer),
}

/// What WAIT is given.
#[derive(Clone, Copy, Debug)]
pub struct WaitFor {
    /// How many replicas are to have the writes.
    pub replicas: u64,
    /// For how many milliseconds to wait; 0: for as long as it takes.
    pub timeout_ms: u64,
}

impl WaitFor {
    /// Reads the arguments of WAIT.
    pub fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let replicas = commands::parse::integer(args.at(1))?;
        let replicas = u64::try_from(replicas)
            .map_err(|_| CommandError::other("ERR value is out of range, must be positive"))?;
        let timeout_ms = commands::parse::timeout_millis(args.at(2))?;
        Ok(Self { replicas, timeout_ms })
    }
}

impl Router {
    /// Waits until replicas have what was written so far. `None` means that a write is lost or in doubt.
    pub fn wait(&mut self, asker: Asker, what: WaitFor, written: Option<&[WritePosition]>) {
        let Some(written) = written else {
            return self.complete(asker, count_reply(0), LogPositions::new());
        };
        if written.is_empty() || ringfort_cluster::host::mistake("wait_without_replicas") {
            let count = self.topology.shards.iter().map(|shard| shard.in_sync.len().saturating_sub(1)).min();
            return self.complete(asker, count_reply(count.unwrap_or(0) as u64), LogPositions::new());
        }
        let args = asked(what.replicas, written);
        let (command, db, silent, replica, waits, waited) =
            (&UNTIL_REPLICATED, 0, false, false, false, false);
        let (resp, user, door, tls) = (Default::default(), UserId::NODE, PortKind::Client, false);
        let trace = TraceLevel::Off;
        let request =
            Owned { command, args, db, resp, user, silent, door, tls, replica, waits, waited, trace };
        let view = request.as_request();
        let (place, stay) = (self.place(&view, &[]), self.new_stay(&view));
        let request = Arc::new(request);
        let id = self.add(asker, Arc::clone(&request), &[], stay);
        self.let_client_wait(id, what.timeout_ms);
        self.tell_that_it_waits(asker, false, None);
        self.go(id, &request.as_request(), &[], place);
    }

    /// Counts the replicas for shards that this node serves, or waits for them.
    pub(super) fn await_replicas(
        &mut self,
        request: &Request<'_>,
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let Some((replicas, shards)) = parse(request.args, self.node.store.shards()) else {
            out.error(&CommandError::other("ERR a peer asks to wait for nothing that can be read"));
            return Executed::Done(LogPositions::new());
        };
        let Some(id) = id else { return Executed::Waits };
        if self.pending.unreplicated.len() >= UNREPLICATED_LIMIT {
            out.error(&CommandError::other("ERR too many clients wait for replicas"));
            return Executed::Done(LogPositions::new());
        }
        let goals = Goals { until: Until::Count(replicas), shards };
        self.set_state(id, State::Unreplicated(goals.into()));
        self.check_replicas(id);
        Executed::Waits
    }

    /// Whether somebody waits for replicas.
    pub fn waits_for_replicas(&self) -> bool {
        !self.pending.unreplicated.is_empty()
    }

    /// Looks at all who wait: answers those whose replicas have come up. A node that is about to stop answers all: nobody
    /// acknowledges anything to it any more.
    pub fn check_waits(&mut self) {
        if self.waits_for_replicas() {
            let waiting: Vec<PendingId> = self.pending.unreplicated.iter().copied().collect();
            waiting.into_iter().for_each(|id| self.check_replicas(id));
        }
    }

    pub(super) fn check_replicas(&mut self, id: PendingId) {
        let Some(State::Unreplicated(goals)) = self.pending.get(id).map(|pending| &pending.state) else {
            return;
        };
        if !goals.shards.iter().all(|goal| self.is_here(goal.0)) {
            // The next owner counts.
            return self.hold_again(id);
        }
        let replicas = match &goals.until {
            Until::Count(replicas) => *replicas,
            Until::InSync(_) => return self.check_in_sync(id),
        };
        let count = self.acknowledged(&goals.shards);
        if count.is_none_or(|count| count >= replicas) || self.node.lease.is_retired() {
            self.finish(id, count_reply(count.unwrap_or(0)).into());
        }
    }

    fn hold_again(&mut self, id: PendingId) {
        if let Some(pending) = self.pending.get_mut(id) {
            pending.may_have_run = true;
        }
        self.hold(id);
    }

    /// Answers what is to be said once all replicas in sync have a position of a log.
    fn check_in_sync(&mut self, id: PendingId) {
        let Some(State::Unreplicated(goals)) = self.pending.get(id).map(|pending| &pending.state) else {
            return;
        };
        let mut has_all = true;
        for (shard, epoch, offset) in &goals.shards {
            let shard = self.node.store.lock(*shard);
            let core = &shard.core;
            if core.epoch != *epoch || !matches!(core.role, Role::Primary | Role::Sealed) {
                drop(shard);
                // It is asked once more, whoever serves the shard.
                return self.hold_again(id);
            }
            let has_it = |member| core.acked.iter().any(|acked| acked.0 == member && acked.1 >= *offset);
            has_all &= core.in_sync.members().all(has_it);
        }
        if !has_all || self.node.lease.is_retired() {
            return;
        }
        if let State::Unreplicated(goals) = self.set_state(id, State::Moving)
            && let Until::InSync(answer) = goals.until
        {
            self.finish(id, answer);
        }
    }

    /// Answers how many replicas there are by now.
    pub(super) fn tell_replicas(&mut self, id: PendingId) {
        let Some(State::Unreplicated(goals)) = self.pending.get(id).map(|pending| &pending.state) else {
            return;
        };
        if let Until::InSync(_) = goals.until {
            // Whoever asked has asked the others, too, and needs no reply.
            return self.finish(id, Answer::default());
        }
        let count = self.acknowledged(&goals.shards).unwrap_or(0);
        self.finish(id, count_reply(count).into());
    }

    /// How many failures all of these writes survive; `None` if one of them is lost.
    fn acknowledged(&self, writes: &LogPositions) -> Option<u64> {
        if writes.iter().any(|write| is_lost(&self.topology, *write)) {
            return None;
        }
        // Without a lease, another node may have been promoted that lacks the writes.
        if !self.node.lease.confirms(self.node.clock.boot()) {
            return Some(0);
        }
        let kept = replicas_kept(&self.topology);
        Some(writes.iter().map(|write| self.replicas_with(*write, kept)).min().unwrap_or(0) as u64)
    }

    /// How many replicas have a write, of the `kept` ones that the shard has when its moves are complete.
    fn replicas_with(&self, (id, epoch, offset): WritePosition, kept: usize) -> usize {
        let agreed = self.topology.shard(id);
        let shard = self.node.store.lock(id);
        let core = &shard.core;
        // The shard may have its new role before this loop has the topology that says so.
        if core.epoch != agreed.epoch
            || epoch > core.epoch
            || !matches!(core.role, Role::Primary | Role::Sealed)
        {
            return 0;
        }
        let has_it = |member: &Member| core.acked.iter().any(|acked| acked.0 == *member && acked.1 >= offset);
        // A move drops a surplus replica at any time unless it is in sync.
        let may_stay = |member: &Member| agreed.replicas.len() <= kept || agreed.is_in_sync(*member);
        let holders = agreed.replicas.iter().filter_map(|node| self.topology.alive(node));
        let with = holders.filter(|member| may_stay(member) && has_it(member)).count();
        // A move may keep any of the in-sync replicas. Those that join later have the write by then.
        let without = core.in_sync.members().filter(|member| !has_it(member)).count();
        with.min(kept.saturating_sub(without))
    }
}

/// How many replicas placement keeps of each shard.
fn replicas_kept(topology: &Topology) -> usize {
    let wanted = usize::from(topology.settings.replicas);
    let nodes = topology.nodes.values().filter(|node| node.accepts_shards()).take(wanted + 1).count();
    // If no node accepts shards, nothing moves.
    nodes.checked_sub(1).unwrap_or(wanted)
}

/// Reads the arguments of a request to wait: for how many replicas, and of which positions.
fn parse(args: Args<'_>, shards: u16) -> Option<(u64, LogPositions)> {
    let number = |arg: &[u8]| std::str::from_utf8(arg).ok()?.parse::<u64>().ok();
    let numbers: Vec<u64> = args.iter().skip(1).map(number).collect::<Option<_>>()?;
    let (replicas, goals) = numbers.split_first()?;
    let (goals, rest) = goals.as_chunks::<WORDS>();
    let goal = |[shard, epoch, offset]: &[u64; WORDS]| {
        let shard = u16::try_from(*shard).ok().filter(|shard| *shard < shards)?;
        Some((ShardId(shard), Epoch(*epoch), Offset(*offset)))
    };
    let goals = goals.iter().map(goal).collect::<Option<_>>()?;
    rest.is_empty().then_some((*replicas, goals))
}

/// The shards that a request to wait for replicas names.
pub(super) fn shards(args: Args<'_>, shards: u16) -> Vec<ShardId> {
    let goals = parse(args, shards).map(|(_, goals)| goals).unwrap_or_default();
    goals.iter().map(|goal| goal.0).collect()
}

fn asked(replicas: u64, goals: &[WritePosition]) -> OwnedArgs {
    let mut words = vec![UNTIL_REPLICATED.name.to_owned(), replicas.to_string()];
    for (shard, epoch, offset) in goals {
        words.extend([shard.to_string(), epoch.to_string(), offset.to_string()]);
    }
    words.iter().collect()
}

/// Waits for replicas of shards that several nodes serve.
pub(super) async fn until_replicated(steps: Steps, request: Arc<Owned>) -> Answer {
    let asks = Arc::clone(&request);
    let parts = steps
        .with(move |router, _| {
            let mut owners: Vec<(Route, LogPositions)> = Vec::new();
            let Some((replicas, goals)) = parse(asks.args.as_args(), router.node.store.shards()) else {
                return Vec::new();
            };
            for goal in goals {
                let route = router.route_of(goal.0);
                match owners.iter_mut().find(|owner| owner.0 == route) {
                    Some(owner) => owner.1.push(goal),
                    None => owners.push((route, LogPositions::from_slice(&[goal]))),
                }
            }
            let part = |(_, shards): (Route, LogPositions)| {
                Step::from(asks.step(&UNTIL_REPLICATED, asked(replicas, &shards)))
            };
            owners.into_iter().map(part).collect()
        })
        .await;
    let numbers = steps.send_all(parts).await;
    let is_over = |steps: &Steps| {
        (steps.ending().is_some() || numbers.iter().all(|number| steps.has_reply(*number))).then_some(())
    };
    steps.until(is_over).await;
    // Each tells how many there are by then.
    steps.end(&numbers, Ending::TimedOut).await;
    let mut answers = Vec::with_capacity(numbers.len());
    for number in numbers {
        answers.push(steps.reply(number).await);
    }
    let mut out = Reply::new(request.resp);
    combine(Gather::Min, &Joined::from(answers).replies, &[], &mut out, 0);
    out.into_bytes().into()
}

fn count_reply(count: u64) -> Vec<u8> {
    format!(":{count}\r\n").into_bytes()
}
