//! The part that this node has in transactions over several shards: for each shard of which it is primary, it prepares,
//! applies or releases what a [coordinator](super::coordinator) asks for.
//!
//! A *yes* is said only once all replicas that could take the primary's place have it, too; so a promise outlives the
//! node. A *no* is for good: the coordinator begins anew with another number. Who has prepared a transaction and hears no
//! more of it asks its other shards ([`Router::look_after_transactions`]): nobody waits for one that has died.

use std::sync::Arc;

use ringfort_cluster::{Version, codec};
use ringfort_protocol::{Args, OwnedArgs, Resp};
use smallvec::smallvec;

use super::{
    Asker, Executed, LogPositions, Owned, PendingId, Request, Router, TraceLevel,
    atomic::{Guards, Moment},
    coordinator,
    execute::settle,
    pending::{Answer, State},
    replicated::{Goals, Until},
    room::Room,
    task::Follows,
    unrouted::HOLD_NS,
};
use crate::{
    acl::UserId,
    clients::PortKind,
    commands::{
        Command, CommandError, Flags, Reply,
        transactions::{
            REQUEST,
            request::{Call, Holds, Transaction},
            shard::{
                Ask, PREPARE_LOCKED, Terms, applied, forgotten, held_by, ids, prepared, read_prepare,
                released, request_of, shard_of, terms_of,
            },
            vote::Vote,
        },
    },
    node::Node,
    store::{
        Key, Role, Shard,
        copy::Position,
        slot_rules::Found,
        transactions::{Applied, Prepared, TransactionId},
    },
};

/// Who hears nothing for this long of a transaction that holds keys asks the other shards, in nanoseconds.
const PATIENCE_NS: u64 = 100_000_000;

/// If that is longer, it waits this long for each word of the transaction while the coordinator lives, in nanoseconds.
const WORD_NS: u64 = 20_000;

/// The longest that it waits for a living coordinator, in nanoseconds.
const GRACE_NS: u64 = 60_000_000_000;

/// How long a transaction that was applied is left to its coordinator, in nanoseconds.
const MEMORY_NS: u64 = 1_000_000_000;

/// Keys that one request looks at for one that is in the way of a slot rule: some hundred microseconds of work.
const KEYS_SEARCHED: usize = 2_000;

/// When a request about transactions is answered.
pub(super) enum Answered {
    Now,
    /// At once, and no key was released.
    Granted,
    /// Once all replicas in sync have what was logged.
    OnceReplicated,
    /// It waits until it can be served.
    NotYet,
}

impl Router {
    /// Answers a request about transactions of a shard whose primary this node is.
    pub(super) fn answer_in_shard(
        &mut self,
        ask: Ask,
        request: &Request<'_>,
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let node = self.node.clone();
        let Some(shard) = shard_of(request.args, node.store.shards()) else {
            out.error(&UNREADABLE);
            return Executed::Done(LogPositions::new());
        };
        // Replies may have to wait for replicas.
        if id.is_none()
            && matches!(ask, Ask::Prepare | Ask::Commit | Ask::Known | Ask::Settle | Ask::InTheWay)
        {
            return Executed::Waits;
        }
        let mut guards: Guards<'_> = smallvec![node.store.lock_keys(shard)];
        if guards[0].core.role != Role::Primary || self.fence.stops(&node, request.command) {
            return Executed::NotServing;
        }
        let before = guards[0].core.log.end();
        guards[0].core.log.begin_group();
        let mut reply = Reply::new(request.resp);
        let answered = self.act_in_shard(ask, &node, &mut guards, request, &mut reply);
        let core = &mut guards[0].core;
        core.log.end_group();
        if core.transactions.is_some() {
            node.store.in_transactions.add(shard);
        }
        let position = (shard, core.epoch, core.log.end());
        let mut written = LogPositions::new();
        self.logged |= settle(&node, &mut guards[0], before, &mut written, &mut self.ready);
        drop(guards);
        // Requests may wait for a key that was released. A request that must itself wait has released nothing, and two
        // such requests on two event loops would wake each other without end.
        if !matches!(answered, Answered::NotYet | Answered::Granted) {
            node.acked.notify_waiters();
        }
        let reply = reply.into_bytes();
        match answered {
            Answered::NotYet => Executed::NotServing,
            Answered::Now | Answered::Granted => {
                out.extend(reply);
                Executed::Done(written)
            }
            Answered::OnceReplicated => {
                let pending = id.expect("a request that waits for replicas is in the table");
                if matches!(ask, Ask::Commit) && written.is_empty() {
                    // The part was applied earlier, and WAIT needs a position that covers it.
                    written.push(position);
                }
                let until = Until::InSync(Answer { reply, written, walked: None });
                let goals = Goals { until, shards: smallvec![position] };
                self.set_state(pending, State::Unreplicated(goals.into()));
                self.check_replicas(pending);
                Executed::Waits
            }
        }
    }

    fn act_in_shard<'g>(
        &mut self,
        ask: Ask,
        node: &'g Arc<Node>,
        guards: &mut Guards<'g>,
        request: &Request<'_>,
        out: &mut Reply,
    ) -> Answered {
        match ask {
            Ask::Access => self.grant_access(&mut guards[0], request, out),
            Ask::Stage => self.stage_part(&mut guards[0], request, out),
            Ask::Renew => self.renew_locks(&mut guards[0], request, out),
            Ask::Unlock => {
                let has_lasted = ids(request.args).next().is_some_and(|id| guards[0].unlock(id));
                if has_lasted { Vote::Yes } else { Vote::No }.write(out);
                Answered::Now
            }
            Ask::Prepare => {
                let answered = self.prepare(node, guards, request, out);
                // After a *yes* the reservation takes the place of the locks.
                if !matches!(answered, Answered::NotYet) {
                    ids(request.args).take(1).for_each(|id| _ = guards[0].unlock(id));
                }
                answered
            }
            Ask::Commit => match ids(request.args).next() {
                Some(id) => self.commit(node, guards, id, request, out),
                None => Answered::Now,
            },
            Ask::Release => {
                ids(request.args).for_each(|id| release(&mut guards[0], id));
                out.ok();
                Answered::Now
            }
            Ask::Known => {
                let is_known = ids(request.args).next().is_some_and(|id| is_known(&mut guards[0], id));
                if is_known { Vote::Yes } else { Vote::No }.write(out);
                if is_known { Answered::OnceReplicated } else { Answered::Now }
            }
            Ask::Settle => {
                for id in ids(request.args) {
                    self.commit(node, guards, id, request, &mut Reply::default());
                }
                out.ok();
                Answered::OnceReplicated
            }
            Ask::Served if guards[0].core.is_any_held() => Answered::NotYet,
            Ask::Served => {
                out.ok();
                Answered::Now
            }
            Ask::InTheWay => self.search(guards, request, out),
            Ask::Forget => {
                let core = &mut guards[0].core;
                for id in ids(request.args) {
                    if core.forget_applied(id) {
                        core.log_note(forgotten(id).iter().map(Vec::as_slice));
                    }
                    // A request to prepare it may have gone two ways, and the other one may be longer.
                    core.transactions.get_or_insert_default().refuse(id);
                }
                out.ok();
                Answered::Now
            }
        }
    }

    fn prepare(
        &mut self,
        node: &Arc<Node>,
        guards: &mut Guards<'_>,
        request: &Request<'_>,
        out: &mut Reply,
    ) -> Answered {
        let seed = node.store.hash_seed;
        let Some((id, terms, args)) = read_prepare(request.args) else {
            out.error(&UNREADABLE);
            return Answered::Now;
        };
        let core = &mut guards[0].core;
        let leads_since = core.leads_since;
        let table = core.transactions.get_or_insert_default();
        if table.prepared(id).is_some() || table.applied(id).is_some() {
            Vote::Yes.write(out);
            return Answered::OnceReplicated;
        }
        // A new primary does not know which transactions were refused, and nobody remembers it of a coordinator that is
        // dead.
        let is_late = terms.version < leads_since || !node.topology.load().is_alive(id.by.member);
        // A refusal drops the locks of its transaction, so one that has locks was not refused.
        let may_prepare = if request.command.name == PREPARE_LOCKED.name {
            table.locks().has(id) || ringfort_cluster::host::mistake("prepare_without_locks")
        } else {
            !table.refuses(id) && table.has_room()
        };
        if is_late || !may_prepare {
            table.refuse(id);
            Vote::No.write(out);
            return Answered::Now;
        }
        guards[0].hide_changes_of(id);
        let core = &mut guards[0].core;
        let is_here = |key: Key<'_>| node.store.shard_of(key.slot) == core.id && !core.is_elsewhere(key);
        if !REQUEST.names(args).all(|name| is_here(node.store.key(name))) {
            core.transactions.get_or_insert_default().refuse(id);
            Vote::Elsewhere.write(out);
            return Answered::Now;
        }
        let table = core.transactions.get_or_insert_default();
        let held = held_by(&terms, args, seed);
        if let Some(holder) = table.oldest_holder(id, &held)
            && !ringfort_cluster::host::mistake("prepare_reserved_keys")
        {
            if terms.may_wait || (terms.age, id) < holder {
                return Answered::NotYet;
            }
            table.refuse(id);
            Vote::Busy.write(out);
            return Answered::Now;
        }
        let verdict = match self.room_to_prepare(&terms, args) {
            Room::Free => self.may_apply(node, guards, &terms, args),
            Room::Later => return Answered::NotYet,
            Room::Full => Err(Vote::NoMemory),
        };
        if let Err(why) = verdict {
            guards[0].core.transactions.get_or_insert_default().refuse(id);
            why.write(out);
            return Answered::Now;
        }
        let logged = Arc::new(prepared(request.args));
        let (shards, only_reads, heard) = (terms.shards.as_slice().into(), terms.only_reads, self.now.boot);
        let core = &mut guards[0].core;
        if !only_reads {
            core.log_note(logged.as_args().iter());
        }
        core.prepare(id, Prepared { request: logged, shards, age: terms.age, held, only_reads, heard });
        Vote::Yes.write(out);
        if only_reads { Answered::Now } else { Answered::OnceReplicated }
    }

    /// Looks at some keys for one that is in the way of the next slot rule. The replicas in sync must have what was logged
    /// before that: one may take the place of this primary.
    fn search(&mut self, guards: &mut Guards<'_>, request: &Request<'_>, out: &mut Reply) -> Answered {
        let shard = &mut *guards[0];
        shard.hide_uncommitted();
        let asked = request.args.get(2).and_then(|bytes| codec::decode::<(Version, Position)>(bytes).ok());
        let Some((since, from)) = asked.filter(|(_, from)| shard.slots().contains(&from.slot)) else {
            out.error(&UNREADABLE);
            return Answered::Now;
        };
        let next = shard.core.next_slot_rule().filter(|next| next.since == since);
        if next.is_none() && shard.core.adopted < since {
            return Answered::NotYet;
        }
        let rules = self.node.store.slot_rules();
        let holds = |prepared: &Prepared| {
            REQUEST.names(request_of(prepared.request.as_args())).any(|name| rules.moves(name))
        };
        let table = shard.core.transactions.as_deref_mut();
        if table.is_some_and(|table| {
            table.locks().names().any(|name| rules.moves(name))
                || table.all_prepared().any(|(_, prepared)| holds(prepared))
        }) {
            return Answered::NotYet;
        }
        let found = shard.find_in_the_way(from, KEYS_SEARCHED, self.now.wall);
        if found == Found::Leaving {
            return Answered::NotYet;
        }
        out.bulk(&codec::encode(&found));
        if found == Found::Nothing { Answered::OnceReplicated } else { Answered::Now }
    }

    /// Whether there is memory for a transaction's part.
    fn room_to_prepare(&mut self, terms: &Terms, args: Args<'_>) -> Room {
        let adds =
            |part: Transaction<'_>| part.calls.iter().any(|call| call.command.flags.has(Flags::DENYOOM));
        if terms.ignores_memory || !self.is_under_pressure() || !Transaction::parse(args).is_ok_and(adds) {
            return Room::Free;
        }
        let keys: Vec<Key<'_>> = REQUEST.names(args).map(|name| self.node.store.key(name)).collect();
        self.room_for(&keys)
    }

    /// Checks the conditions of a transaction. The error is what the coordinator is told.
    fn may_apply(
        &mut self,
        node: &Arc<Node>,
        guards: &mut Guards<'_>,
        terms: &Terms,
        args: Args<'_>,
    ) -> Result<(), Vote> {
        let transaction = Transaction::parse(args).map_err(|_| Vote::No)?;
        let keys: Vec<Key<'_>> = REQUEST.names(args).map(|name| node.store.key(name)).collect();
        match self.broken_condition(node, guards, &transaction, &keys, &mut moment_of(terms)) {
            None => Ok(()),
            Some(Holds::SinceMark(_)) => Err(Vote::Changed),
            Some(Holds::Value(_)) => Err(Vote::Stale),
        }
    }

    /// Applies a transaction, or says what came of it before.
    fn commit<'g>(
        &mut self,
        node: &'g Arc<Node>,
        guards: &mut Guards<'g>,
        id: TransactionId,
        request: &Request<'_>,
        out: &mut Reply,
    ) -> Answered {
        let table = guards[0].core.transactions.as_deref();
        let Some(prepared) = table.and_then(|table| table.prepared(id)).cloned() else {
            match table.and_then(|table| table.applied(id)).map(|applied| applied.replies.clone()) {
                Some(Some(replies)) => out.bytes.extend_from_slice(&replies),
                Some(None) => Vote::Applied.write(out),
                None => Vote::No.write(out),
            }
            return Answered::OnceReplicated;
        };
        let logged = prepared.request.as_args();
        let (Some(terms), Ok(transaction)) = (terms_of(logged), Transaction::parse(request_of(logged)))
        else {
            out.error(&UNREADABLE);
            return Answered::Now;
        };
        let mut moment = Moment { are_effects: terms.are_effects, ..moment_of(&terms) };
        let mut replies = Reply::new(if terms.resp3 { Resp::V3 } else { Resp::V2 });
        replies.array(transaction.calls.len());
        let mut may_differ = false;
        for call in &transaction.calls {
            let keys = self.keys(call.command, call.args);
            if keys.iter().any(|key| node.store.shard_of(key.slot) != guards[0].core.id) {
                // This copy has not heard that the transaction was applied, and since then the slot rule has changed.
                replies.error(&TOO_LATE);
                continue;
            }
            if terms.are_effects {
                self.run_uncounted(node, guards, call, &keys, request, &mut moment, &mut replies);
            } else {
                self.run_call(node, guards, call, &keys, request, &mut moment, &mut replies);
            }
            may_differ |= chooses(call);
        }
        let replies = replies.into_bytes();
        out.bytes.extend_from_slice(&replies);
        let core = &mut guards[0].core;
        if terms.only_reads {
            core.release(id);
            return Answered::Now;
        }
        let replies = (!terms.are_effects).then(|| replies.into());
        core.note_applied(
            id,
            Applied { shards: Arc::clone(&prepared.shards), replies, heard: self.now.boot },
        );
        if !ringfort_cluster::host::mistake("apply_without_record") {
            core.log_note(applied(id, &prepared.shards).iter().map(Vec::as_slice));
        }
        if may_differ { Answered::OnceReplicated } else { Answered::Now }
    }

    /// Looks after transactions of which nothing was heard for a while. To be called some times a second, by one loop.
    pub fn look_after_transactions(&mut self) {
        let node = self.node.clone();
        let now = self.now.boot;
        for shard in node.store.in_transactions.take() {
            let Some(mut guard) = node.store.try_lock_keys(shard) else {
                node.store.in_transactions.add(shard);
                continue;
            };
            self.expire_locks(&mut guard);
            self.release_abandoned(&mut guard);
            let core = &mut guard.core;
            if core.role == Role::Sealed {
                // It may be this node's again.
                node.store.in_transactions.add(shard);
            }
            if core.role != Role::Primary {
                continue;
            }
            let Some(table) = core.transactions.as_deref_mut() else { continue };
            let (mut open, mut left) = (Vec::new(), Vec::new());
            for (id, prepared) in table.all_prepared() {
                let silence = now.saturating_sub(prepared.heard);
                let is_left = || !self.topology.is_alive(id.by.member);
                if silence >= PATIENCE_NS
                    && (is_left() || silence >= grace(prepared))
                    && !ringfort_cluster::host::mistake("keep_orphaned_reservations")
                {
                    // The others are asked once, and wait for a primary for so long.
                    prepared.heard = now + HOLD_NS;
                    open.push((*id, Arc::clone(&prepared.shards)));
                }
            }
            for (id, applied) in table.all_applied() {
                let is_left = !self.topology.is_alive(id.by.member);
                if is_left && now.saturating_sub(applied.heard) >= MEMORY_NS {
                    applied.heard = now + HOLD_NS;
                    left.push((*id, Arc::clone(&applied.shards)));
                }
            }
            table.forget_coordinators(|member| self.topology.is_alive(member));
            core.drop_empty_table();
            if core.transactions.is_some() {
                node.store.in_transactions.add(shard);
            }
            drop(guard);
            for (id, shards) in open {
                self.begin_alone(move |steps, request| async move {
                    coordinator::decide(&steps, &request, id, &shards).await;
                    Answer::default()
                });
            }
            for (id, shards) in left {
                let ids = shards.iter().map(|shard| (*shard, vec![id])).collect();
                self.begin_alone(move |steps, request| coordinator::settle(steps, request, ids));
            }
        }
    }

    /// Begins a task that nobody waits for.
    pub(super) fn begin_alone<F: Future<Output = Answer> + 'static>(
        &mut self,
        work: impl FnOnce(super::task::Steps, Arc<Owned>) -> F,
    ) {
        self.begin_for(Asker::Nobody, work);
    }

    /// Begins a task that is no request of its own, and tells `asker` what comes of it.
    pub(super) fn begin_for<F: Future<Output = Answer> + 'static>(
        &mut self,
        asker: Asker,
        work: impl FnOnce(super::task::Steps, Arc<Owned>) -> F,
    ) -> PendingId {
        let (resp, door) = (Default::default(), PortKind::Client);
        let (db, silent, tls, replica, waits, waited) = (0, true, false, false, false, false);
        let args = OwnedArgs::default();
        let (command, user) = (&Command::BASE, UserId::NODE);
        let trace = TraceLevel::Off;
        let request =
            Owned { command, args, db, resp, user, silent, door, tls, replica, waits, waited, trace };
        let stay = self.new_stay(&request.as_request());
        let id = self.add(asker, Arc::new(request), &[], stay);
        self.begin(id, Follows::Nothing, work);
        id
    }
}

const TOO_LATE: CommandError = CommandError::other(
    "UNKNOWN A node failed during the transaction, and the slots of its keys have changed since",
);

pub(super) const UNREADABLE: CommandError =
    CommandError::other("ERR a node sent a request about transactions that cannot be read");

/// The time that a coordinator gets to prepare a transaction in all shards, in nanoseconds. Asking a shard that has not got its
/// part yet ends the attempt, so a large transaction would never finish without it. The size is estimated from one part; if
/// that is too little, the time grows with each retry.
fn grace(prepared: &Prepared) -> u64 {
    let logged = prepared.request.as_args();
    let Some(terms) = terms_of(logged) else { return 0 };
    let words = request_of(logged).len().saturating_mul(terms.shards.len()) as u64;
    let retried_ms = terms.now.saturating_sub(terms.age);
    words.saturating_mul(WORD_NS).saturating_add(retried_ms.saturating_mul(2_000_000)).min(GRACE_NS)
}

fn moment_of(terms: &Terms) -> Moment {
    Moment::new(terms.now, terms.random)
}

/// Whether what a command takes depends on more than the value and a random number: on how the value lies in memory.
fn chooses(call: &Call<'_>) -> bool {
    call.command.name == "spop"
}

fn release(shard: &mut Shard, id: TransactionId) {
    shard.unlock(id);
    let core = &mut shard.core;
    let prepared = core.transactions.as_ref().and_then(|table| table.prepared(id));
    let is_logged = prepared.is_some_and(|prepared| !prepared.only_reads)
        || core.transactions.as_mut().is_some_and(|table| table.staged_mut(id).is_some());
    core.release(id);
    if is_logged {
        core.log_note(released(id).iter().map(Vec::as_slice));
    }
    // A request to prepare it may still be on its way.
    core.transactions.get_or_insert_default().refuse(id);
}

/// Whether the shard has a transaction. If not, it never will.
fn is_known(shard: &mut Shard, id: TransactionId) -> bool {
    shard.unlock(id);
    let table = shard.core.transactions.get_or_insert_default();
    let is_known = table.prepared(id).is_some() || table.applied(id).is_some();
    if !is_known {
        table.refuse(id);
    }
    is_known
}
