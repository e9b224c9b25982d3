//! Requests that wait for replicas: WAIT, and replies that are held until the in-sync replicas have a write.
//!
//! A connection remembers the log position of its last write in each shard. Whenever acknowledgements arrive, the primary of
//! a shard counts the replicas that have reached that position. WAIT returns the minimum over all shards. A write of an
//! older epoch counts only if the shard's history is known to contain it. Otherwise WAIT returns 0 at once.

use std::sync::Arc;

use ringfort_cluster::{Epoch, Offset, ShardId};
use ringfort_protocol::{Args, OwnedArgs};

use super::acks::{InSyncStatus, count_replicas, in_sync_status};
use crate::{
    commands::{
        self, CommandError, Gather, Reply,
        wait::{UNTIL_REPLICATED, WritePosition},
    },
    router::{
        Executed, LogPositions, OwnedRequest, PendingId, ReplyTo, Request, Router,
        routing::{Answer, Route, State, Step, Steps, WaitEnd},
        scatter::{Joined, combine},
    },
};

/// Requests of one event loop that may wait for replicas.
const UNREPLICATED_LIMIT: usize = 100_000;

/// Arguments of [`UNTIL_REPLICATED`] for each shard: its id, an epoch and an offset.
const ARGS_PER_SHARD: usize = 3;

/// The acknowledgements that a request waits for.
#[derive(Debug)]
pub(in crate::router) struct Goals {
    pub(in crate::router) until: Until,
    /// The log positions that replicas must acknowledge.
    pub(in crate::router) shards: LogPositions,
}

/// The replicas that must acknowledge.
#[derive(Debug)]
pub(in crate::router) enum Until {
    /// At least this many. The reply is the actual count.
    Count(u64),
    /// All in-sync replicas, since a failover may promote any of them. The reply is held here until then.
    InSync(Answer),
}

/// The arguments of WAIT.
#[derive(Clone, Copy, Debug)]
pub struct WaitFor {
    /// The number of replicas that must have the writes.
    pub replicas: u64,
    /// The timeout in milliseconds; 0 means none.
    pub timeout_ms: u64,
}

impl WaitFor {
    /// Parses the arguments of WAIT.
    pub fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let replicas = commands::parse::integer(args.at(1))?;
        let replicas = u64::try_from(replicas)
            .map_err(|_| CommandError::other("ERR value is out of range, must be positive"))?;
        let timeout_ms = commands::parse::timeout_millis(args.at(2))?;
        Ok(Self { replicas, timeout_ms })
    }

    /// Answers WAIT in a script or a transaction, where it must not block. The writes before it have not left the primary
    /// yet, so no replica is known to have them.
    pub fn answer_at_once(args: Args<'_>, out: &mut Reply) -> Result<(), CommandError> {
        Self::parse(args).map(|_| out.int(0))
    }
}

impl Router {
    /// Runs WAIT for a connection whose writes have reached `written`. `None` means that a write is lost or in doubt.
    pub fn wait(&mut self, reply_to: ReplyTo, wait_for: WaitFor, written: Option<&[WritePosition]>) {
        let Some(written) = written else {
            return self.complete(reply_to, count_reply(0), LogPositions::new());
        };
        if written.is_empty() || ringfort_cluster::host::mistake("wait_without_replicas") {
            let count =
                self.routes.topology().shards.iter().map(|shard| shard.in_sync.len().saturating_sub(1)).min();
            return self.complete(reply_to, count_reply(count.unwrap_or(0) as u64), LogPositions::new());
        }
        let args = encode_args(wait_for.replicas, written);
        let request = OwnedRequest::internal(&UNTIL_REPLICATED, args);
        let view = request.as_request();
        let (place, arrival) = (self.place(&view, &[]), self.new_arrival(&view));
        let request = Arc::new(request);
        let id = self.add(reply_to, Arc::clone(&request), &[], arrival);
        self.start_client_wait(id, wait_for.timeout_ms);
        self.notify_waiting(reply_to, false, None);
        self.dispatch(id, &request.as_request(), &[], place);
    }

    /// Runs [`UNTIL_REPLICATED`], the part of a WAIT for shards that this node serves.
    pub(in crate::router) fn await_replicas(
        &mut self,
        request: &Request<'_>,
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let Some((replicas, shards)) = decode_args(request.args, self.node.store.shards()) else {
            out.error(&CommandError::other("ERR a peer whole to wait for nothing that can be read"));
            return Executed::Done(LogPositions::new());
        };
        let Some(id) = id else { return Executed::Waits };
        if self.pending.unreplicated().len() >= UNREPLICATED_LIMIT {
            out.error(&CommandError::other("ERR too many clients wait for replicas"));
            return Executed::Done(LogPositions::new());
        }
        let goals = Goals { until: Until::Count(replicas), shards };
        self.set_state(id, State::Unreplicated(goals.into()));
        self.check_replicas(id);
        Executed::Waits
    }

    /// Whether a request waits for replicas.
    pub(in crate::router) fn waits_for_replicas(&self) -> bool {
        !self.pending.unreplicated().is_empty()
    }

    /// Checks all requests that wait for replicas, and completes those that have enough acknowledgements. A node that is
    /// about to stop completes every WAIT, since it will receive no more acknowledgements.
    pub(in crate::router) fn check_replica_waits(&mut self) {
        if self.waits_for_replicas() {
            let waiting: Vec<PendingId> = self.pending.unreplicated().iter().copied().collect();
            waiting.into_iter().for_each(|id| self.check_replicas(id));
        }
    }

    /// Like [`Router::check_replica_waits`], for one request.
    pub(in crate::router) fn check_replicas(&mut self, id: PendingId) {
        let Some(State::Unreplicated(goals)) = self.pending.get(id).map(|pending| pending.state()) else {
            return;
        };
        if !goals.shards.iter().all(|goal| self.is_here(goal.0)) {
            // The new primary has to count.
            return self.reroute_replica_wait(id);
        }
        let replicas = match &goals.until {
            Until::Count(replicas) => *replicas,
            Until::InSync(_) => return self.check_in_sync(id),
        };
        let count = count_replicas(&self.node, self.routes.topology(), &goals.shards);
        if count.is_none_or(|count| count >= replicas) || self.node.lease.is_retired() {
            self.finish(id, count_reply(count.unwrap_or(0)).into());
        }
    }

    /// Routes a request again, so that it is repeated at the current primary of its shards.
    fn reroute_replica_wait(&mut self, id: PendingId) {
        if let Some(pending) = self.pending.get_mut(id) {
            pending.may_have_run = true;
        }
        self.hold(id);
    }

    /// Releases a held reply if all in-sync replicas have its log positions.
    fn check_in_sync(&mut self, id: PendingId) {
        let Some(State::Unreplicated(goals)) = self.pending.get(id).map(|pending| pending.state()) else {
            return;
        };
        match in_sync_status(&self.node, &goals.shards) {
            InSyncStatus::Superseded => return self.reroute_replica_wait(id),
            InSyncStatus::Acknowledged if !self.node.lease.is_retired() => {}
            InSyncStatus::Acknowledged | InSyncStatus::Lagging => return,
        }
        if let State::Unreplicated(goals) = self.set_state(id, State::Dispatching)
            && let Until::InSync(answer) = goals.until
        {
            self.finish(id, answer);
        }
    }

    /// Ends a wait early. WAIT returns the current count.
    pub(in crate::router) fn end_replica_wait(&mut self, id: PendingId) {
        let Some(State::Unreplicated(goals)) = self.pending.get(id).map(|pending| pending.state()) else {
            return;
        };
        if let Until::InSync(_) = goals.until {
            // The requester has asked the other shards too, and no longer needs this reply.
            return self.finish(id, Answer::default());
        }
        let count = count_replicas(&self.node, self.routes.topology(), &goals.shards).unwrap_or(0);
        self.finish(id, count_reply(count).into());
    }
}

/// Parses the arguments of [`UNTIL_REPLICATED`]: the number of replicas, and the log positions.
fn decode_args(args: Args<'_>, shards: u16) -> Option<(u64, LogPositions)> {
    let number = |arg: &[u8]| std::str::from_utf8(arg).ok()?.parse::<u64>().ok();
    let numbers: Vec<u64> = args.iter().skip(1).map(number).collect::<Option<_>>()?;
    let (replicas, goals) = numbers.split_first()?;
    let (goals, rest) = goals.as_chunks::<ARGS_PER_SHARD>();
    let goal = |[shard, epoch, offset]: &[u64; ARGS_PER_SHARD]| {
        let shard = u16::try_from(*shard).ok().filter(|shard| *shard < shards)?;
        Some((ShardId(shard), Epoch(*epoch), Offset(*offset)))
    };
    let goals = goals.iter().map(goal).collect::<Option<_>>()?;
    rest.is_empty().then_some((*replicas, goals))
}

/// The shards that the arguments of [`UNTIL_REPLICATED`] name.
pub(in crate::router) fn shards(args: Args<'_>, shards: u16) -> Vec<ShardId> {
    let goals = decode_args(args, shards).map(|(_, goals)| goals).unwrap_or_default();
    goals.iter().map(|goal| goal.0).collect()
}

fn encode_args(replicas: u64, goals: &[WritePosition]) -> OwnedArgs {
    let mut words = vec![UNTIL_REPLICATED.name.to_owned(), replicas.to_string()];
    for (shard, epoch, offset) in goals {
        words.extend([shard.to_string(), epoch.to_string(), offset.to_string()]);
    }
    words.iter().collect()
}

/// The task of a WAIT whose shards are on several nodes. Sends one part to each node, and returns the lowest count.
pub(in crate::router) async fn until_replicated(steps: Steps, request: Arc<OwnedRequest>) -> Answer {
    let whole = Arc::clone(&request);
    let parts = steps
        .with(move |router, _| {
            let mut owners: Vec<(Route, LogPositions)> = Vec::new();
            let Some((replicas, goals)) = decode_args(whole.args.as_args(), router.node.store.shards())
            else {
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
                Step::from(whole.step(&UNTIL_REPLICATED, encode_args(replicas, &shards)))
            };
            owners.into_iter().map(part).collect()
        })
        .await;
    let numbers = steps.send_all(parts).await;
    let is_done = |steps: &Steps| {
        (steps.ending().is_some() || numbers.iter().all(|number| steps.has_reply(*number))).then_some(())
    };
    steps.until(is_done).await;
    // Parts that still wait reply with their current count.
    steps.end(&numbers, WaitEnd::TimedOut).await;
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
