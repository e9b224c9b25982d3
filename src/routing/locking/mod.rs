//! Transactions that read before they write: scripts, and commands such as `LMOVE` whose keys are in several shards.
//!
//! An attempt locks each key at its primary, runs the commands, and collects their effects. The
//! [commit protocol](super::coordinator) then applies these. Conflicts are decided by wait-die: an older transaction waits, and
//! a younger one restarts and keeps its age. `docs/architecture/transactions.md` has the rules.
//!
//! | module | job |
//! | --- | --- |
//! | [`lock_set`] | requests, renews and releases the locks of an attempt |
//! | [`executor`] | decides where each command runs, and collects the effects |
//! | [`keyspace`] | shows a transaction its own writes in `SCAN` and `KEYS` |
//! | [`large_values`] | sends large new values in parts before the commit |
//! | [`script`], [`engines`] | run scripts as coroutines |
//! | [`queue`] | limits how many transactions run scripts, and how many contend for one key |
//! | [`owner`] | the primary's side |

mod engines;
mod executor;
mod keyspace;
mod large_values;
mod lock_set;
mod owner;
mod queue;
mod script;

use std::{collections::BTreeMap, mem, rc::Weak, sync::Arc};

use ringfort_cluster::ShardId;

use self::{
    engines::Engines,
    executor::Executor,
    lock_set::{LockSet, Registration},
    queue::{Queue, Ticket},
};
use super::{
    LogPositions, Owned, Router,
    clients::Ending,
    coordinator::{GO_ON_CHANGING, LockedAttempt, Outcome, OwnedCall, Plan, TRIED_NS, carry_out},
    failures::Failures,
    task::{Step, Steps},
    together::Failed,
    trace::Recorder,
};
use crate::{
    commands::{
        CommandError, Flags, Run,
        error::is_error,
        pubsub::{Message, Source},
        transactions::{
            request::{Call, Condition},
            shard::PROBE,
        },
    },
    pubsub::Kind,
};

/// Refused transactions of one loop that wait for a key at its primary, which checks each of them whenever the key is released.
/// The others wait at their coordinator.
const CONTENDERS: usize = 2;

/// The state of one event loop as a coordinator.
#[derive(Default)]
pub(super) struct Locking {
    /// The attempts whose locks are renewed.
    registrations: Vec<Weak<Registration>>,
    engines: Engines,
    /// The transactions with scripts.
    scripts: Queue,
    /// For each contended key, the transactions that were refused it.
    contenders: BTreeMap<KeyName, Queue>,
}

/// A database and the name of a key in it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyName(u8, Box<[u8]>);

impl KeyName {
    fn new(db: u8, name: &[u8]) -> Self {
        Self(db, name.into())
    }

    fn db(&self) -> u8 {
        self.0
    }

    fn name(&self) -> &[u8] {
        &self.1
    }
}

/// Why an attempt has ended without a commit.
enum Abort {
    /// An older transaction holds one of these keys of this shard.
    Conflict(ShardId, Vec<KeyName>),
    /// A primary has dropped a lock or has failed.
    LockLost,
    /// One of these keys is about to get another slot.
    SlotRuleChanges(Vec<KeyName>),
    /// The transaction is not tried again.
    Failed(Failed),
}

impl From<CommandError> for Abort {
    fn from(error: CommandError) -> Self {
        Self::Failed(error.into())
    }
}

/// What an attempt publishes, counts and reports only after its commit.
#[derive(Default)]
struct Deferred {
    recorder: Recorder,
    failures: Failures,
    messages: Vec<Message>,
    /// Whether the transaction is refused where memory is full.
    needs_memory: bool,
}

impl Deferred {
    /// Exchanges the state with the router's, in which the commands of scripts leave theirs.
    fn swap_with(&mut self, router: &mut Router) {
        mem::swap(&mut self.recorder, &mut router.recorder);
        mem::swap(&mut self.failures, &mut router.failures);
        mem::swap(&mut self.messages, &mut router.published);
    }

    /// Queues the keyspace events of the last command behind the earlier messages.
    fn take_events(&mut self, executor: &mut Executor<'_>) {
        self.messages.extend(executor.observed().notifications.drain(..).map(|event| Message {
            kind: Kind::Channel,
            channel: event.channel,
            text: event.text.into(),
            source: Source::Key(event.key.into()),
        }));
    }
}

/// Whether these commands run with locks. A single read does not need any, and `SORT` with patterns would need too many.
pub(super) fn is_suited(calls: &[OwnedCall]) -> bool {
    match calls {
        [call] if !matches!(call.command.run, Run::Script(_)) => {
            call.command.may_write() && !call.as_call().finds_keys()
        }
        _ => true,
    }
}

/// Runs commands as one transaction if the conditions hold. Returns their replies and their trace.
pub(super) async fn run(
    steps: &Steps,
    request: &Owned,
    calls: &[OwnedCall],
    conditions: &[Condition],
    written: &mut LogPositions,
) -> Result<(Vec<Vec<u8>>, Recorder), Failed> {
    steps.outlive_client();
    let age = steps.with(|router, _| router.now.wall).await;
    let mut script_ticket = None;
    if calls.iter().any(|call| matches!(call.command.run, Run::Script(_))) {
        let enter = |router: &mut Router, task| {
            let ticket = router.locking.scripts.enter(task);
            router.admit_scripts();
            ticket
        };
        script_ticket.insert(steps.with(enter).await).wait(steps).await;
    }
    let mut transaction =
        Transaction { steps, request, calls, conditions, age, contended: None, deadline: None };
    let result = transaction.run(written).await;
    // If the key cannot be had at all, the other contenders should not find that out one after the other.
    transaction.leave_queue(if result.is_ok() { CONTENDERS } else { usize::MAX }).await;
    if script_ticket.take().is_some() {
        steps.with(|router, _| router.admit_scripts()).await;
    }
    result
}

/// Keys that a transaction was refused. Its next attempt waits for them before it takes any other lock.
struct Contended {
    shard: ShardId,
    keys: Vec<KeyName>,
    /// The key in whose queue it is, and its place there.
    ticket: (KeyName, Ticket),
}

/// What all attempts of a transaction share.
struct Transaction<'a> {
    steps: &'a Steps,
    request: &'a Owned,
    calls: &'a [OwnedCall],
    conditions: &'a [Condition],
    /// When the first attempt began, in Unix milliseconds.
    age: u64,
    contended: Option<Contended>,
    /// When it stops retrying, by the boot clock. The time in a queue does not count.
    deadline: Option<u64>,
}

impl Transaction<'_> {
    async fn run(&mut self, written: &mut LogPositions) -> Result<(Vec<Vec<u8>>, Recorder), Failed> {
        loop {
            let locks = LockSet::new(self.steps, self.request, self.age).await;
            let abort = match self.attempt(&locks, written).await {
                Ok(done) => return Ok(done),
                Err(abort) => abort,
            };
            locks.release_except(|_| false).await;
            self.prepare_retry(abort).await?;
            let check = |router: &mut Router, task| {
                let permit = router.pending.get(task).and_then(|pending| pending.permit.as_ref());
                (router.now.boot, permit.is_some_and(|permit| permit.is_revoked()))
            };
            let (now, is_fenced) = self.steps.with(check).await;
            if is_fenced || now >= *self.deadline.get_or_insert(now + TRIED_NS) {
                return Err(GO_ON_CHANGING.into());
            }
            if let Some(ending) = self.steps.ending().filter(|ending| *ending != Ending::TimedOut) {
                return Err(ending.into());
            }
        }
    }

    async fn attempt(
        &self,
        locks: &LockSet<'_>,
        written: &mut LogPositions,
    ) -> Result<(Vec<Vec<u8>>, Recorder), Abort> {
        let mut executor = Executor::new(self.steps, self.request, locks).await;
        if let Some(Contended { keys, .. }) = &self.contended {
            executor.lock(keys.iter().map(|key| (key.db(), key.name()))).await?;
        }
        let mut deferred = Deferred { recorder: Recorder::new(self.request.trace), ..Deferred::default() };
        let replies = self.execute(&mut executor, &mut deferred).await?;
        let is_script = matches!(self.request.command.run, Run::Script(_));
        let has_strayed = is_script.then(|| executor.has_strayed(&self.calls[0].as_call()));
        // A blocked command passed the memory check on arrival.
        let ignores_memory = self.request.waited || !deferred.needs_memory;
        self.commit(locks, &mut executor, ignores_memory, written).await?;
        let (hits, misses) = executor.observed().lookups;
        let publish = move |router: &mut Router, task| {
            if let Some((has_strayed, pending)) = has_strayed.zip(router.pending.get(task)) {
                let request = Arc::clone(&pending.request);
                let script = Call { command: request.command, args: request.args.as_args(), db: request.db };
                router.note_conduct(&script, has_strayed);
            }
            router.node.stats.hits.add(hits);
            router.node.stats.misses.add(misses);
            router.publish_messages(deferred.messages);
            router.count_failures(deferred.failures);
            deferred.recorder
        };
        Ok((replies, self.steps.with(publish).await))
    }

    /// Locks the declared keys and runs the commands.
    async fn execute(
        &self,
        executor: &mut Executor<'_>,
        deferred: &mut Deferred,
    ) -> Result<Vec<Vec<u8>>, Abort> {
        let is_multi = matches!(self.request.command.run, Run::Atomic);
        // A single command locks its keys with the request that reads them.
        if is_multi || matches!(self.request.command.run, Run::Script(_)) {
            let watched = self.conditions.iter().map(|condition| (condition.db, condition.name.as_slice()));
            executor.lock(self.calls.iter().flat_map(|call| call.as_call().touched()).chain(watched)).await?;
        }
        let mut replies = Vec::with_capacity(self.calls.len());
        for call in self.calls {
            let reply = match call.command.run {
                Run::Script(_) => script::run(self.steps, self.request, executor, deferred, call).await?,
                _ => executor.call(&call.as_call(), self.request.resp).await?,
            };
            deferred.take_events(executor);
            deferred.needs_memory |= call.command.flags.has(Flags::DENYOOM);
            // The client's session counts an error that is the whole reply.
            if is_multi && is_error(&reply) {
                deferred.failures.add(None, &reply);
            }
            replies.push(reply);
        }
        Ok(replies)
    }

    /// Has every shard whose keys were used vote, and applies the effects if all say *yes*.
    async fn commit(
        &self,
        locks: &LockSet<'_>,
        executor: &mut Executor<'_>,
        ignores_memory: bool,
        written: &mut LogPositions,
    ) -> Result<(), Abort> {
        executor.stage_large_values().await?;
        let mut works = executor.take_works();
        for condition in self.conditions {
            let shard = executor.shard_of(&KeyName::new(condition.db, &condition.name));
            works.entry(shard).or_default().conditions.push(condition.clone());
        }
        locks.release_except(|shard| works.contains_key(&shard)).await;
        if works.values().all(|work| work.calls.is_empty() && work.conditions.is_empty()) {
            return locks.unlock().await.then_some(()).ok_or(Abort::LockLost);
        }
        if let Some(ending) = self.steps.ending().filter(|ending| *ending != Ending::TimedOut) {
            return Err(Abort::Failed(ending.into()));
        }
        let locked = Some(LockedAttempt { id: locks.id(), age: self.age, now: executor.now() });
        let plan = Plan { works, are_effects: true, ignores_memory, locked };
        let outcome = carry_out(self.steps, self.request, &plan, written).await;
        locks.hand_over();
        match outcome {
            Outcome::Applied(_) => Ok(()),
            Outcome::Changed => Err(Abort::Failed(Failed::Changed)),
            Outcome::Stale | Outcome::Elsewhere => Err(Abort::LockLost),
            Outcome::Refused(error) => Err(error.into()),
        }
    }

    /// Waits until another attempt has a chance. No lock is held meanwhile.
    async fn prepare_retry(&mut self, abort: Abort) -> Result<(), Failed> {
        match abort {
            Abort::Failed(failed) => return Err(failed),
            // Transactions that contend for several keys all end up in the queue of the lowest shard.
            Abort::Conflict(shard, keys) => {
                if self.contended.as_ref().is_none_or(|known| shard < known.shard) {
                    self.enter_queue(shard, keys).await;
                }
            }
            Abort::LockLost => self.steps.turn().await,
            Abort::SlotRuleChanges(keys) => {
                self.leave_queue(CONTENDERS).await;
                // An ordinary read waits until the slot of its key is settled.
                let read = |key: &KeyName| {
                    let args = [PROBE.name.as_bytes(), key.name()].into_iter().collect();
                    Step::from(Owned { db: key.db(), ..self.request.step(&PROBE, args) })
                };
                let answers = self.steps.run_all(keys.iter().map(read).collect()).await;
                if let Some(refused) = answers.into_iter().find(|answer| is_error(&answer.reply)) {
                    return Err(Failed::Refused(refused));
                }
                self.steps.turn().await;
            }
        }
        Ok(())
    }

    /// Waits for a place among the contenders for these keys.
    async fn enter_queue(&mut self, shard: ShardId, keys: Vec<KeyName>) {
        let Some(key) = keys.first().cloned() else { return };
        self.leave_queue(CONTENDERS).await;
        let enter = move |router: &mut Router, task| {
            let ticket = router.locking.contenders.entry(key.clone()).or_default().enter(task);
            router.admit_contenders(&key, CONTENDERS);
            (key, ticket)
        };
        let ticket = self.steps.with(enter).await;
        ticket.1.wait(self.steps).await;
        (self.contended, self.deadline) = (Some(Contended { shard, keys, ticket }), None);
    }

    /// Leaves the contenders for a key, and admits up to `limit` of them.
    async fn leave_queue(&mut self, limit: usize) {
        if let Some(key) = self.contended.take().map(|contended| contended.ticket.0) {
            self.steps.with(move |router, _| router.admit_contenders(&key, limit)).await;
        }
    }
}

impl Router {
    /// Renews locks, frees idle engines, and fills the places of tasks that were dropped. To be called some times a second.
    pub(super) fn tend_locks(&mut self) {
        self.send_renewals();
        self.locking.engines.free_idle(self.now.boot);
        self.admit_scripts();
        for key in self.locking.contenders.keys().cloned().collect::<Vec<_>>() {
            self.admit_contenders(&key, CONTENDERS);
        }
    }

    fn admit_scripts(&mut self) {
        self.locking.scripts.admit(Engines::limit()).into_iter().for_each(|task| self.wake(task));
    }

    fn admit_contenders(&mut self, key: &KeyName, limit: usize) {
        let Some(queue) = self.locking.contenders.get_mut(key) else { return };
        let admitted = queue.admit(limit);
        if queue.is_empty() {
            self.locking.contenders.remove(key);
        }
        admitted.into_iter().for_each(|task| self.wake(task));
    }
}
