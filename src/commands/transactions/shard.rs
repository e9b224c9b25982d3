//! What nodes ask the primary of one shard about its part of a transaction over several shards, and what of that is in the
//! shard's log.
//!
//! `docs/architecture/transactions.md` tells the way from the first request to the last.

use std::sync::Arc;

use ringfort_cluster::{ShardId, Version, codec};
use ringfort_protocol::{Args, OwnedArgs};
use serde::{Deserialize, Serialize};

use super::{REQUEST, staging};
use crate::{
    commands::{Command, CommandError, Cx, Done, Flags, KeyFlags, KeySpec, Run},
    store::{
        Key,
        log::put_record,
        transactions::{Applied, Held, Prepared, TransactionId, Transactions},
    },
};

/// What the primary of a shard is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ask {
    /// To lock keys, read them, and run a command on them: see [`access`](super::access).
    Access,
    /// To apply and log a part of a [staged](staging) value. `transaction.stage shard id records`.
    Stage,
    /// To put off the expiry of a transaction's locks. `transaction.renew shard id`.
    Renew,
    /// To release the locks of a transaction that has written nothing, and vote on whether they have lasted until now.
    /// `transaction.unlock shard id`.
    Unlock,
    /// To hold the keys, if the transaction can be applied. `transaction.prepare shard id terms request`.
    Prepare,
    /// To apply it: all of its shards have it prepared. Replies with the replies to its commands. `transaction.commit shard
    /// id`.
    Commit,
    /// To let the keys go. `transaction.release shard id`.
    Release,
    /// Whether the shard has it prepared or applied. If not, it never will. `transaction.ask shard id`.
    Known,
    /// To reply once its replicas have applied these, which all of their shards have prepared. `transaction.settle shard id
    /// [id …]`.
    Settle,
    /// To reply once it serves the shard and no transaction holds any of its keys. `transaction.served shard`.
    Served,
    /// Whether a key is in the way of the next slot rule, which this version of the topology has noted. `slots.search shard
    /// version [position]`.
    InTheWay,
    /// To forget these, which all of their shards have applied. `transaction.forget shard id [id …]`.
    Forget,
}

const ASK: Command = Command {
    arity: -3,
    flags: Flags::WRITE.and(Flags::REPEATABLE).and(Flags::SKIP_SLOWLOG),
    ..Command::BASE
};

/// A request that runs at most once. A duplicate could restore a lock that the shard has dropped, or stage a part twice.
const ASK_ONCE: Command = Command { flags: Flags::WRITE.and(Flags::SKIP_SLOWLOG), ..ASK };

pub(crate) static PREPARE: Command =
    Command { name: "transaction.prepare", run: Run::InShard(Ask::Prepare), ..ASK };
/// Like [`PREPARE`], but the vote is *no* unless the transaction still holds its locks.
pub(crate) static PREPARE_LOCKED: Command =
    Command { name: "transaction.prepare.locked", run: Run::InShard(Ask::Prepare), ..ASK };
pub(crate) static ACCESS: Command =
    Command { name: "transaction.access", arity: -4, run: Run::InShard(Ask::Access), ..ASK_ONCE };
pub(crate) static STAGE: Command =
    Command { name: "transaction.stage", arity: 4, run: Run::InShard(Ask::Stage), ..ASK_ONCE };
pub(crate) static RENEW: Command =
    Command { name: "transaction.renew", run: Run::InShard(Ask::Renew), ..ASK };
pub(crate) static UNLOCK: Command =
    Command { name: "transaction.unlock", run: Run::InShard(Ask::Unlock), ..ASK };
pub(crate) static COMMIT: Command =
    Command { name: "transaction.commit", run: Run::InShard(Ask::Commit), ..ASK };
pub(crate) static RELEASE: Command =
    Command { name: "transaction.release", run: Run::InShard(Ask::Release), ..ASK };
pub(crate) static KNOWN: Command =
    Command { name: "transaction.known", run: Run::InShard(Ask::Known), ..ASK };
pub(crate) static SETTLE: Command =
    Command { name: "transaction.settle", run: Run::InShard(Ask::Settle), ..ASK };
pub(crate) static SERVED: Command = Command {
    name: "transaction.served",
    arity: 2,
    flags: Flags::READONLY,
    run: Run::InShard(Ask::Served),
    ..ASK
};
pub(crate) static IN_THE_WAY: Command = Command {
    name: "slots.search",
    flags: Flags::READONLY.and(Flags::SKIP_SLOWLOG),
    run: Run::InShard(Ask::InTheWay),
    ..ASK
};
pub(crate) static FORGET: Command =
    Command { name: "transaction.forget", run: Run::InShard(Ask::Forget), ..ASK };

/// `transaction.probe key`: replies once the key is served, and neither reads it nor marks it as used.
pub(crate) static PROBE: Command = Command {
    name: "transaction.probe",
    arity: 2,
    flags: Flags::READONLY,
    keys: &[KeySpec::at(1, KeyFlags::RO)],
    run: Run::Data(|cx, _| {
        cx.out.ok();
        Ok(Done::Read)
    }),
    ..Command::BASE
};

/// What holds for all parts of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// All of its shards.
    pub shards: Vec<ShardId>,
    /// When the client asked for it, in Unix milliseconds. Attempts keep it: the older one goes first.
    pub age: u64,
    /// The version of the topology by which this attempt began.
    pub version: Version,
    /// The time at which its commands run, in Unix milliseconds.
    pub now: u64,
    /// The seed of what they choose.
    pub random: u64,
    /// It holds nothing elsewhere, so it may wait for its keys.
    pub may_wait: bool,
    /// It is applied however short memory is.
    pub ignores_memory: bool,
    /// It only reads: neither the log nor the replicas need to know of it.
    pub only_reads: bool,
    /// Its commands are the effects of others, and do not count as commands.
    pub are_effects: bool,
    /// In this shard, it holds all keys, not only those that it names.
    pub holds_all: bool,
    /// The client speaks RESP3.
    pub resp3: bool,
}

/// The arguments of a request to the primary of a shard.
pub fn ask<'a>(command: &Command, shard: ShardId, rest: impl Iterator<Item = &'a [u8]>) -> OwnedArgs {
    let mut args: OwnedArgs = [command.name.as_bytes(), &shard.0.to_le_bytes()].into_iter().collect();
    rest.for_each(|arg| args.push(arg));
    args
}

/// The shard that a request names.
pub fn shard_of(args: Args<'_>, shards: u16) -> Option<ShardId> {
    let shard = u16::from_le_bytes(args.get(1)?.try_into().ok()?);
    (shard < shards).then_some(ShardId(shard))
}

/// The transactions that a request names.
pub fn ids(args: Args<'_>) -> impl Iterator<Item = TransactionId> {
    args.iter().skip(2).filter_map(|id| codec::decode(id).ok())
}

/// Reads [`Ask::Prepare`]: the id, the terms, and the commands.
pub fn read_prepare(args: Args<'_>) -> Option<(TransactionId, Terms, Args<'_>)> {
    let (id, terms) = (codec::decode(args.get(2)?).ok()?, codec::decode(args.get(3)?).ok()?);
    Some((id, terms, args.slice(4..)))
}

/// What a transaction holds in a shard.
pub fn held_by(terms: &Terms, request: Args<'_>, seed: u64) -> Held {
    match terms.holds_all {
        true => Held::All,
        false => Held::Keys(REQUEST.names(request).map(|name| Key::new(name, seed).hash).collect()),
    }
}

/// What the log gets when a transaction is prepared, of the arguments of [`Ask::Prepare`].
pub fn prepared(args: Args<'_>) -> OwnedArgs {
    std::iter::once(PREPARED.name.as_bytes()).chain(args.iter().skip(2)).collect()
}

/// The commands of a prepared transaction.
pub fn request_of(logged: Args<'_>) -> Args<'_> {
    logged.slice(3..)
}

/// The terms of a prepared transaction.
pub fn terms_of(logged: Args<'_>) -> Option<Terms> {
    codec::decode(logged.get(2)?).ok()
}

/// What the log of a shard has of transactions.
pub(in crate::commands) static EFFECTS: [&Command; 6] =
    [&PREPARED, &APPLIED, &RELEASED, &FORGOTTEN, &staging::STAGED, &staging::INSTALL];

const EFFECT: Command = Command { arity: -2, flags: Flags::WRITE, ..Command::BASE };

/// `transaction.prepared id terms request`.
static PREPARED: Command = Command {
    name: "transaction.prepared",
    run: Run::EachShard(|cx, args| {
        let (id, terms) = (id(args)?, terms_of(args).ok_or(UNREADABLE)?);
        let held = held_by(&terms, request_of(args), cx.limits.hash_seed);
        let (request, shards) = (Arc::new(args.into()), terms.shards.as_slice().into());
        let prepared = Prepared { request, shards, age: terms.age, held, only_reads: false, heard: 0 };
        each(cx, |core| core.prepare(id, prepared.clone()))
    }),
    ..EFFECT
};

/// `transaction.applied id shards`: it was applied, by the effects before this one.
static APPLIED: Command = Command {
    name: "transaction.applied",
    run: Run::EachShard(|cx, args| {
        let shards: Vec<ShardId> =
            args.get(2).and_then(|bytes| codec::decode(bytes).ok()).ok_or(UNREADABLE)?;
        let (id, shards) = (id(args)?, Arc::<[ShardId]>::from(shards));
        each(cx, |core| {
            core.note_applied(id, Applied { shards: Arc::clone(&shards), replies: None, heard: 0 });
        })
    }),
    ..EFFECT
};

/// `transaction.released id`.
static RELEASED: Command = Command {
    name: "transaction.released",
    run: Run::EachShard(|cx, args| {
        let id = id(args)?;
        each(cx, |core| _ = core.release(id))
    }),
    ..EFFECT
};

/// `transaction.forgotten id`.
static FORGOTTEN: Command = Command {
    name: "transaction.forgotten",
    run: Run::EachShard(|cx, args| {
        let id = id(args)?;
        each(cx, |core| _ = core.forget_applied(id))
    }),
    ..EFFECT
};

pub(super) const UNREADABLE: CommandError =
    CommandError::other("ERR a record of a transaction cannot be read");

fn id(args: Args<'_>) -> Result<TransactionId, CommandError> {
    codec::decode(args.at(1)).map_err(|_| UNREADABLE)
}

fn each(cx: &mut Cx<'_>, mut change: impl FnMut(&mut crate::store::Core)) -> Result<Done, CommandError> {
    cx.db.shards_mut().for_each(|shard| change(&mut shard.core));
    cx.out.ok();
    Ok(Done::Logged)
}

/// What the log gets when a transaction was applied.
pub fn applied(id: TransactionId, shards: &[ShardId]) -> [Vec<u8>; 3] {
    [APPLIED.name.into(), codec::encode(&id), codec::encode(&shards)]
}

/// What the log gets when a transaction was released.
pub fn released(id: TransactionId) -> [Vec<u8>; 2] {
    [RELEASED.name.into(), codec::encode(&id)]
}

/// What the log gets when a transaction was forgotten.
pub fn forgotten(id: TransactionId) -> [Vec<u8>; 2] {
    [FORGOTTEN.name.into(), codec::encode(&id)]
}

/// The records that rebuild the table of a shard.
pub fn records(table: &mut Transactions) -> Vec<u8> {
    let mut records = Vec::new();
    table.all_staged().for_each(|(id, staged)| staging::rebuild(id, staged, &mut records));
    for (_, prepared) in table.all_prepared().filter(|(_, prepared)| !prepared.only_reads) {
        put_record(&mut records, 0, prepared.request.as_args().iter());
    }
    for (id, done) in table.all_applied() {
        put_record(&mut records, 0, applied(*id, &done.shards).iter().map(Vec::as_slice));
    }
    records
}
