//! EXEC of commands whose keys are in several shards: each shard gets its part of them, and the replies are put together.
//!
//! Where a command needs the values of several shards at once, all commands of the transaction run on copies instead.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use ringfort_cluster::ShardId;
use ringfort_protocol::{Resp, elements};

use super::{
    LogPositions, Owned, Request, Router,
    combine::{by_key, combine, gather_of},
    coordinator::{Outcome, OwnedCall, Plan, Work, carry_out},
    layout::Layout,
    pending::Answer,
    task::Steps,
    together::{Failed, run_together},
    trace::Recorder,
};
use crate::commands::{
    CommandError, Gather, Reply, Run, Spread,
    transactions::request::{Call, Condition, NO_MEMORY, Transaction},
};

const LOST: CommandError =
    CommandError::other("UNKNOWN The command was run, and its reply was lost with the node that ran it");

const ALL_AND_SOME: CommandError = CommandError::other(
    "CROSSSLOT A transaction cannot have both a command on all keys and one that joins keys of several shards; give these \
     a common hash tag, as in {tag}key",
);

const PATTERNS: CommandError = CommandError::other(
    "CROSSSLOT A command that finds keys by patterns cannot be in a transaction over several shards; give all keys a \
     common hash tag, as in {tag}key",
);

/// Where the reply to a command comes from.
enum Source {
    Shard(ShardId),
    /// From several, each with the places of its keys.
    Keys(Gather, Vec<(ShardId, Vec<usize>)>),
    All(Gather),
}

/// How a transaction is run.
struct Split {
    how: How,
    /// Commands that are no part of it, with their places: SCAN, since it promises nothing about what changes meanwhile, and
    /// those about the scripts that all nodes know.
    apart: Vec<(usize, OwnedCall)>,
    /// The place of the first command that is part of it.
    first: usize,
}

enum How {
    ByShard(Plan, Vec<Source>),
    Together(Vec<OwnedCall>, Vec<Condition>),
}

/// Runs the commands of a transaction.
pub(super) async fn transaction(steps: Steps, request: Arc<Owned>) -> Answer {
    let asked = Arc::clone(&request);
    let Split { how, apart, first } =
        match steps.with(move |router, _| router.split(&asked.as_request())).await {
            Ok(split) => split,
            Err(error) => return error.into(),
        };
    let mut beside = BTreeMap::new();
    let (before, after): (Vec<_>, Vec<_>) = apart.into_iter().partition(|(place, _)| *place < first);
    // A script that is loaded first may be called behind that.
    run_apart(&steps, &request, before, &mut beside).await;
    let mut written = LogPositions::new();
    let done = match how {
        How::ByShard(plan, sources) => match carry_out(&steps, &request, &plan, &mut written).await {
            Outcome::Applied(replies) => Ok((join(sources, replies, request.resp), Recorder::default())),
            Outcome::Changed | Outcome::Stale => Err(Failed::Changed),
            Outcome::Elsewhere => {
                // It begins anew, and waits where it must until the slots of its keys are settled.
                steps.turn().await;
                return steps.run(Owned::clone(&request)).await;
            }
            Outcome::Refused(CommandError::OutOfMemory) => Err(NO_MEMORY.into()),
            Outcome::Refused(error) => Err(error.into()),
        },
        How::Together(calls, conditions) => {
            run_together(&steps, &request, &calls, &conditions, &mut written).await
        }
    };
    let mut out = Reply::new(request.resp);
    match done {
        Ok((replies, recorder)) => {
            run_apart(&steps, &request, after, &mut beside).await;
            out.array(replies.len() + beside.len());
            let mut replies = replies.into_iter();
            for place in 0..replies.len() + beside.len() {
                out.bytes.extend(beside.remove(&place).or_else(|| replies.next()).unwrap_or_default());
            }
            out.bytes = recorder.attach(out.bytes);
        }
        Err(Failed::Changed) => out.null_array(),
        Err(Failed::Refused(answer)) => out.bytes = answer.reply,
        Err(Failed::Ended(ending)) => out.bytes = ending.reply(request.resp),
    }
    Answer { reply: out.into_bytes(), written, walked: None }
}

/// Runs commands that are no part of the transaction.
async fn run_apart(
    steps: &Steps,
    request: &Owned,
    calls: Vec<(usize, OwnedCall)>,
    replies: &mut BTreeMap<usize, Vec<u8>>,
) {
    for (place, OwnedCall { command, args, db }) in calls {
        replies.insert(place, steps.run(Owned { db, ..request.step(command, args) }).await.reply);
    }
}

/// The replies to the commands, from those of the shards.
fn join(sources: Vec<Source>, replies: BTreeMap<ShardId, Option<Vec<u8>>>, resp: Resp) -> Vec<Vec<u8>> {
    let of_shard = |reply: &Option<Vec<u8>>| {
        let replies = elements(reply.as_deref()?)?;
        Some(replies.map(<[u8]>::to_vec).collect::<VecDeque<_>>())
    };
    let mut left: BTreeMap<ShardId, Option<VecDeque<Vec<u8>>>> =
        replies.iter().map(|(shard, reply)| (*shard, of_shard(reply))).collect();
    let mut next = |shard: ShardId| {
        let reply = left.get_mut(&shard).and_then(|replies| replies.as_mut()?.pop_front());
        reply.unwrap_or_else(|| Answer::from(LOST).reply)
    };
    let mut one = |source| {
        let mut out = Reply::new(resp);
        match source {
            Source::Shard(shard) => out.bytes = next(shard),
            Source::Keys(gather, parts) => {
                let parts: Vec<_> = parts.into_iter().map(|(shard, keys)| (keys, next(shard))).collect();
                if gather == Gather::PerKey {
                    by_key(&parts, &mut out);
                } else {
                    let replies: Vec<Vec<u8>> = parts.into_iter().map(|(_, reply)| reply).collect();
                    combine(gather, &replies, &[], &mut out, 0);
                }
            }
            Source::All(gather) => {
                let parts: Vec<Vec<u8>> = replies.keys().map(|shard| next(*shard)).collect();
                combine(gather, &parts, &vec![1; parts.len()], &mut out, 0);
            }
        }
        out.into_bytes()
    };
    sources.into_iter().map(&mut one).collect()
}

impl Router {
    /// Gives each shard its part of a transaction.
    fn split(&self, request: &Request<'_>) -> Result<Split, CommandError> {
        let transaction = Transaction::parse(request.args)?;
        let mut plan = Plan::default();
        let names = request.command.names(request.args);
        let conditions = names.zip(&transaction.conditions);
        let conditions: Vec<Condition> = conditions
            .map(|(name, (db, holds))| Condition { name: name.to_vec(), db: *db, holds: *holds })
            .collect();
        let mut sources = Vec::with_capacity(transaction.calls.len());
        let mut are_joined = false;
        let all = || (0..self.node.store.shards()).map(ShardId);
        let add = |plan: &mut Plan, shard: ShardId, call: OwnedCall| {
            plan.works.entry(shard).or_default().calls.push(call);
        };
        let mut apart = Vec::new();
        for (place, call) in transaction.calls.iter().enumerate() {
            let owned = OwnedCall { command: call.command, args: call.args.into(), db: call.db };
            if call.command.spread == Spread::Cursor || matches!(call.command.run, Run::Scripts(_)) {
                apart.push((place, owned));
                continue;
            }
            // It may need other keys than those that it names.
            are_joined |= matches!(call.command.run, Run::Script(_));
            if call.is_of_all() {
                all().for_each(|shard| add(&mut plan, shard, owned.clone()));
                sources.push(Source::All(gather_of(call.command)));
                continue;
            }
            let view = Request { command: call.command, args: call.args, db: call.db, ..*request };
            let keys = self.keys(call.command, call.args);
            let mut shards = self.needed(&view, &keys);
            shards.sort_unstable();
            shards.dedup();
            sources.push(match (&shards[..], call.command.spread) {
                ([] | [_], _) => {
                    let shard = shards.first().copied().unwrap_or(ShardId(0));
                    add(&mut plan, shard, owned);
                    Source::Shard(shard)
                }
                (_, Spread::Keys(gather)) if !gather.is_of_streams() => {
                    let layout = Layout::of(&view, keys.len(), gather)?;
                    let mut parts: Vec<(ShardId, Vec<usize>)> = Vec::new();
                    for (index, key) in keys.iter().enumerate() {
                        let shard = self.node.store.shard_of(key.slot);
                        match parts.iter_mut().find(|part| part.0 == shard) {
                            Some(part) => part.1.push(index),
                            None => parts.push((shard, vec![index])),
                        }
                    }
                    for (shard, keys) in &parts {
                        let args = layout.part(call.args, keys);
                        add(&mut plan, *shard, OwnedCall { args, ..owned.clone() });
                    }
                    Source::Keys(gather, parts)
                }
                _ => {
                    are_joined = true;
                    continue;
                }
            });
        }
        let is_part = |place: &usize| apart.iter().all(|(other, _)| other != place);
        let first = (0..transaction.calls.len()).find(is_part).unwrap_or(0);
        if are_joined {
            // With locks, a transaction can read all keys, but not change them.
            let is_refused = |call: &Call<'_>| {
                call.is_of_all()
                    && call.command.spread != Spread::Cursor
                    && (call.command.may_write() || !self.topology.uses_capacity())
            };
            if transaction.calls.iter().any(is_refused) {
                return Err(ALL_AND_SOME);
            }
            if transaction.calls.len() > 1 && transaction.calls.iter().any(Call::finds_keys) {
                return Err(PATTERNS);
            }
            let owned =
                |call: &Call<'_>| OwnedCall { command: call.command, args: call.args.into(), db: call.db };
            let is_apart = |place: &usize| apart.iter().any(|(other, _)| other == place);
            let calls = transaction.calls.iter().enumerate().filter(|(place, _)| !is_apart(place));
            let how = How::Together(calls.map(|(_, call)| owned(call)).collect(), conditions);
            return Ok(Split { how, apart, first });
        }
        for condition in conditions {
            let shard = self.node.store.shard_of(self.node.store.key(&condition.name).slot);
            plan.works.entry(shard).or_insert_with(Work::default).conditions.push(condition);
        }
        Ok(Split { how: How::ByShard(plan, sources), apart, first })
    }
}
