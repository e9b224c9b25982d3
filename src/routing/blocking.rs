//! Requests that wait at this node for data, and how they are served: first come, first served.
//!
//! A request that finds nothing waits from under the locks that it was run under: it is entered at its keys in their
//! shards, so that no change of them is missed. Whoever changes such a key, on whichever loop, runs the request again
//! once its own is done and its locks are released, and before its loop runs anything else; so `RPUSH` followed by
//! `LLEN` sees what the first who waited has left. What that changes may let others be served in turn.
//!
//! A waiter is served or taken out, and never both: its own lock, taken under those of its shards, decides. Its reply
//! goes to the loop that it came by.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use ringfort_cluster::{Epoch, ShardId};
use ringfort_protocol::OwnedArgs;
use rustc_hash::FxBuildHasher;
use smallvec::{SmallVec, smallvec};
use tokio::sync::Notify;

use super::{
    Keys, LogPositions, Owned, Request, Router,
    execute::{is_held, settle},
    journal::Journals,
    pending::{Answer, PendingId, State},
    permit::Permit,
    workers::{Finished, Workers},
};
use crate::{
    commands::{
        Blocking, CommandError, Cx, Done, KeyFlags, Reply, Run, dispatch,
        events::{Changes, take_changes},
    },
    runtime::lock::lock,
    store::{ChangedKey, Core, Db, Key, Kind, Locked, Role, Shard, Store, WaiterId},
};

/// Requests of one loop that may wait for data.
const BLOCKED_LIMIT: usize = 100_000;

/// Bytes that they may take.
const BLOCKED_BYTES_LIMIT: usize = 256 << 20;

/// What a place in the queue of a key takes, beside the name of the key.
const PLACE_BYTES: usize = 96;

/// Those who wait for data on a node, as all its loops know them.
pub struct Parking {
    next: AtomicU64,
    waiters: Mutex<HashMap<WaiterId, Arc<Waiter>, FxBuildHasher>>,
    mailboxes: Box<[Mailbox]>,
    pub(super) workers: Workers,
    pub(super) journals: Journals,
}

/// Replies for waiters of one loop whom another one has served: one for each at most.
#[derive(Default)]
struct Mailbox {
    served: Mutex<Vec<(PendingId, Reply, LogPositions)>>,
    /// What workers have done for tasks of the loop.
    finished: Mutex<Vec<Finished>>,
    wake: Notify,
}

/// A request that waits.
#[derive(Debug)]
pub(super) struct Waiter {
    id: WaiterId,
    /// The loop that it came by, and its name there.
    home: usize,
    pending: PendingId,
    request: Arc<Owned>,
    /// Its shards, and in which epoch they were when it came.
    shards: SmallVec<[(ShardId, Epoch); 2]>,
    /// The permit of its link, if it is a write of another node's client.
    permit: Option<Arc<Permit>>,
    /// Cleared by whoever serves it or takes it out.
    waits: Mutex<bool>,
    /// When to run the request again although its keys have not changed, in Unix milliseconds; `u64::MAX`: never.
    retry_at: AtomicU64,
}

/// The blocked requests of one loop that have named a time to run again.
pub(super) type TimedWaiters = Vec<Weak<Waiter>>;

/// A key that has changed, and that somebody waits for.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ready {
    pub(super) shard: ShardId,
    pub(super) key: ChangedKey,
}

/// What came of an attempt to serve the next who waits for a key.
enum Next {
    /// This one was served, or found nothing.
    Tried(WaiterId),
    /// Nobody else waits for what the key holds.
    Nobody,
    /// One of the shards is not served at this moment.
    NotServing,
}

impl Parking {
    /// For a node of so many loops.
    pub fn new(loops: usize) -> Self {
        let mailboxes = (0..loops).map(|_| Mailbox::default()).collect();
        let (waiters, workers, journals) = Default::default();
        Self { next: AtomicU64::new(1), waiters, mailboxes, workers, journals }
    }

    /// Passes what a worker has done on to the loop that needs it.
    pub(super) fn finish(&self, home: usize, finished: Finished) {
        lock(&self.mailboxes[home].finished).push(finished);
        self.mailboxes[home].wake.notify_one();
    }

    /// Waits until another thread has served somebody of loop `index`, or has done some work for it.
    pub async fn served(&self, index: usize) {
        self.mailboxes[index].wake.notified().await;
    }

    fn get(&self, id: WaiterId) -> Option<Arc<Waiter>> {
        lock(&self.waiters).get(&id).cloned()
    }
}

impl Waiter {
    /// The names of the keys that it waits for.
    fn names(&self) -> impl Iterator<Item = &[u8]> {
        let request = self.request.as_request();
        request.command.awaited(request.args).map(move |index| request.args.at(index))
    }

    fn keys<'a>(&'a self, store: &'a Store) -> impl Iterator<Item = Key<'a>> {
        self.names().map(|name| store.key(name))
    }

    pub(super) fn bytes(&self) -> usize {
        let places: usize = self.names().map(|name| name.len() + PLACE_BYTES).sum();
        self.request.args.capacity() + places
    }

    fn blocking(&self) -> Option<Blocking> {
        let Run::Blocking(blocking) = self.request.command.run else { return None };
        Some(blocking)
    }

    /// The keys that it is run with when this one can be had.
    fn keys_with<'a>(&'a self, ready: Key<'a>, store: &Store) -> Keys<'a> {
        let request = self.request.as_request();
        let mut keys = Keys::new();
        for spec in request.command.keys {
            if spec.flags.has(KeyFlags::ACCESS) {
                keys.push(ready);
            } else {
                keys.extend(spec.indices(request.args).map(|index| store.key(request.args.at(index))));
            }
        }
        keys
    }
}

impl Router {
    /// Lets a request wait for its keys, whose shards are locked, with other arguments if some are given. Fails if too
    /// many wait.
    pub(super) fn block(
        &mut self,
        id: PendingId,
        request: &Request<'_>,
        lasting: Option<&OwnedArgs>,
        retry_at: Option<u64>,
        shards: &mut [MutexGuard<'_, Shard>],
    ) -> Result<(), CommandError> {
        let Some(pending) = self.pending.get_mut(id) else { return Ok(()) };
        let owned = Arc::make_mut(&mut pending.request);
        owned.waited = true;
        if let Some(lasting) = lasting {
            owned.args = lasting.clone();
        }
        let (asker, stay) = (pending.asker, pending.stay);
        let epoch = |shard: &MutexGuard<'_, Shard>| (shard.core.id, shard.core.epoch);
        let waiter = Arc::new(Waiter {
            id: WaiterId { since: stay.since(), number: self.parking.next.fetch_add(1, Ordering::Relaxed) },
            home: self.index,
            pending: id,
            request: Arc::clone(&pending.request),
            shards: shards.iter().map(epoch).collect(),
            permit: pending.needed_permit().cloned(),
            waits: Mutex::new(true),
            retry_at: AtomicU64::new(retry_at.unwrap_or(u64::MAX)),
        });
        let bytes = self.pending.blocked_bytes + waiter.bytes();
        let (Some(blocking), true) =
            (waiter.blocking(), self.pending.blocked < BLOCKED_LIMIT && bytes <= BLOCKED_BYTES_LIMIT)
        else {
            return Err(CommandError::other("ERR too many clients wait for data"));
        };
        for key in waiter.keys(&self.node.store) {
            let shard = self.node.store.shard_of(key.slot);
            if let Some(shard) = shards.iter_mut().find(|locked| locked.core.id == shard) {
                shard.core.wait_for(request.db, key, blocking.kind, waiter.id);
            }
        }
        lock(&self.parking.waiters).insert(waiter.id, Arc::clone(&waiter));
        self.node.parked.fetch_add(1, Ordering::Relaxed);
        if retry_at.is_some() {
            self.timed.push(Arc::downgrade(&waiter));
        }
        self.set_state(id, State::Blocked(waiter));
        self.tell_that_it_waits(asker, true, lasting.map(OwnedArgs::as_args));
        Ok(())
    }

    /// Runs the blocked requests again whose time for a retry has come.
    pub fn retry_timed(&mut self) {
        let (now, store, mut due) = (self.now.wall, &self.node.store, BTreeSet::new());
        self.timed.retain(|waiter| {
            let Some(waiter) = waiter.upgrade() else { return false };
            if waiter.retry_at.load(Ordering::Relaxed) <= now {
                // The attempts on its keys set the next time.
                waiter.retry_at.store(u64::MAX, Ordering::Relaxed);
                let db = waiter.request.db;
                let ready =
                    |key: Key<'_>| Ready { shard: store.shard_of(key.slot), key: ChangedKey::new(db, key) };
                due.extend(waiter.keys(store).map(ready));
            }
            true
        });
        if !due.is_empty() {
            self.ready.extend(due);
            self.serve_ready();
        }
    }

    /// Marks the keys of a blocked request as changed, so that it is run again.
    pub(super) fn recheck_blocked(&mut self, id: PendingId) {
        if let Some(State::Blocked(waiter)) = self.pending.get(id).map(|pending| &pending.state) {
            let (store, db) = (&self.node.store, waiter.request.db);
            let ready =
                |key: Key<'_>| Ready { shard: store.shard_of(key.slot), key: ChangedKey::new(db, key) };
            self.put_off.extend(waiter.keys(store).map(ready));
        }
    }

    /// Takes a request out that waits here: it will not be served. Returns `false` if it has been served meanwhile.
    pub(super) fn take_out(&mut self, waiter: &Waiter) -> bool {
        let waits = std::mem::take(&mut *lock(&waiter.waits));
        if waits {
            self.leave(waiter);
        }
        waits
    }

    /// Takes one who does not wait any more out of the queues of his keys. No shard may be locked.
    fn leave(&self, waiter: &Waiter) {
        lock(&self.parking.waiters).remove(&waiter.id);
        self.node.parked.fetch_sub(1, Ordering::Relaxed);
        for key in waiter.keys(&self.node.store) {
            let shard = self.node.store.shard_of(key.slot);
            self.node.store.lock(shard).core.stop_waiting(waiter.request.db, key, waiter.id);
        }
    }

    /// Those who wait for shards that this node has ceased to serve since are to wait where these are served now.
    pub(super) fn call_back_moved(&mut self) {
        if self.pending.blocked == 0 {
            return;
        }
        let is_as_it_was = |(shard, epoch): &(ShardId, Epoch)| {
            self.is_here(*shard) && self.topology.shard(*shard).epoch == *epoch
        };
        let has_moved = |waiter: &&Arc<Waiter>| !waiter.shards.iter().all(is_as_it_was);
        let blocked = self.pending.iter().filter_map(|(_, pending)| match &pending.state {
            State::Blocked(waiter) => Some(waiter),
            _ => None,
        });
        let moved: Vec<Arc<Waiter>> = blocked.filter(has_moved).cloned().collect();
        for waiter in moved {
            if self.take_out(&waiter) {
                self.hold(waiter.pending);
            }
        }
    }

    /// Serves those who wait for keys that have changed, until nobody finds anything any more. It ends, since each who
    /// is served does not wait any more. Where a shard is not served, that is put off until [`Router::retry_unrouted`].
    pub(super) fn serve_ready(&mut self) {
        if std::mem::replace(&mut self.serving, true) {
            return;
        }
        // The changes that follow are made by the blocked clients, not by the client that has woken them.
        let writer = self.writer.take();
        while let Some(ready) = self.ready.pop_front() {
            let mut after = WaiterId::FIRST;
            loop {
                match self.serve_next(&ready, after) {
                    Next::Tried(id) => after = id,
                    Next::Nobody => break,
                    Next::NotServing => {
                        self.put_off.insert(ready);
                        break;
                    }
                }
            }
        }
        (self.serving, self.writer) = (false, writer);
    }

    /// Runs the request of the first who waits for a key behind waiter `after`.
    fn serve_next(&mut self, ready: &Ready, after: WaiterId) -> Next {
        let (node, parking, settings) = (self.node.clone(), self.parking.clone(), self.settings.clone());
        let db = ready.key.db;
        let key = node.store.key(&ready.key.name);
        let mut ids: SmallVec<[ShardId; 2]> = smallvec![ready.shard];
        loop {
            let mut guards: SmallVec<[_; 2]> = ids.iter().map(|id| node.store.lock(*id)).collect();
            let Some(core) = core_of(&mut guards, ready.shard).filter(|core| core.has_waiters(db, key))
            else {
                return Next::Nobody;
            };
            if core.role != Role::Primary || core.refuses(key) || !node.lease.holds(self.now.boot) {
                return Next::NotServing;
            }
            let kind = self.kind_of(&mut guards, db, key);
            let core = core_of(&mut guards, ready.shard);
            let next = core.and_then(|core| core.next_waiter(db, key, kind, after));
            let Some(id) = next else { return Next::Nobody };
            let Some(waiter) = parking.get(id) else {
                // It went while a worker had the shard.
                if let Some(core) = core_of(&mut guards, ready.shard) {
                    core.stop_waiting(db, key, id);
                }
                return Next::Tried(id);
            };
            let keys = waiter.keys_with(key, &node.store);
            let mut needed: SmallVec<[ShardId; 2]> =
                keys.iter().map(|key| node.store.shard_of(key.slot)).collect();
            needed.sort_unstable();
            needed.dedup();
            if needed != ids {
                // In ascending order, from the beginning; who is next may be another one by then.
                ids = needed;
                continue;
            }
            let is_served = guards.iter().all(|shard| shard.core.role == Role::Primary);
            if !is_served || is_held(&node, &guards, &keys, false) {
                return Next::NotServing;
            }
            let mut waits = lock(&waiter.waits);
            // Without a permit it keeps its place, and is checked again at the next renewal.
            if !*waits || waiter.permit.as_ref().is_some_and(|permit| !permit.allows(&node)) {
                return Next::Tried(id);
            }
            let request = waiter.request.as_request();
            if let Err(error) = self.check_user(&request) {
                *waits = false;
                drop((waits, guards));
                self.leave(&waiter);
                let mut out = Reply::new(request.resp);
                out.error(&error);
                self.hand_over(&waiter, out, LogPositions::new());
                return Next::Tried(id);
            }
            let Some(Blocking { handler, .. }) = waiter.blocking() else { return Next::Tried(id) };
            let before: SmallVec<[_; 2]> = guards.iter().map(|shard| shard.core.log.end()).collect();
            guards.iter_mut().for_each(|shard| shard.core.log.begin_group());
            let (random, access) = (self.dice.roll(), self.access(request.silent));
            let mut shards: Vec<&mut Shard> = guards.iter_mut().map(|guard| &mut **guard).collect();
            let locked = Locked::new(&mut shards, node.store.slots_per_shard());
            let mut out = Reply::new(request.resp);
            let opened = Db::new(locked, db, self.now.wall, access);
            let limits = &settings.limits;
            let mut cx = Cx { db: opened, keys: &keys, out: &mut out, random, limits, waited: true };
            let done = dispatch::run(handler, &mut cx, request.args);
            self.lookups.add(cx.db.lookups());
            waiter.retry_at.fetch_min(cx.db.retry_at.unwrap_or(u64::MAX), Ordering::Relaxed);
            let served = done != Done::Waits;
            *waits = !served;
            drop(waits);
            let (mut written, mut changes) = (LogPositions::new(), Changes::new());
            for (guard, before) in guards.iter_mut().zip(before) {
                guard.core.log.end_group();
                self.logged |= settle(&node, guard, before, &mut written, &mut self.ready);
                changes.extend(take_changes(guard));
            }
            drop(guards);
            self.tell_changes(Some((request.command, request.args)), &changes);
            if served {
                self.ran = true;
                self.leave(&waiter);
                self.hand_over(&waiter, out, written);
            }
            return Next::Tried(id);
        }
    }

    /// The type of what a key holds, whose shard is locked.
    fn kind_of(&self, guards: &mut [MutexGuard<'_, Shard>], db: u8, key: Key<'_>) -> Option<Kind> {
        let mut shards: Vec<&mut Shard> = guards.iter_mut().map(|guard| &mut **guard).collect();
        let locked = Locked::new(&mut shards, self.node.store.slots_per_shard());
        let db = Db::new(locked, db, self.now.wall, Default::default());
        Some(db.inspect(key)?.value().kind())
    }

    /// Passes a reply on to the loop that the waiter came by.
    fn hand_over(&mut self, waiter: &Waiter, reply: Reply, written: LogPositions) {
        if waiter.home == self.index {
            return self.answer_blocked(waiter.pending, reply, written);
        }
        let mailbox = &self.parking.mailboxes[waiter.home];
        lock(&mailbox.served).push((waiter.pending, reply, written));
        mailbox.wake.notify_one();
    }

    /// Passes on the replies for those whom other loops have served, and what workers have done.
    pub fn take_served(&mut self) {
        let parking = Arc::clone(&self.parking);
        let served = std::mem::take(&mut *lock(&parking.mailboxes[self.index].served));
        self.ran |= !served.is_empty();
        for (id, reply, written) in served {
            self.answer_blocked(id, reply, written);
        }
        let finished = std::mem::take(&mut *lock(&parking.mailboxes[self.index].finished));
        for (task, number, result) in finished {
            self.finish_work(task, number, result);
        }
    }

    /// Answers one who came by this loop and was served.
    fn answer_blocked(&mut self, id: PendingId, reply: Reply, written: LogPositions) {
        let is_blocked =
            self.pending.get(id).is_some_and(|pending| matches!(pending.state, State::Blocked(_)));
        debug_assert!(is_blocked, "a served request was answered before");
        self.finish(id, Answer { reply: reply.into_bytes(), written, walked: None });
    }
}

fn core_of<'a>(guards: &'a mut [MutexGuard<'_, Shard>], shard: ShardId) -> Option<&'a mut Core> {
    guards.iter_mut().map(|guard| &mut guard.core).find(|core| core.id == shard)
}

#[cfg(test)]
impl Router {
    /// How many wait on this node, as all loops know them.
    pub(super) fn waiters(&self) -> usize {
        let all = lock(&self.parking.waiters).len();
        assert_eq!(self.node.parked.load(Ordering::Relaxed), all);
        all
    }
}
