//! Requests that take long: scripts, and commands on values with many elements. A worker runs them, with their shards lent
//! to it.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use ringfort_cluster::ShardId;

use super::{
    Executed, LogPositions, Owned, PendingId, Place, Request, Router,
    atomic::{Guards, Moment},
    attempt::{Attempt, Begun, TOO_LATE, Why, begin},
    blocking::Ready,
    execute::{is_held, settle},
    pending::Answer,
    permit::Permit,
    scripts::{Habit, INLINE_NS},
    split::transaction,
    task::{Follows, Step, Steps},
    together::{together, with_locks},
    workers::Run as Running,
};
use crate::{
    commands::{
        Reply, Run,
        transactions::{
            request::{Call, Transaction},
            shard::{SERVED, ask},
        },
    },
    runtime::lock::lock,
    store::{Key, Role, Shard},
};

/// A worker cannot queue for a lock, so it may never get a busy key. After this many conflicts the request takes locks itself.
const CONFLICTS: usize = 3;

/// What a worker has done.
struct Done {
    reply: Vec<u8>,
    written: LogPositions,
    /// Keys that have changed, and that somebody waits for.
    ready: VecDeque<Ready>,
    logged: bool,
    /// For how many nanoseconds it has run.
    took: u64,
    has_grown: bool,
    why: Option<Why>,
}

impl Router {
    /// Has a worker run a script, or a transaction that has one.
    pub(super) fn run_on_worker(&mut self, id: Option<PendingId>) -> Executed {
        if let Some(id) = id {
            self.begin(id, Follows::Nothing, run);
        }
        Executed::Waits
    }

    /// The shards that a request needs, and some others.
    fn needed_with(&self, request: &Request<'_>, more: &[ShardId]) -> Vec<ShardId> {
        let keys = self.keys(request.command, request.args);
        let mut ids = self.needed(request, &keys).into_vec();
        ids.extend_from_slice(more);
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Takes shards out of the store for as long as this thread needs them; `None` if one is not served, or transactions
    /// hold keys that the request may need.
    fn lend(
        &self,
        request: &Request<'_>,
        ids: &[ShardId],
        keys: &[Key<'_>],
        permit: Option<&Permit>,
    ) -> Option<Vec<Shard>> {
        let call = Call { command: request.command, args: request.args, db: request.db };
        let needs_all = call.command.run.handler().is_none() || call.finds_keys();
        let mut guards: Guards<'_> = ids.iter().map(|id| self.node.store.lock(*id)).collect();
        let is_served = guards.iter().all(|shard| shard.core.role == Role::Primary);
        let is_permitted = permit.is_none_or(|permit| permit.allows(&self.node));
        if !is_served || !is_permitted || is_held(&self.node, &guards, keys, needs_all) {
            return None;
        }
        Some(guards.iter_mut().map(|guard| self.node.store.lend(guard)).collect())
    }

    /// Whether transactions hold locks in any of these shards.
    fn has_locks(&self, ids: &[ShardId]) -> bool {
        let mut shards = ids.iter().filter_map(|id| self.node.store.try_lock_keys(*id));
        shards.any(|shard| shard.core.transactions.as_ref().is_some_and(|table| !table.locks().is_empty()))
    }

    /// Runs a request on shards that nobody else has meanwhile.
    fn run_lent(
        &mut self,
        request: &Owned,
        ids: &[ShardId],
        (now, seed): (u64, u64),
        permit: Option<&Permit>,
    ) -> Option<Done> {
        let view = request.as_request();
        let keys = self.keys(view.command, view.args);
        let shards = self.lend(&view, ids, &keys, permit)?;
        let node = self.node.clone();
        let began = node.clock.boot();
        let transaction = transaction_of(&view);
        let lent: Vec<Mutex<Shard>> = shards.into_iter().map(Mutex::new).collect();
        let mut guards: Guards<'_> = lent.iter().map(lock).collect();
        let running = Running::new(&node);
        let mut begun = Begun::new();
        guards.iter_mut().for_each(|guard| begin(guard, &mut begun));
        if transaction.calls.iter().any(|call| matches!(call.command.run, Run::Script(_))) {
            self.parking.workers.begin(&running);
            let (begun, running) = (std::mem::take(&mut begun), Some(Arc::clone(&running)));
            self.attempt = Some(Attempt::start(&mut guards, begun, running, false));
        }
        let mut moment = Moment::new(now, seed);
        self.begin_run(&view);
        let (mut out, mut written) = (Reply::new(view.resp), LogPositions::new());
        self.run_all(&node, &mut guards, &view, &transaction, &keys, &mut moment, &mut out);
        let took = node.clock.boot().saturating_sub(began);
        let (mut has_grown, mut why) = (false, None);
        if let Some(attempt) = self.attempt.take() {
            has_grown = attempt.has_grown;
            why = self.end_attempt(*attempt, &mut guards, &mut begun);
            guards.iter_mut().for_each(|guard| guard.core.touched.get_mut().clear());
        }
        self.parking.workers.end(&running);
        if why.is_none() {
            self.finish_run(&mut out);
        }
        let mut logged = false;
        for (guard, (_, before)) in guards.iter_mut().zip(begun) {
            guard.core.log.end_group();
            logged |= settle(&node, guard, before, &mut written, &mut self.ready);
        }
        drop(guards);
        for shard in lent {
            node.store.take_back(shard.into_inner().unwrap_or_else(|lost| lost.into_inner()));
        }
        node.acked.notify_waiters();
        let ready = std::mem::take(&mut self.ready);
        Some(Done { reply: out.into_bytes(), written, ready, logged, took, has_grown, why })
    }

    /// Passes on what a worker has changed: to replicas, and to those who have waited for it.
    fn pass_on(&mut self, ready: VecDeque<Ready>, logged: bool) {
        self.logged |= logged;
        self.ran = true;
        self.ready.extend(ready);
        self.serve_ready();
    }

    fn note_time_of(&mut self, request: &Owned, took: u64, stays: bool) {
        if took < INLINE_NS {
            self.forget_habit(&transaction_of(&request.as_request()).calls, stays);
        }
    }
}

/// The commands of a request.
fn transaction_of<'a>(request: &Request<'a>) -> Transaction<'a> {
    let call = Call { command: request.command, args: request.args, db: request.db };
    let transaction = match request.command.run {
        Run::Atomic => Transaction::parse(request.args).ok(),
        _ => None,
    };
    transaction.unwrap_or_else(|| Transaction { conditions: Vec::new(), calls: vec![call] })
}

/// Runs a request on a worker.
async fn run(steps: Steps, request: Arc<Owned>) -> Answer {
    let moment = steps.with(|router, _| (router.now.wall, router.dice.roll())).await;
    let permit = steps.with(|router, id| router.pending.get(id)?.needed_permit().cloned()).await;
    let (mut more, mut conflicts) = (Vec::new(), 0);
    loop {
        let (asked, also) = (Arc::clone(&request), more.clone());
        let ids = steps.with(move |router, _| router.needed_with(&asked.as_request(), &also)).await;
        let (asked, lent, its_permit) = (Arc::clone(&request), ids.clone(), permit.clone());
        let work = move |worker: &mut Router| worker.run_lent(&asked, &lent, moment, its_permit.as_deref());
        let Some(done) = steps.on_worker(work).await else {
            if let Some(permit) = permit.clone()
                && !steps.with(move |router, _| permit.allows(&router.node)).await
            {
                // As a step, it waits for the renewal.
                return steps.run((*request).clone()).await;
            }
            let locked = ids.clone();
            conflicts += usize::from(steps.with(move |router, _| router.has_locks(&locked)).await);
            let finds_keys = || transaction_of(&request.as_request()).calls.iter().any(Call::finds_keys);
            if conflicts >= CONFLICTS && !finds_keys() {
                return match request.command.run {
                    Run::Atomic => transaction(steps, request).await,
                    _ => with_locks(steps, request).await,
                };
            }
            if let Some(answer) = until_served(&steps, &request, &ids).await {
                return answer;
            }
            continue;
        };
        let Done { reply, written, ready, logged, took, has_grown, why } = done;
        steps.with(move |router, _| router.pass_on(ready, logged)).await;
        let asked = Arc::clone(&request);
        match why {
            None => {
                let stays = more.is_empty() && !has_grown;
                steps.with(move |router, _| router.note_time_of(&asked, took, stays)).await;
                return Answer { reply, written, walked: None };
            }
            Some(Why::Needs(needed)) => more.extend(needed),
            Some(Why::Held | Why::Long) => steps.turn().await,
            Some(Why::Refused(error)) => return error.into(),
            Some(Why::TooLate) => return TOO_LATE.into(),
            Some(why @ (Why::Elsewhere | Why::Unknown)) => {
                if !matches!(why, Why::Unknown) {
                    let note = move |router: &mut Router, _| {
                        router.note_habit(&transaction_of(&asked.as_request()).calls, Habit::Wanders);
                    };
                    steps.with(note).await;
                }
                return match request.command.run {
                    Run::Atomic => transaction(steps, request).await,
                    _ => together(steps, request).await,
                };
            }
        }
    }
}

/// Waits until shards are served, as any other request would. If that is not here, the request is run where it is.
async fn until_served(steps: &Steps, request: &Arc<Owned>, ids: &[ShardId]) -> Option<Answer> {
    let served = |id: &ShardId| Step::from(request.step(&SERVED, ask(&SERVED, *id, std::iter::empty())));
    let answers = steps.run_all(ids.iter().map(served).collect()).await;
    if let Some(refused) = answers.into_iter().find(|answer| answer.reply != b"+OK\r\n") {
        return Some(refused);
    }
    steps.turn().await;
    let asked = Arc::clone(request);
    let place = steps
        .with(move |router, _| {
            let view = asked.as_request();
            router.place(&view, &router.keys(view.command, view.args))
        })
        .await;
    match place {
        Place::Here | Place::Wait => None,
        Place::Peer(_) | Place::Several => Some(steps.run((**request).clone()).await),
    }
}
