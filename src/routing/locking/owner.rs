//! The primary's side: grants locks, reads the locked keys, and runs commands on them.

use ringfort_protocol::Resp;

use crate::{
    commands::{
        Reply,
        transactions::{
            access::{self, Header, Read, Response},
            excerpt::{self, Contents, Stored},
            shard::{ids, released},
            staging::{self, STAGED},
            vote::Vote,
            workspace::{self, Context},
        },
    },
    routing::{
        LogPositions, Request, Router,
        execute::settle,
        participant::{Answered, UNREADABLE},
    },
    store::{
        Access, Db, Key, Locked, Role, Shard,
        transactions::{Held, TransactionId},
    },
};

/// A lock expires if its coordinator is silent for this long, in nanoseconds.
pub(super) const LOCK_NS: u64 = 1_500_000_000;

impl Router {
    /// Answers a request to lock keys, read them, and run a command on them.
    pub(in crate::routing) fn grant_access(
        &mut self,
        shard: &mut Shard,
        request: &Request<'_>,
        out: &mut Reply,
    ) -> Answered {
        let Some(asked) = access::Request::parse(request.args) else {
            out.error(&UNREADABLE);
            return Answered::Granted;
        };
        let id = asked.header.id;
        match self.lock_keys(shard, &asked) {
            None => return Answered::NotYet,
            Some(Vote::Yes) => {}
            Some(vote) => {
                vote.write(out);
                return if shard.unlock(id) { Answered::Now } else { Answered::Granted };
            }
        }
        let context = self.context(&asked.header);
        let work = |shard: &mut Shard| Response {
            values: asked.reads.iter().map(|wanted| read(shard, id, wanted, context.access)).collect(),
            outcome: asked.call.map(|call| workspace::run(shard, &call, &context)),
        };
        if asked.call.is_none() && asked.effects.is_empty() && !shard.locks_mut().has_changes(id) {
            work(shard).write(out);
            return Answered::Granted;
        }
        let mut applied = Ok(());
        let apply = |shard: &mut Shard, effects: &[u8]| {
            applied = workspace::apply(shard, effects, &context.limits, context.access);
        };
        let (mut response, effects) = shard.run_uncommitted(id, asked.effects, apply, work);
        if let Some(outcome) = &mut response.outcome {
            outcome.effects = effects;
        }
        match applied {
            Ok(()) => response.write(out),
            Err(error) => out.error(&error),
        }
        Answered::Granted
    }

    /// Locks the keys of a request, or refuses by wait-die. Returns `None` if the request has to wait.
    fn lock_keys(&self, shard: &mut Shard, asked: &access::Request<'_>) -> Option<Vote> {
        let Header { id, age, has_locks, may_wait, .. } = asked.header;
        let of_call = asked.call.iter().flat_map(|call| call.touched()).map(|(_, name)| name);
        let names = asked.reads.iter().map(|read| read.name).chain(of_call);
        let keys: Vec<Key<'_>> = names.map(|name| self.node.store.key(name)).collect();
        let core = &mut shard.core;
        if keys.iter().any(|key| self.node.store.shard_of(key.slot) != core.id || core.is_elsewhere(*key)) {
            return Some(Vote::Elsewhere);
        }
        let table = core.transactions.get_or_insert_default();
        let is_admitted = match has_locks {
            true => table.locks().has(id),
            false => table.has_room() && !table.has_refused(id),
        };
        if !is_admitted {
            return Some(Vote::No);
        }
        let holder = table.oldest_holder(id, &Held::Keys(keys.iter().map(|key| key.hash).collect()));
        let is_claimed = table.locks().has_older_claim((age, id), &keys, self.now.boot);
        if is_claimed || holder.is_some() {
            if !may_wait && (is_claimed || holder < Some((age, id))) {
                return Some(Vote::Busy);
            }
            shard.locks_mut().claim((age, id), &keys, self.now.boot);
            return None;
        }
        // A transaction that has lost its locks before, perhaps behind a large request on a slow link, gets more time.
        let retried_ns = asked.header.now.saturating_sub(age).saturating_mul(1_000_000);
        shard.locks_mut().acquire(id, age, &keys, self.now.boot + LOCK_NS + retried_ns.min(8 * LOCK_NS));
        Some(Vote::Yes)
    }

    fn context(&mut self, header: &Header) -> Context {
        // The coordinator takes its time after the first locks are granted. Until then, this node's clock counts.
        let now = if header.has_locks { header.now } else { header.now.max(self.now.wall) };
        Context {
            resp: if header.resp3 { Resp::V3 } else { Resp::V2 },
            access: Access { now, ..self.access(header.silent) },
            random: header.random,
            limits: self.settings.limits.clone(),
            events: self.settings.events,
            waited: false,
            reply_limit: self.node.memory.allowance().for_one_buffer(),
        }
    }

    /// Applies a part of a staged value, and logs it for the replicas.
    pub(in crate::routing) fn stage_part(
        &mut self,
        shard: &mut Shard,
        request: &Request<'_>,
        out: &mut Reply,
    ) -> Answered {
        let Some(id) = ids(request.args).next().filter(|id| shard.locks_mut().has(*id)) else {
            Vote::No.write(out);
            return Answered::Granted;
        };
        let (records, access) = (request.args.at(3), self.access(false));
        if let Err(error) = staging::apply(&mut shard.core, id, records, &self.settings.limits, access) {
            out.error(&error);
            return Answered::Granted;
        }
        shard.core.log_note([STAGED.name.as_bytes(), request.args.at(2), records].into_iter());
        Vote::Yes.write(out);
        Answered::Granted
    }

    /// Drops the staged values of transactions that have lost their locks without preparing, here and at the replicas.
    pub(in crate::routing) fn release_abandoned(&mut self, shard: &mut Shard) {
        let Some(table) = shard.core.transactions.as_ref().filter(|_| shard.core.role == Role::Primary)
        else {
            return;
        };
        let is_abandoned = |id: &TransactionId| !table.locks().has(*id) && table.prepared(*id).is_none();
        let abandoned: Vec<_> = table.all_staged().map(|(id, _)| id).filter(is_abandoned).collect();
        for id in abandoned {
            let before = shard.core.log.end();
            shard.core.release(id);
            shard.core.log_note(released(id).iter().map(Vec::as_slice));
            self.logged |= settle(&self.node, shard, before, &mut LogPositions::new(), &mut self.ready);
        }
    }

    /// Puts off the expiry of a transaction's locks.
    pub(in crate::routing) fn renew_locks(
        &self,
        shard: &mut Shard,
        request: &Request<'_>,
        out: &mut Reply,
    ) -> Answered {
        ids(request.args).for_each(|id| shard.locks_mut().renew(id, self.now.boot + LOCK_NS));
        out.ok();
        Answered::Granted
    }

    /// Drops the locks whose coordinators are dead or silent, and all locks of a shard that this node no longer leads.
    pub(in crate::routing) fn expire_locks(&self, shard: &mut Shard) {
        let Some(table) = &shard.core.transactions else { return };
        let leads = matches!(shard.core.role, Role::Primary | Role::Sealed);
        let has_expired = |&(id, expires_at): &(TransactionId, u64)| {
            !leads || self.now.boot >= expires_at || self.has_ended(id.by.member)
        };
        let expired: Vec<_> = table.locks().expiries().filter(has_expired).collect();
        shard.locks_mut().expire_claims(self.now.boot);
        if !expired.is_empty() {
            expired.into_iter().for_each(|(id, _)| _ = shard.unlock(id));
            self.node.store.settle(shard);
            self.node.acked.notify_waiters();
        }
    }
}

/// Reads a locked key, and marks it as used.
fn read(shard: &mut Shard, id: TransactionId, wanted: &Read<'_>, access: Access) -> (Contents, Vec<u8>) {
    let Read { db, name, excerpt } = *wanted;
    let key = shard.key(name);
    if !shard.has(db, key) {
        return (Contents::Missing, Vec::new());
    }
    let bytes = shard.bytes_of(db, key).saturating_sub(name.len());
    let mut transfer = shard.locks_mut().replace_transfer(id, None);
    let mut locked = [&mut *shard];
    let data = Db::new(Locked::new(&mut locked, 1), db, access.now, access);
    let contents = match data.inspect(key) {
        None => excerpt::expired(db, name),
        Some(entry) => {
            entry.touch();
            Stored { db, name, value: entry.value(), deadline: entry.deadline(), bytes }
                .read(excerpt, &mut transfer)
        }
    };
    shard.locks_mut().replace_transfer(id, transfer);
    contents
}
