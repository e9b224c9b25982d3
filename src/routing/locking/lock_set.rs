//! The locks of one attempt, as its coordinator sees them: requests, renewals and release.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use ringfort_cluster::{ShardId, codec};
use ringfort_protocol::Resp;

use super::{Abort, KeyName, owner::LOCK_NS};
use crate::{
    commands::{
        Command,
        error::is_error,
        transactions::{
            access::{Header, Read, Request, Response},
            request::Call,
            shard::{ACCESS, RELEASE, RENEW, STAGE, UNLOCK, ask},
            vote::Vote,
        },
    },
    routing::{
        Owned, Route, Router,
        clients::Ending,
        combine::is_null,
        pending::Answer,
        scan::NONSENSE,
        task::{Number, Step, Steps},
        together::Failed,
    },
    store::transactions::TransactionId,
};

/// Locks are renewed this often, in nanoseconds.
const RENEWAL_NS: u64 = LOCK_NS / 4;

/// The shards in which an attempt has asked for locks. The router shares it, to renew them.
#[derive(Debug)]
pub(super) struct Registration {
    id: TransactionId,
    shards: RefCell<BTreeSet<ShardId>>,
    renew_at: Cell<u64>,
}

/// One request to one shard, without its header.
#[derive(Debug, Default)]
pub(super) struct Body<'a> {
    pub(super) effects: Vec<u8>,
    pub(super) reads: Vec<Read<'a>>,
    /// A command, the version of RESP for its reply, and the seed of its random choices.
    pub(super) call: Option<(Call<'a>, Resp, u64)>,
}

/// The locks of one attempt.
pub(super) struct LockSet<'a> {
    steps: &'a Steps,
    request: &'a Owned,
    registration: Rc<Registration>,
    age: u64,
}

impl<'a> LockSet<'a> {
    /// Begins an attempt with a new id. `age` is when the first attempt began.
    pub(super) async fn new(steps: &'a Steps, request: &'a Owned, age: u64) -> Self {
        let register = |router: &mut Router, _| {
            let (id, renew_at) = (router.next_transaction(), Cell::new(router.now.boot + RENEWAL_NS));
            let registration = Rc::new(Registration { id, shards: RefCell::default(), renew_at });
            router.locking.registrations.push(Rc::downgrade(&registration));
            registration
        };
        Self { steps, request, registration: steps.with(register).await, age }
    }

    pub(super) fn id(&self) -> TransactionId {
        self.registration.id
    }

    /// Sends one request to each of these shards, and returns the responses in the order of the shards.
    pub(super) async fn exchange(
        &self,
        now: u64,
        bodies: &BTreeMap<ShardId, Body<'_>>,
    ) -> Result<Vec<Response>, Abort> {
        let may_wait = bodies.len() == 1 && self.registration.shards.borrow().is_empty();
        let steps = bodies.iter().map(|(shard, body)| self.access(*shard, body, now, may_wait)).collect();
        let numbers = self.steps.send_all(steps).await;
        let mut open: BTreeMap<Number, _> = numbers.into_iter().zip(bodies.iter().enumerate()).collect();
        let mut responses: Vec<Response> = bodies.keys().map(|_| Response::default()).collect();
        let mut ending = None;
        while !open.is_empty() {
            let (number, answer) = match self.steps.next(ending.is_none()).await {
                Ok(answered) => answered,
                Err(how) => {
                    // Requests that can be answered at once still count, however short the timeout is.
                    self.steps.end(&open.keys().copied().collect::<Vec<_>>(), how).await;
                    ending = Some(how);
                    continue;
                }
            };
            let Some((place, (shard, body))) = open.remove(&number) else { continue };
            match response(*shard, body, answer, ending) {
                Ok(response) => responses[place] = response,
                Err(abort) => {
                    for number in open.into_keys() {
                        self.steps.give_up(number).await;
                    }
                    return Err(abort);
                }
            }
        }
        Ok(responses)
    }

    fn access(&self, shard: ShardId, body: &Body<'_>, now: u64, may_wait: bool) -> Step {
        let header = Header {
            id: self.id(),
            age: self.age,
            now,
            random: body.call.map_or(0, |(_, _, random)| random),
            has_locks: !self.registration.shards.borrow_mut().insert(shard),
            may_wait,
            silent: self.request.silent,
            resp3: body.call.is_some_and(|(_, resp, _)| resp == Resp::V3),
        };
        let call = body.call.map(|(call, ..)| call);
        let request = Request { header, effects: &body.effects, reads: body.reads.clone(), call };
        self.request.step(&ACCESS, request.encode(shard)).into()
    }

    /// Sends a part of a staged value.
    pub(super) async fn stage(&self, shard: ShardId, records: &[u8]) -> Result<(), Abort> {
        let args = ask(&STAGE, shard, [&codec::encode(&self.id()), records].into_iter());
        let answer = self.steps.run(self.request.step(&STAGE, args)).await;
        // A primary on this node answers at once.
        self.steps.turn().await;
        match Vote::parse(&answer.reply) {
            Some(Vote::Yes) => Ok(()),
            _ => Err(abort_for(answer, None)),
        }
    }

    /// Releases the locks in all shards but those that `keeps` accepts, without waiting for their primaries.
    pub(super) async fn release_except(&self, keeps: impl Fn(ShardId) -> bool) {
        let released: Vec<ShardId> =
            self.registration.shards.borrow_mut().extract_if(.., |shard| !keeps(*shard)).collect();
        if !released.is_empty() {
            let id = self.id();
            self.steps.with(move |router, _| router.notify_shards(&RELEASE, id, released)).await;
        }
    }

    /// Leaves the shards to the commit protocol. A release must not follow it: all shards may have voted *yes*.
    pub(super) fn hand_over(&self) {
        self.registration.shards.take();
    }

    /// Releases the locks of an attempt that has written nothing. Returns whether all have lasted until now.
    pub(super) async fn unlock(&self) -> bool {
        let steps = about(self.request, &UNLOCK, self.id(), self.registration.shards.take());
        self.steps.run_all(steps).await.iter().all(|answer| Vote::parse(&answer.reply) == Some(Vote::Yes))
    }
}

/// Reads the answer of a shard.
fn response(
    shard: ShardId,
    body: &Body<'_>,
    answer: Answer,
    ending: Option<Ending>,
) -> Result<Response, Abort> {
    let keys = || body.reads.iter().map(|read| KeyName::new(read.db, read.name)).collect();
    match Vote::parse(&answer.reply) {
        Some(Vote::Busy) => Err(Abort::Conflict(shard, keys())),
        Some(Vote::Elsewhere) => Err(Abort::SlotRuleChanges(keys())),
        _ => Response::parse(&answer.reply, body.reads.len()).ok_or_else(|| abort_for(answer, ending)),
    }
}

/// The consequence of an answer that is not the expected one.
fn abort_for(answer: Answer, ending: Option<Ending>) -> Abort {
    // Nothing is prepared yet, so it is safe to start over whatever the shard has done.
    if Vote::parse(&answer.reply).is_some() || answer.reply.starts_with(b"-UNKNOWN ") {
        Abort::LockLost
    } else if is_error(&answer.reply) {
        Abort::Failed(Failed::Refused(answer))
    } else if is_null(&answer.reply) {
        Abort::Failed(ending.unwrap_or(Ending::TimedOut).into())
    } else {
        NONSENSE.into()
    }
}

/// One request about a transaction for each of these shards.
fn about(
    request: &Owned,
    command: &'static Command,
    id: TransactionId,
    shards: impl IntoIterator<Item = ShardId>,
) -> Vec<Step> {
    let id = codec::encode(&id);
    let step = |shard| request.step(command, ask(command, shard, std::iter::once(id.as_slice()))).into();
    shards.into_iter().map(step).collect()
}

impl Router {
    /// Renews the locks of the attempts that have held them for a while.
    pub(super) fn send_renewals(&mut self) {
        let now = self.now.boot;
        let mut due = Vec::new();
        self.locking.registrations.retain(|registration| {
            let Some(registration) = registration.upgrade() else { return false };
            if now >= registration.renew_at.get() {
                registration.renew_at.set(now + RENEWAL_NS);
                due.push((registration.id, registration.shards.borrow().iter().copied().collect()));
            }
            true
        });
        for (id, shards) in due {
            self.notify_shards(&RENEW, id, shards);
        }
    }

    /// Sends a request about a transaction to each of these shards, in a task of its own. A shard without a primary is left
    /// out, since its locks are gone.
    fn notify_shards(&mut self, command: &'static Command, id: TransactionId, mut shards: Vec<ShardId>) {
        shards.retain(|shard| self.route_of(*shard) != Route::Nobody);
        self.begin_alone(move |steps, request| async move {
            steps.run_all(about(&request, command, id, shards)).await;
            Answer::default()
        });
    }
}
