//! Carries transactions through whose keys are in several shards.
//!
//! All of these shards are asked to prepare it. Once all have said *yes*, it is committed, whatever happens then: each
//! applies its part when it is told so, or when it has asked the others. One *no* ends it, and it begins anew.
//! `docs/architecture/transactions.md` has the rules and why each holds.

use std::{collections::BTreeMap, sync::Arc};

use ringfort_cluster::{ShardId, codec};
use ringfort_protocol::{OwnedArgs, Resp};

use super::{
    LogPositions, Owned, Router,
    pending::Answer,
    task::{Step, Steps},
};
use crate::{
    commands::{
        Command, CommandError, Flags,
        transactions::{
            request::{Call, Condition, request},
            shard::{COMMIT, FORGET, KNOWN, PREPARE, PREPARE_LOCKED, RELEASE, SETTLE, Terms, ask},
            vote::Vote,
        },
        wait::in_doubt,
    },
    store::transactions::{Coordinator, TransactionId},
};

/// How long a transaction is tried, in nanoseconds.
pub(super) const TRIED_NS: u64 = 10_000_000_000;

const UNKNOWN: CommandError = CommandError::other(
    "UNKNOWN A node failed during the transaction, and the shard has no other one yet; all of the transaction will be \
     applied, or nothing",
);

pub(super) const GO_ON_CHANGING: CommandError = CommandError::other(
    "TRYAGAIN Others hold the keys of this transaction, and waiting for them took too long",
);

/// What a transaction does in one shard.
#[derive(Debug, Default)]
pub(super) struct Work {
    pub(super) conditions: Vec<Condition>,
    pub(super) calls: Vec<OwnedCall>,
}

/// A command, and the database that it is run in.
#[derive(Clone, Debug)]
pub(super) struct OwnedCall {
    pub(super) command: &'static Command,
    pub(super) args: OwnedArgs,
    pub(super) db: u8,
}

impl OwnedCall {
    pub(super) fn as_call(&self) -> Call<'_> {
        Call { command: self.command, args: self.args.as_args(), db: self.db }
    }
}

/// What a transaction does.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) works: BTreeMap<ShardId, Work>,
    /// The commands are effects of others, which have had their replies.
    pub(super) are_effects: bool,
    /// It is applied however short memory is.
    pub(super) ignores_memory: bool,
    /// The attempt that has locked the keys and computed the effects, if there is one.
    pub(super) locked: Option<LockedAttempt>,
}

/// An attempt that holds locks in all shards of its plan. It is prepared once: after a *no* its effects are outdated.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockedAttempt {
    pub(super) id: TransactionId,
    /// When the first attempt began, in Unix milliseconds.
    pub(super) age: u64,
    /// The time at which its commands have run, in Unix milliseconds.
    pub(super) now: u64,
}

/// What came of a transaction.
#[derive(Debug)]
pub(super) enum Outcome {
    /// It was applied. The replies to the commands of each shard, as an array; `None` where they are lost.
    Applied(BTreeMap<ShardId, Option<Vec<u8>>>),
    /// A watched key has changed; nothing was done.
    Changed,
    /// A value has changed since it was copied, or a lock was lost; nothing was done.
    Stale,
    /// The slot rule changes, so a key may be in another shard; nothing was done.
    Elsewhere,
    Refused(CommandError),
}

/// What came of an attempt to have all shards prepare a transaction.
enum Verdict {
    Yes,
    No,
    /// Another transaction holds keys of this shard.
    Busy(ShardId),
    Changed,
    Stale,
    Elsewhere,
    Refused(CommandError),
    /// A shard has no primary, and nobody knows whether it has prepared the transaction.
    Unknown,
}

/// Carries a transaction through.
pub(super) async fn carry_out(
    steps: &Steps,
    request: &Owned,
    plan: &Plan,
    written: &mut LogPositions,
) -> Outcome {
    let mut transaction = Carried::new(steps, request, plan).await;
    // The shard of which it holds nothing yet, and for which it waits while it holds nothing else.
    let mut first = None;
    loop {
        if plan.locked.is_none() && transaction.begin_attempt().await {
            return Outcome::Refused(GO_ON_CHANGING);
        }
        match transaction.prepare(first.take()).await {
            Verdict::Yes => {
                if let Some(replies) = transaction.commit(written).await {
                    return Outcome::Applied(replies);
                }
                // A node has failed, and what it was to read is to be read elsewhere.
            }
            Verdict::No => {
                transaction.release().await;
                // This node may learn first who serves the shard now.
                steps.turn().await;
            }
            Verdict::Busy(shard) => {
                transaction.release().await;
                first = Some(shard);
            }
            Verdict::Changed => {
                transaction.release().await;
                return Outcome::Changed;
            }
            Verdict::Stale => {
                transaction.release().await;
                return Outcome::Stale;
            }
            Verdict::Elsewhere => {
                transaction.release().await;
                return Outcome::Elsewhere;
            }
            Verdict::Refused(error) => {
                transaction.release().await;
                return Outcome::Refused(error);
            }
            Verdict::Unknown => {
                let (id, shards) = (transaction.id, transaction.shards());
                steps.with(move |router, _| router.undecided.push((id, shards))).await;
                return Outcome::Refused(UNKNOWN);
            }
        }
        if plan.locked.is_some() {
            return Outcome::Stale;
        }
    }
}

/// A transaction under way.
struct Carried<'a> {
    steps: &'a Steps,
    request: &'a Owned,
    /// The commands of each shard, as a request, and whether they need all keys there.
    parts: BTreeMap<ShardId, (OwnedArgs, bool)>,
    id: TransactionId,
    terms: Terms,
    /// When it is given up.
    until: u64,
    /// The command by which it is prepared.
    prepare: &'static Command,
}

impl<'a> Carried<'a> {
    async fn new(steps: &'a Steps, asked: &'a Owned, plan: &Plan) -> Self {
        let part = |work: &Work| {
            let calls = work.calls.iter().map(OwnedCall::as_call);
            let holds_all = calls.clone().any(|call| call.is_of_all() || call.finds_keys());
            (request(&work.conditions, calls), holds_all)
        };
        let parts = plan.works.iter().map(|(shard, work)| (*shard, part(work))).collect::<BTreeMap<_, _>>();
        let mut calls = plan.works.values().flat_map(|work| &work.calls);
        let only_reads = calls.all(|call| !call.command.flags.has(Flags::WRITE));
        let Plan { are_effects, ignores_memory, locked, .. } = *plan;
        let (shards, resp3) = (parts.keys().copied().collect(), asked.resp == Resp::V3);
        let (id, terms, until) = steps
            .with(move |router, _| {
                let LockedAttempt { id, age, now } = locked.unwrap_or_else(|| LockedAttempt {
                    id: router.next_transaction(),
                    age: router.now.wall,
                    now: router.now.wall,
                });
                let (version, random) = (router.version(), router.dice.roll());
                let (may_wait, holds_all) = (false, false);
                let terms = Terms {
                    shards,
                    age,
                    version,
                    now,
                    random,
                    may_wait,
                    ignores_memory,
                    only_reads,
                    are_effects,
                    holds_all,
                    resp3,
                };
                (id, terms, router.now.boot + TRIED_NS)
            })
            .await;
        let prepare = if locked.is_some() { &PREPARE_LOCKED } else { &PREPARE };
        Self { steps, request: asked, parts, id, terms, until, prepare }
    }

    fn shards(&self) -> Arc<[ShardId]> {
        self.parts.keys().copied().collect()
    }

    /// Takes another number and the present topology. Returns whether the time is over.
    async fn begin_attempt(&mut self) -> bool {
        let until = self.until;
        let (id, version, now, is_over) = self
            .steps
            .with(move |router, _| {
                (router.next_transaction(), router.version(), router.now.wall, router.now.boot >= until)
            })
            .await;
        (self.id, self.terms.version, self.terms.now) = (id, version, now);
        is_over
    }

    fn step(&self, command: &'static Command, shard: ShardId, rest: &[&[u8]]) -> Step {
        self.request.step(command, ask(command, shard, rest.iter().copied())).into()
    }

    fn preparation(&self, shard: ShardId, may_wait: bool) -> Step {
        let (part, holds_all) = &self.parts[&shard];
        let terms = Terms { may_wait, holds_all: *holds_all, ..self.terms.clone() };
        let (id, terms) = (codec::encode(&self.id), codec::encode(&terms));
        let rest = [id.as_slice(), terms.as_slice()].into_iter().chain(part.as_args().iter());
        self.request.step(self.prepare, ask(self.prepare, shard, rest)).into()
    }

    /// Has all shards prepare it: `first` one alone, if that is given.
    async fn prepare(&self, first: Option<ShardId>) -> Verdict {
        if let Some(first) = first {
            let answer = self.steps.run(self.preparation(first, true)).await;
            match verdict(first, &answer) {
                Verdict::Yes => {}
                verdict => return verdict,
            }
        }
        let others: Vec<ShardId> = self.parts.keys().copied().filter(|shard| Some(*shard) != first).collect();
        let asked = others.iter().map(|shard| self.preparation(*shard, false)).collect();
        let numbers = self.steps.send_all(asked).await;
        let places: BTreeMap<_, _> = numbers.iter().copied().zip(others).collect();
        let mut so_far = Verdict::Yes;
        for _ in 0..numbers.len() {
            let Ok((number, answer)) = self.steps.next(false).await else { break };
            match verdict(places[&number], &answer) {
                Verdict::Yes => {}
                // Another one may say no, and then it is known.
                Verdict::Unknown => so_far = Verdict::Unknown,
                verdict => {
                    for number in numbers {
                        self.steps.give_up(number).await;
                    }
                    return verdict;
                }
            }
        }
        so_far
    }

    /// Has those let their keys go that have prepared it. A shard without a primary is not waited for: the next one asks
    /// the others.
    async fn release(&self) {
        let id = codec::encode(&self.id);
        let step = |shard: &ShardId| self.step(&RELEASE, *shard, &[&id]);
        for number in self.steps.send_all(self.parts.keys().map(step).collect()).await {
            self.steps.give_up(number).await;
        }
    }

    /// Has all shards apply it. `None`: it only reads, and one does not have it any more.
    async fn commit(&self, written: &mut LogPositions) -> Option<BTreeMap<ShardId, Option<Vec<u8>>>> {
        let id = codec::encode(&self.id);
        let step = |shard: &ShardId| self.step(&COMMIT, *shard, &[&id]);
        let answers = self.steps.run_all(self.parts.keys().map(step).collect()).await;
        let mut replies = BTreeMap::new();
        for (shard, answer) in self.parts.keys().zip(answers) {
            let has_replies = answer.reply.starts_with(b"*");
            if !has_replies && self.terms.only_reads {
                return None;
            }
            if matches!(verdict(*shard, &answer), Verdict::No) {
                tracing::error!(%shard, "a shard has lost its part of a transaction that others have applied");
            }
            if !has_replies && Vote::parse(&answer.reply) != Some(Vote::Applied) {
                written.push(in_doubt(*shard));
            }
            written.extend(answer.written);
            replies.insert(*shard, has_replies.then_some(answer.reply));
        }
        if !self.terms.only_reads {
            let (id, shards) = (self.id, self.shards());
            self.steps.with(move |router, _| router.note_applied(id, &shards)).await;
        }
        Some(replies)
    }
}

fn verdict(shard: ShardId, answer: &Answer) -> Verdict {
    match Vote::parse(&answer.reply) {
        Some(Vote::Yes) => Verdict::Yes,
        Some(Vote::Busy) if ringfort_cluster::host::mistake("commit_without_all_votes") => Verdict::Yes,
        Some(Vote::No) => Verdict::No,
        Some(Vote::Busy) => Verdict::Busy(shard),
        Some(Vote::Changed) => Verdict::Changed,
        Some(Vote::Stale) => Verdict::Stale,
        Some(Vote::Elsewhere) => Verdict::Elsewhere,
        Some(Vote::NoMemory) => Verdict::Refused(CommandError::OutOfMemory),
        None if answer.reply.starts_with(b"-UNKNOWN ") => Verdict::Unknown,
        Some(Vote::Applied) | None => {
            let text = answer.reply.get(1..).unwrap_or_default().trim_ascii_end();
            Verdict::Refused(CommandError::made(String::from_utf8_lossy(text).into_owned()))
        }
    }
}

/// Asks all shards of a transaction whether they have it, and has them apply or release it accordingly. Returns whether it
/// was applied; `None` if a shard has not answered.
pub(super) async fn decide(
    steps: &Steps,
    request: &Owned,
    id: TransactionId,
    shards: &[ShardId],
) -> Option<bool> {
    let id = codec::encode(&id);
    let all = |command: &'static Command| -> Vec<Step> {
        let step =
            |shard: &ShardId| request.step(command, ask(command, *shard, [id.as_slice()].into_iter())).into();
        shards.iter().map(step).collect()
    };
    let answers = steps.run_all(all(&KNOWN)).await;
    let verdicts: Vec<Verdict> =
        shards.iter().zip(&answers).map(|(shard, answer)| verdict(*shard, answer)).collect();
    if verdicts.iter().any(|verdict| matches!(verdict, Verdict::No)) {
        steps.run_all(all(&RELEASE)).await;
        Some(false)
    } else if verdicts.iter().all(|verdict| matches!(verdict, Verdict::Yes)) {
        steps.run_all(all(&COMMIT)).await;
        Some(true)
    } else {
        None
    }
}

/// Has the shards forget transactions once the replicas of all have applied them.
pub(super) async fn settle(
    steps: Steps,
    request: Arc<Owned>,
    ids: BTreeMap<ShardId, Vec<TransactionId>>,
) -> Answer {
    let all = |command: &'static Command| -> Vec<Step> {
        let step = |(shard, ids): (&ShardId, &Vec<TransactionId>)| {
            let ids: Vec<Vec<u8>> = ids.iter().map(codec::encode).collect();
            request.step(command, ask(command, *shard, ids.iter().map(Vec::as_slice))).into()
        };
        ids.iter().map(step).collect()
    };
    let answers = steps.run_all(all(&SETTLE)).await;
    if answers.iter().all(|answer| answer.reply == b"+OK\r\n") {
        steps.run_all(all(&FORGET)).await;
    } else {
        steps.with(move |router, _| router.note_all_applied(ids)).await;
    }
    Answer::default()
}

impl Router {
    /// The name of a new transaction.
    pub(super) fn next_transaction(&mut self) -> TransactionId {
        self.last_transaction += 1;
        let by = Coordinator { member: self.node.member(), index: self.index as u16 };
        TransactionId { by, number: self.last_transaction }
    }

    /// Notes that a transaction was applied, so that its shards are told to forget it.
    fn note_applied(&mut self, id: TransactionId, shards: &[ShardId]) {
        self.note_all_applied(shards.iter().map(|shard| (*shard, vec![id])).collect());
    }

    fn note_all_applied(&mut self, ids: BTreeMap<ShardId, Vec<TransactionId>>) {
        for (shard, ids) in ids {
            self.applied.entry(shard).or_default().extend(ids);
        }
    }

    /// Has shards forget the transactions that this loop has carried through. To be called some times a second.
    pub fn settle_transactions(&mut self) {
        self.tend_locks();
        let ids = std::mem::take(&mut self.applied);
        if !ids.is_empty() {
            self.begin_alone(move |steps, request| settle(steps, request, ids));
        }
        for (id, shards) in std::mem::take(&mut self.undecided) {
            self.begin_alone(move |steps, request| async move {
                let was_applied = decide(&steps, &request, id, &shards).await;
                steps
                    .with(move |router, _| match was_applied {
                        Some(true) => router.note_applied(id, &shards),
                        Some(false) => {}
                        None => router.undecided.push((id, shards)),
                    })
                    .await;
                Answer::default()
            });
        }
    }
}
