//! Running a request on this node, under the locks of its shards.

use std::{collections::VecDeque, sync::MutexGuard};

use ringfort_cluster::{Offset, ShardId};
use ringfort_protocol::Args;
use smallvec::SmallVec;

use super::{
    ConnKey, LogPositions, PendingId, Request, Router, Seen, USUAL_SHARDS,
    atomic::Guards,
    blocking::Ready,
    combine::{combine, gather_of},
    room::Room,
};
use crate::{
    clients::Pause,
    commands::{
        Blocking, Command, CommandError, Cx, Done, Flags, Handler, Reply, Run, Spread, dispatch,
        events::{Changes, take_changes},
        external::External,
        generic::{awaited::left_to_try, on_shards::OnShards},
        long::LONG_BYTES,
        transactions::request::Call,
    },
    env::Now,
    node::Node,
    store::{Access, Db, Key, Locked, Role, Shard},
};

/// Keys of one command whose memory is asked for before it runs, at most: more would push out of the processor's caches
/// what was asked for first.
const PREFETCHED: usize = 128;

/// What came of an attempt to run a request here.
#[derive(Debug, PartialEq)]
pub enum Executed {
    /// It was run, and has written so far. Its reply, or its error, is in the output.
    Done(LogPositions),
    /// Nothing was run: this node does not serve one of the shards at this moment, memory has to be freed first, or
    /// replicas have to catch up.
    NotServing,
    /// There is nothing for it yet, or it takes several turns of the loop. If it is in the table, it will be answered
    /// later; if not, it has left no trace.
    Waits,
}

/// A command of data that has one key.
struct Single<'a> {
    command: &'static Command,
    handler: Handler,
    args: Args<'a>,
    key: Key<'a>,
    db: u8,
    silent: bool,
}

/// A shard before a command ran on it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Before {
    /// How far its log reaches.
    end: Offset,
    changes: u64,
}

impl Before {
    fn of(shard: &Shard) -> Self {
        Self { end: shard.core.log.end(), changes: shard.core.changes }
    }

    /// Whether the shard is to be [settled](settle): it has changed, or somebody is to be told of its keys. An eviction
    /// may have left it to this command to tell them.
    fn needs_settling(self, shard: &mut Shard) -> bool {
        self != Self::of(shard) || !shard.core.touched.get_mut().is_empty() || shard.core.has_changed()
    }
}

impl Router {
    /// Runs a request whose keys are all on this node, as the topology has it, and serves those who waited for what it
    /// has changed. `id` names it in the table, if it is to wait where there is nothing for it yet.
    pub fn execute(
        &mut self,
        request: &Request<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let executed = self.execute_alone(request, keys, id, out);
        if !self.ready.is_empty() {
            self.serve_ready();
        }
        executed
    }

    fn execute_alone(
        &mut self,
        request: &Request<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        // Without it, only what a copy can tell is told, and only to those who asked for that.
        let has_lease = self.node.lease.holds(self.now.boot);
        if !has_lease && (!request.replica || keys.is_empty()) {
            return Executed::NotServing;
        }
        self.ran |= has_lease;
        if self.is_throttled(request, keys, id) {
            return Executed::NotServing;
        }
        // A blocked command passed the memory check on arrival.
        if request.command.flags.has(Flags::DENYOOM) && !request.waited {
            match self.room_for(keys) {
                Room::Free => {}
                Room::Later => return Executed::NotServing,
                Room::Full => {
                    out.error(&CommandError::OutOfMemory);
                    return Executed::Done(LogPositions::new());
                }
            }
        }
        match request.command.run {
            Run::Script(_) if !request.command.flags.has(Flags::READONLY) && self.make_room(keys) => {
                return Executed::NotServing;
            }
            // Only a PREPARE may wait for memory, and it asks again under the lock.
            Run::InShard(_) => _ = self.make_room(&[]),
            _ => {}
        }
        if request.command.looks_at_all
            && !request.replica
            && self.takes_long(request.args, request.command, request.db, keys)
        {
            return self.run_on_worker(id);
        }
        match request.command.run {
            Run::Data(handler) if keys.len() == 1 => self.execute_one(handler, request, keys[0], out),
            Run::Blocking(Blocking { handler, .. })
                if keys.len() == 1 && !request.waits && !request.waited =>
            {
                self.execute_one(handler, request, keys[0], out)
            }
            Run::Data(_) if request.command.spread == Spread::Cursor => self.execute_scan(request, out),
            Run::Data(handler) | Run::External(External { run: handler, .. }) => {
                self.execute_several(handler, request, keys, None, out)
            }
            Run::Blocking(Blocking { handler, .. }) => self.execute_several(handler, request, keys, id, out),
            Run::EachShard(_) | Run::OnShards if let Some(shards) = self.shards_to_walk(request) => {
                if let Some(id) = id {
                    self.walk(id, request, shards);
                }
                Executed::Waits
            }
            Run::EachShard(handler) => {
                let mine: Vec<_> =
                    (0..self.node.store.shards()).map(ShardId).filter(|id| self.is_here(*id)).collect();
                self.execute_each(handler, request, &mine, out)
            }
            Run::OnShards => match OnShards::parse(request.args, self.node.store.shards()) {
                Ok(OnShards { shards, command, handler, args }) => {
                    self.execute_each(handler, &Request { command, args, ..*request }, &shards, out)
                }
                Err(error) => {
                    out.error(&error);
                    Executed::Done(LogPositions::new())
                }
            },
            Run::Atomic => self.execute_atomic(request, keys, id, out),
            Run::Script(_) => self.execute_script(request, keys, id, out),
            Run::Scripts(about) => self.ask_about_scripts(about, request, id, out),
            Run::Node(handler) => {
                handler(&self.node, request.args, out);
                Executed::Done(LogPositions::new())
            }
            Run::Replicated => self.await_replicas(request, id, out),
            Run::InShard(ask) => self.answer_in_shard(ask, request, id, out),
            // It always runs as a task.
            Run::Migrate => Executed::NotServing,
            Run::Container | Run::Session(_) | Run::Control | Run::Wait | Run::Transaction(_) => {
                Executed::NotServing
            }
        }
    }

    /// Whether nothing keeps commands from the short path: no CLIENT PAUSE, and this node holds its lease. It stays so
    /// until something else than such commands is run.
    pub fn is_undisturbed(&self) -> bool {
        self.pause == Pause::Nothing && self.node.lease.holds(self.now.boot) && !self.stops_writes()
    }

    /// Whether clients may not write, since the last snapshot could not be saved.
    pub fn stops_writes(&self) -> bool {
        self.settings.stop_writes_on_bgsave_error
            && !self.settings.save.is_empty()
            && self.node.snapshots.has_failed()
    }

    /// Runs a command of data with one key for connection `conn`, while [nothing is in its way](Router::is_undisturbed).
    /// `None`, and nothing was run, if it is none, or its shard is not served here at this moment, or an earlier request
    /// of the connection for that shard is not answered yet: then the command is for [`Router::execute`].
    pub fn execute_short(
        &mut self,
        conn: ConnKey,
        seen: &Seen<'_>,
        db: u8,
        silent: bool,
        out: &mut Reply,
    ) -> Option<LogPositions> {
        let (command, handler, key) = (seen.command?, seen.handler?, seen.key?);
        let shard = self.node.store.shard_of(key.slot);
        if !self.is_here(shard) || self.order.has(conn, shard) {
            return None;
        }
        if command.looks_at_all && self.takes_long(seen.args, command, db, &[key]) {
            return None;
        }
        if command.flags.has(Flags::WRITE) && self.must_wait_for_replicas(&[key], None) {
            return None;
        }
        self.ran = true;
        if command.flags.has(Flags::DENYOOM) {
            match self.room_for(&[key]) {
                Room::Free => {}
                Room::Later => return None,
                Room::Full => {
                    out.error(&CommandError::OutOfMemory);
                    return Some(LogPositions::new());
                }
            }
        }
        let single = Single { command, handler, args: seen.args, key, db, silent };
        let written = self.run_single(&single, |_, _, shard| shard.core.role == Role::Primary, out);
        if !self.ready.is_empty() {
            self.serve_ready();
        }
        written
    }

    /// Whether a command takes longer than an event loop should, by the size of its values.
    fn takes_long(&self, args: Args<'_>, command: &Command, db: u8, keys: &[Key<'_>]) -> bool {
        let store = &self.node.store;
        let bytes = |key: &Key<'_>| store.lock_keys(store.shard_of(key.slot)).bytes_of(db, *key);
        command.takes_long(keys.iter().map(bytes).sum(), args)
    }

    /// The same, under the locks of the shards. Those that are not locked do not count.
    pub(super) fn takes_long_locked(&self, guards: &Guards<'_>, call: &Call<'_>) -> bool {
        if matches!(call.command.run, Run::Script(_)) {
            return call.args.iter().map(<[u8]>::len).sum::<usize>() > LONG_BYTES;
        }
        if !call.command.looks_at_all {
            return false;
        }
        let bytes = |key: &Key<'_>| {
            let shard = self.node.store.shard_of(key.slot);
            let at = guards.binary_search_by_key(&shard, |guard| guard.core.id);
            at.map_or(0, |at| guards[at].bytes_of(call.db, *key))
        };
        let keys = self.keys(call.command, call.args);
        call.command.takes_long(keys.iter().map(bytes).sum(), call.args)
    }

    fn execute_one(
        &mut self,
        handler: Handler,
        request: &Request<'_>,
        key: Key<'_>,
        out: &mut Reply,
    ) -> Executed {
        let Request { command, args, db, silent, .. } = *request;
        let single = Single { command, handler, args, key, db, silent };
        let written = self.run_single(&single, |node, now, shard| serves(node, now, shard, request), out);
        written.map_or(Executed::NotServing, Executed::Done)
    }

    /// Runs a command on the data of its one key, if `serves` says under the lock that its shard is served.
    #[inline]
    fn run_single(
        &mut self,
        single: &Single<'_>,
        serves: impl FnOnce(&Node, Now, &Shard) -> bool,
        out: &mut Reply,
    ) -> Option<LogPositions> {
        let Single { command, handler, args, key, db, silent } = *single;
        let (random, access) = (self.dice.roll(), self.access(silent));
        let Self { node, settings, now, logged, lookups, ready, fence, .. } = self;
        let mut guard = node.store.lock_keys(node.store.shard_of(key.slot));
        if !serves(node, *now, &guard) || guard.core.refuses(key) || fence.stops(node, command) {
            return None;
        }
        let before = Before::of(&guard);
        guard.core.log.begin_group();
        let slots = node.store.slots_per_shard();
        let mut locked = [&mut *guard];
        let db = Db::new(Locked::new(&mut locked, slots), db, now.wall, access);
        let mut cx = Cx { db, keys: &[key], out, random, limits: &settings.limits, waited: false };
        if command.flags.has(Flags::FAST) || command.flags.has(Flags::WRITE) {
            dispatch::run(handler, &mut cx, args);
        } else {
            run_bounded(node, command, handler, &mut cx, args);
        }
        lookups.add(cx.db.lookups());
        guard.core.log.end_group();
        let (mut written, mut told) = (LogPositions::new(), Changes::new());
        if before.needs_settling(&mut guard) {
            *logged |= settle(node, &mut guard, before.end, &mut written, ready);
            told = take_changes(&mut guard);
        }
        drop(guard);
        if !told.is_empty() {
            self.tell_changes(Some((command, args)), &told);
        }
        Some(written)
    }

    fn execute_several(
        &mut self,
        handler: Handler,
        request: &Request<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let (node, settings) = (self.node.clone(), self.settings.clone());
        let mut ids = self.needed(request, keys);
        ids.sort_unstable();
        ids.dedup();
        let mut guards: Guards<'_> = ids.iter().map(|id| node.store.lock(*id)).collect();
        let is_served = guards.iter().all(|shard| serves(&node, self.now, shard, request));
        let finds_keys = matches!(request.command.run, Run::External(_));
        if !is_served || is_held(&node, &guards, keys, finds_keys) || self.fence.stops(&node, request.command)
        {
            return Executed::NotServing;
        }
        let before: SmallVec<[_; USUAL_SHARDS]> = guards.iter().map(|guard| Before::of(guard)).collect();
        guards.iter_mut().for_each(|shard| shard.core.log.begin_group());
        let (random, access) = (self.dice.roll(), self.access(request.silent));
        let mut shards: Vec<&mut Shard> = guards.iter_mut().map(|guard| &mut **guard).collect();
        let locked = Locked::new(&mut shards, node.store.slots_per_shard());
        let db = Db::new(locked, request.db, self.now.wall, access);
        if keys.len() > 1 {
            db.prefetch(&keys[..keys.len().min(PREFETCHED)]);
        }
        let mark = out.mark();
        let left = request.waited.then(|| left_to_try(&db, request.command, request.args, keys));
        let keys = left.as_deref().unwrap_or(keys);
        let (limits, waited) = (&settings.limits, request.waited);
        let mut cx = Cx { db, keys, out, random, limits, waited };
        let done = if keys.is_empty() && waited {
            cx.out.null_array();
            Done::Waits
        } else {
            run_bounded(&node, request.command, handler, &mut cx, request.args)
        };
        let mut waits = done == Done::Waits && request.waits;
        let lasting = match request.command.run {
            Run::Blocking(blocking) if waits => (blocking.lasting)(&cx, request.args),
            _ => None,
        };
        let retry_at = cx.db.retry_at;
        // Without an id to wait by, it is run once more, and tells then what it has not found.
        if waits && id.is_none() {
            cx.db.forget_misses();
        } else {
            self.lookups.add(cx.db.lookups());
        }
        if waits {
            out.rewind(mark);
            // Under the locks: whoever changes a key after this finds it parked.
            if let Some(id) = id
                && let Err(error) = self.block(id, request, lasting.as_ref(), retry_at, &mut guards)
            {
                out.error(&error);
                waits = false;
            }
        }
        let (mut written, mut changes) = (LogPositions::new(), Changes::new());
        for (guard, before) in guards.iter_mut().zip(before) {
            guard.core.log.end_group();
            if before.needs_settling(guard) {
                self.logged |= settle(&node, guard, before.end, &mut written, &mut self.ready);
                changes.extend(take_changes(guard));
            }
        }
        drop(guards);
        self.tell_changes(Some((request.command, request.args)), &changes);
        if waits { Executed::Waits } else { Executed::Done(written) }
    }

    /// Runs a command once for each of these shards, in ascending order, and puts the replies together. All are locked
    /// meanwhile: either all are served, or nothing is run.
    fn execute_each(
        &mut self,
        handler: Handler,
        request: &Request<'_>,
        shards: &[ShardId],
        out: &mut Reply,
    ) -> Executed {
        let node = self.node.clone();
        let mut guards: Guards<'_> = shards.iter().map(|id| node.store.lock(*id)).collect();
        let writes = request.command.flags.has(Flags::WRITE);
        let is_served = guards.iter().all(|shard| shard.core.role == Role::Primary);
        if !is_served
            || (writes && is_held(&node, &guards, &[], true))
            || self.fence.stops(&node, request.command)
        {
            return Executed::NotServing;
        }
        let mut written = LogPositions::new();
        self.run_each(handler, request, &mut guards, out, &mut written);
        drop(guards);
        if writes {
            self.tell_all_changed();
        }
        Executed::Done(written)
    }

    /// Runs a command once for each of these shards, and combines the replies.
    pub(super) fn run_each(
        &mut self,
        handler: Handler,
        request: &Request<'_>,
        guards: &mut Guards<'_>,
        out: &mut Reply,
        written: &mut LogPositions,
    ) {
        let (node, settings) = (self.node.clone(), self.settings.clone());
        let (mut replies, mut weights) = (Vec::new(), Vec::new());
        for guard in guards {
            let before = guard.core.log.end();
            let (random, access) = (self.dice.roll(), self.access(request.silent));
            let slots = node.store.slots_per_shard();
            let mut locked = [&mut **guard];
            let db = Db::new(Locked::new(&mut locked, slots), request.db, self.now.wall, access);
            let mut part = Reply::new(request.resp);
            let (keys, limits) = (&[], &settings.limits);
            let mut cx = Cx { db, keys, out: &mut part, random, limits, waited: false };
            let result = handler(&mut cx, request.args);
            self.lookups.add(cx.db.lookups());
            let done = match result {
                Ok(done) => done,
                Err(error) => return out.error(&error),
            };
            debug_assert!(done != Done::Changed, "a command without a key logs its own effects");
            // A run that may restart is settled at its end: until then, its log may be truncated.
            if self.attempt.is_none() {
                self.logged |= settle(&node, guard, before, written, &mut self.ready);
            }
            replies.push(part.into_bytes());
            weights.push(guard.len(request.db));
        }
        combine(gather_of(request.command), &replies, &weights, out, self.dice.roll());
    }

    /// How a command marks the keys that it uses; not at all if it is `silent`.
    pub(super) fn access(&mut self, silent: bool) -> Access {
        let lfu = self.settings.policy.is_lfu();
        Access {
            now: self.now.wall,
            lfu,
            log_factor: self.settings.lfu_log_factor,
            decay_minutes: self.settings.lfu_decay_time,
            turn: self.settings.policy.is_s3fifo().then(|| self.node.store.admission.now()),
            dice: if lfu { self.dice.roll() as u32 } else { 0 },
            silent,
        }
    }
}

/// Runs a handler. The reply of a read becomes an error before it takes more memory than the system can spare. That of a
/// write is never cut short, since it may hold the only copy of what was removed.
pub(super) fn run_bounded(
    node: &Node,
    command: &Command,
    handler: Handler,
    cx: &mut Cx<'_>,
    args: Args<'_>,
) -> Done {
    if command.flags.has(Flags::WRITE) {
        return dispatch::run(handler, cx, args);
    }
    let mark = cx.out.begin_bounded(node.memory.allowance().for_one_buffer());
    let done = dispatch::run(handler, cx, args);
    cx.out.end_bounded(mark);
    done
}

/// Notes what a shard has become, before it is unlocked: how far its log reaches now, what has expired, and who may be
/// served. Returns whether there is something for replication.
pub(super) fn settle(
    node: &Node,
    shard: &mut Shard,
    before: Offset,
    written: &mut LogPositions,
    ready: &mut VecDeque<Ready>,
) -> bool {
    let id = shard.core.id;
    if shard.core.has_changed() {
        ready.extend(shard.core.take_changed().into_iter().map(|key| Ready { shard: id, key }));
    }
    let end = shard.core.log.end();
    let mut logged = false;
    if end != before {
        debug_assert!(end > before, "a log only grows under a command");
        debug_assert!(shard.core.role == Role::Primary, "only a primary logs the effects of commands");
        written.push((shard.core.id, shard.core.epoch, end));
        if shard.core.log.is_kept() {
            node.store.grown.add(shard.core.id);
            logged = true;
        }
    }
    if shard.core.expired > 0 {
        node.stats.expired.add(std::mem::take(&mut shard.core.expired).into());
    }
    if shard.core.expired_fields > 0 {
        node.stats.expired_fields.add(std::mem::take(&mut shard.core.expired_fields).into());
    }
    node.store.settle(shard);
    logged
}

/// Whether one of these keys is not served at the moment; or, for what needs `all` keys of the locked shards, whether a
/// transaction holds any.
pub(super) fn is_held(node: &Node, shards: &[MutexGuard<'_, Shard>], keys: &[Key<'_>], all: bool) -> bool {
    if shards.iter().all(|shard| shard.core.is_open()) {
        return false;
    }
    if all && shards.iter().any(|shard| shard.core.is_any_held()) {
        return true;
    }
    keys.iter().any(|key| {
        let shard = shards.binary_search_by_key(&node.store.shard_of(key.slot), |shard| shard.core.id);
        // Where its shard is not locked, the slot rule has changed since the shards were chosen.
        shard.map_or(true, |index| shards[index].core.refuses(*key))
    })
}

fn serves(node: &Node, now: Now, shard: &Shard, request: &Request<'_>) -> bool {
    match shard.core.role {
        Role::Primary => node.lease.holds(now.boot),
        Role::Replica => request.replica && !node.lease.is_fenced(),
        Role::Absent | Role::Sealed => false,
        Role::Lent => {
            node.snapshots.loads.want(shard.core.id);
            false
        }
    }
}
