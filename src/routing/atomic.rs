//! Transactions on this node: all commands run under the locks of all shards that they need, so nobody sees a part of
//! them. What they log in one shard is one group, which a replica gets as a whole.

use std::sync::MutexGuard;

use ringfort_cluster::{SLOTS, ShardId};
use smallvec::SmallVec;

use super::{
    ConnKey, Executed, Key, PendingId, Request, Router, ShardIds, USUAL_SHARDS,
    attempt::{Attempt, Begun, TOO_LATE, Why, begin},
    execute::{is_held, run_bounded, settle},
    failures::{Failures, Outcome},
    frame::LogPositions,
    room::Room,
    scripts::Habit,
    trace::Recorder,
};
use crate::{
    clients::PortKind,
    commands::{
        CommandError, Cx, Flags, Reply, Run, Spread,
        error::is_error,
        events::{Changes, take_changes},
        generic::scan::{Found, Scan},
        transactions::request::{Call, Condition, Holds, NO_MEMORY, Transaction},
    },
    env::random::Dice,
    node::Node,
    store::{Db, Locked, Point, Role, Shard},
    telemetry::commandlog::{Kind, kept},
};

/// The locked shards of a command or of a transaction, in ascending order.
pub(super) type Guards<'a> = SmallVec<[MutexGuard<'a, Shard>; USUAL_SHARDS]>;

/// Most transactions have no more commands than this.
const USUAL_CALLS: usize = 16;

impl Moment {
    pub(super) fn new(now: u64, seed: u64) -> Self {
        Self { now, seed, dice: Dice::new(seed), reached: None, are_effects: false }
    }
}

/// What the commands of a transaction are run with, so that they do the same if another node has to run them again.
pub(super) struct Moment {
    /// The time, in Unix milliseconds.
    pub(super) now: u64,
    /// What the random numbers of scripts begin with.
    pub(super) seed: u64,
    /// What they choose by.
    pub(super) dice: Dice,
    /// When the last of them ended, by the clock of the router's stopwatch; `None` if something else has come between.
    pub(super) reached: Option<u64>,
    /// The commands are effects of others, which are told of elsewhere.
    pub(super) are_effects: bool,
}

impl Router {
    /// The shards that a transaction needs.
    pub(super) fn needed_by(&self, request: &Request<'_>, keys: &[Key<'_>]) -> ShardIds {
        let calls = Transaction::parse(request.args).map(|transaction| transaction.calls).unwrap_or_default();
        self.needed_by_calls(&calls, request, keys)
    }

    pub(super) fn needed_by_calls(
        &self,
        calls: &[Call<'_>],
        request: &Request<'_>,
        keys: &[Key<'_>],
    ) -> ShardIds {
        let store = &self.node.store;
        if calls.iter().any(Call::is_of_all) {
            // Clients of the cluster port ask each node for what it has itself.
            let is_asked = |id: &ShardId| request.door != PortKind::Cluster || self.is_here(*id);
            return (0..store.shards()).map(ShardId).filter(is_asked).collect();
        }
        let mut shards: ShardIds = keys.iter().map(|key| store.shard_of(key.slot)).collect();
        for call in calls.iter().filter(|call| matches!(call.command.run, Run::External(_))) {
            let view = Request { command: call.command, args: call.args, ..*request };
            shards.extend(self.needed(&view, &[]));
        }
        shards
    }

    /// Runs the commands of a transaction of connection `conn` at once, if all of its keys are in one shard of this node, and
    /// no earlier request for it is under way. If not, nothing was done.
    pub fn exec_here<'a>(
        &mut self,
        conn: ConnKey,
        request: &Request<'_>,
        conditions: &'a [Condition],
        calls: impl Iterator<Item = Call<'a>>,
        out: &mut Reply,
    ) -> Option<LogPositions> {
        let holds = conditions.iter().map(|condition| (condition.db, condition.holds)).collect();
        let mut transaction = Transaction { conditions: holds, calls: Vec::with_capacity(USUAL_CALLS) };
        transaction.calls.extend(calls);
        let calls = &transaction.calls;
        let own = conditions.iter().map(|condition| condition.name.as_slice());
        let names = own.chain(calls.iter().flat_map(|call| call.command.names(call.args)));
        let mut keys = Vec::with_capacity(conditions.len() + calls.len());
        keys.extend(names.map(|name| self.node.store.key(name)));
        let shard = self.node.store.shard_of(keys.first()?.slot);
        let is_alone = keys.iter().all(|key| self.node.store.shard_of(key.slot) == shard);
        let is_plain = |call: &Call<'_>| {
            !call.is_of_all() && matches!(call.command.run, Run::Data(_) | Run::Blocking(_))
        };
        let is_for_cluster = request.door == PortKind::Cluster;
        if !is_alone || is_for_cluster || !calls.iter().all(is_plain) {
            return None;
        }
        if !self.is_here(shard) || self.order.has(conn, shard) || !self.node.lease.holds(self.now.boot) {
            return None;
        }
        self.ran = true;
        match self.execute_calls(request, &transaction, &keys, None, out) {
            Executed::Done(written) => {
                if !self.ready.is_empty() {
                    self.serve_ready();
                }
                Some(written)
            }
            Executed::NotServing | Executed::Waits => None,
        }
    }

    /// Runs a transaction, unless a watched key has changed: then the reply is null.
    pub(super) fn execute_atomic(
        &mut self,
        request: &Request<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let transaction = match Transaction::parse(request.args) {
            Ok(transaction) => transaction,
            Err(error) => return refuse(&error, out),
        };
        self.execute_calls(request, &transaction, keys, id, out)
    }

    fn execute_calls(
        &mut self,
        request: &Request<'_>,
        transaction: &Transaction<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        if self.node.store.throttles.may_apply()
            && transaction.calls.iter().any(|call| call.command.may_write())
            && self.must_wait_for_replicas(keys, id)
        {
            return Executed::NotServing;
        }
        let needs_memory = transaction.calls.iter().any(|call| call.command.flags.has(Flags::DENYOOM));
        let has_scripts = || transaction.calls.iter().any(|call| matches!(call.command.run, Run::Script(_)));
        if needs_memory {
            match self.room_for(keys) {
                Room::Free => {}
                Room::Later => return Executed::NotServing,
                Room::Full => return refuse(&NO_MEMORY, out),
            }
        } else if has_scripts() && self.make_room(keys) {
            return Executed::NotServing;
        }
        self.run_in_place(request, transaction, keys, id, out)
    }

    /// Runs the commands of a transaction under the locks of their shards, or a script. A script that needs more than
    /// these runs anew, with all that was run before it.
    pub(super) fn run_in_place(
        &mut self,
        request: &Request<'_>,
        transaction: &Transaction<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let is_script = |call: &Call<'_>| matches!(call.command.run, Run::Script(_));
        let has_scripts = transaction.calls.iter().any(is_script);
        match self.habit(&transaction.calls) {
            Some(Habit::Wanders) => return self.run_on_copies(request, id),
            Some(Habit::Long) => return self.run_on_worker(id),
            Some(Habit::Stays) | None => {}
        }
        let node = self.node.clone();
        let mut ids = self.needed_by_calls(&transaction.calls, request, keys);
        let is_of_all = transaction.calls.iter().any(|call| call.is_of_all() || call.finds_keys());
        let (seed, mut has_grown) = (self.dice.roll(), false);
        loop {
            ids.sort_unstable();
            ids.dedup();
            let mut guards: Guards<'_> = ids.iter().map(|id| node.store.lock(*id)).collect();
            let is_served = guards.iter().all(|shard| shard.core.role == Role::Primary);
            if !is_served
                || is_held(&node, &guards, keys, is_of_all)
                || self.fence.stops(&node, request.command)
            {
                return Executed::NotServing;
            }
            if transaction.calls.iter().any(|call| self.takes_long_locked(&guards, call)) {
                return self.run_on_worker(id);
            }
            let mut moment = Moment::new(self.now.wall, seed);
            self.begin_run(request);
            let mark = out.mark();
            let lookups = self.lookups.clone();
            let mut before = Begun::new();
            guards.iter_mut().for_each(|guard| begin(guard, &mut before));
            self.attempt = has_scripts
                .then(|| Attempt::start(&mut guards, std::mem::take(&mut before), None, has_grown));
            self.run_all(&node, &mut guards, request, transaction, keys, &mut moment, out);
            let mut ended = None;
            if let Some(attempt) = self.attempt.take() {
                ended = self.end_attempt(*attempt, &mut guards, &mut before);
                // What was taken back has not changed.
                guards.iter_mut().for_each(|guard| guard.core.touched.get_mut().clear());
            }
            let mut written = LogPositions::new();
            for (guard, (_, before)) in guards.iter_mut().zip(before) {
                guard.core.log.end_group();
                self.logged |= settle(&node, guard, before, &mut written, &mut self.ready);
            }
            drop(guards);
            let Some(why) = ended else {
                self.finish_run(out);
                return Executed::Done(written);
            };
            out.rewind(mark);
            self.lookups = lookups;
            match why {
                Why::Needs(shards) => {
                    ids.extend(shards);
                    has_grown = true;
                }
                Why::Unknown => return self.run_on_copies(request, id),
                Why::TooLate => return refuse(&TOO_LATE, out),
                Why::Elsewhere => {
                    self.note_habit(&transaction.calls, Habit::Wanders);
                    return self.run_on_copies(request, id);
                }
                Why::Held => return Executed::NotServing,
                Why::Long => {
                    self.note_habit(&transaction.calls, Habit::Long);
                    return self.run_on_worker(id);
                }
                Why::Refused(error) => return refuse(&error, out),
            }
        }
    }

    /// Drops what an earlier run has deferred: its messages, its errors and its trace.
    pub(super) fn begin_run(&mut self, request: &Request<'_>) {
        self.published.clear();
        self.failures = Failures::default();
        self.recorder = Recorder::new(request.trace);
    }

    /// Does what a run has deferred until it cannot restart any more. If it is traced, `out` holds nothing but its reply.
    pub(super) fn finish_run(&mut self, out: &mut Reply) {
        self.publish_left();
        let failures = std::mem::take(&mut self.failures);
        self.count_failures(failures);
        if self.recorder.is_on() {
            let reply = std::mem::replace(out, Reply::new(out.resp)).into_bytes();
            out.extend(std::mem::take(&mut self.recorder).attach(reply));
        }
    }

    /// Runs commands, if all conditions hold, until one of them must begin anew.
    #[expect(clippy::too_many_arguments, reason = "they are what commands run with")]
    pub(super) fn run_all<'g>(
        &mut self,
        node: &'g Node,
        guards: &mut Guards<'g>,
        request: &Request<'_>,
        transaction: &Transaction<'_>,
        keys: &[Key<'_>],
        moment: &mut Moment,
        out: &mut Reply,
    ) {
        if self.broken_condition(node, guards, transaction, keys, moment).is_some() {
            return out.null_array();
        }
        if matches!(request.command.run, Run::Atomic) {
            out.array(transaction.calls.len());
        }
        let mut keys = keys.get(transaction.conditions.len()..).unwrap_or_default();
        for call in &transaction.calls {
            let count = call.command.only_key().map_or_else(|| call.command.names(call.args).count(), |_| 1);
            let (own, others) = keys.split_at(count.min(keys.len()));
            keys = others;
            self.run_call(node, guards, call, own, request, moment, out);
            if self.attempt.as_ref().is_some_and(|attempt| attempt.why.is_some()) {
                return;
            }
        }
    }

    /// The first condition of a transaction that does not hold. `keys` are those of its request.
    pub(super) fn broken_condition(
        &mut self,
        node: &Node,
        guards: &mut Guards<'_>,
        transaction: &Transaction<'_>,
        keys: &[Key<'_>],
        moment: &mut Moment,
    ) -> Option<Holds> {
        let mut conditions = keys.iter().zip(&transaction.conditions);
        let broken = conditions.find(|(key, (db, holds))| {
            !self.with_locked(node, guards, *db, true, &[**key], moment, &mut Reply::default(), |cx| {
                holds.is_true(cx)
            })
        });
        broken.map(|(_, (_, holds))| *holds)
    }

    /// Runs one command of a transaction, which has these keys, and counts it.
    #[expect(clippy::too_many_arguments, reason = "they are what a command runs with")]
    pub(super) fn run_call<'g>(
        &mut self,
        node: &'g Node,
        guards: &mut Guards<'g>,
        call: &Call<'_>,
        keys: &[Key<'_>],
        request: &Request<'_>,
        moment: &mut Moment,
        out: &mut Reply,
    ) {
        let mark = out.mark();
        let began = moment.reached.unwrap_or_else(|| self.stopwatch.now(&*node.clock));
        let Call { command, args, .. } = *call;
        self.run_uncounted(node, guards, call, keys, request, moment, out);
        let ended = self.stopwatch.now(&*node.clock);
        moment.reached = Some(ended);
        let nanos = ended.saturating_sub(began);
        // The client's session counts a script that is not part of a transaction, and its error.
        let is_request = matches!((request.command.run, command.run), (Run::Script(_), Run::Script(_)));
        if !is_request {
            self.tally.call(command.number, nanos);
        } else if self.attempt.as_ref().is_some_and(|attempt| attempt.running.is_some()) {
            self.tally.add_time(command.number, nanos);
        }
        self.note_time(command, nanos);
        if !command.flags.has(Flags::SKIP_SLOWLOG) && self.settings.stands_out(Kind::Slow, nanos / 1_000) {
            self.note_command(Kind::Slow, nanos / 1_000, kept(args), String::new(), String::new());
        }
        if is_request || !is_error(out.since(mark)) {
            return;
        }
        if self.attempt.is_some() {
            self.failures.add(Some(Outcome::failed(command)), out.since(mark));
        } else {
            self.note_error(Some(command), out.since(mark));
        }
    }

    /// Runs one command of a transaction, or one of its effects.
    #[expect(clippy::too_many_arguments, reason = "they are what a command runs with")]
    pub(super) fn run_uncounted<'g>(
        &mut self,
        node: &'g Node,
        guards: &mut Guards<'g>,
        call: &Call<'_>,
        keys: &[Key<'_>],
        request: &Request<'_>,
        moment: &mut Moment,
        out: &mut Reply,
    ) {
        let Call { command, args, db } = *call;
        if let Some(attempt) = &mut self.attempt
            && command.flags.has(Flags::WRITE)
            && call.is_of_all()
            && !attempt.make_final(guards)
        {
            return;
        }
        match command.run {
            Run::Script(_) => self.run_script(node, guards, call, request, moment, out),
            Run::EachShard(handler) => {
                let view = Request { command, args, db, ..*request };
                self.run_each(handler, &view, guards, out, &mut LogPositions::new());
            }
            _ if command.spread == Spread::Cursor => self.scan_locked(guards, call, out),
            _ => {
                if let Some(handler) = command.run.handler() {
                    self.with_locked(node, guards, db, request.silent, keys, moment, out, |cx| {
                        run_bounded(node, command, handler, cx, args);
                    });
                    let mut changes = Changes::new();
                    guards.iter_mut().for_each(|guard| changes.extend(take_changes(guard)));
                    let command = (!moment.are_effects).then_some((command, args));
                    self.tell_changes(command, &changes);
                }
            }
        }
    }

    /// Lets `work` use a database of the locked shards.
    #[expect(clippy::too_many_arguments, reason = "they are what a command runs with")]
    pub(super) fn with_locked<R>(
        &mut self,
        node: &Node,
        guards: &mut Guards<'_>,
        db: u8,
        silent: bool,
        keys: &[Key<'_>],
        moment: &mut Moment,
        out: &mut Reply,
        work: impl FnOnce(&mut Cx<'_>) -> R,
    ) -> R {
        let (random, access) = (moment.dice.roll(), self.access(silent));
        let Self { settings, lookups, .. } = self;
        let (mut one, mut several);
        let shards: &mut [&mut Shard] = match &mut guards[..] {
            [guard] => {
                one = [&mut **guard];
                &mut one
            }
            guards => {
                several = guards.iter_mut().map(|guard| &mut **guard).collect::<Vec<_>>();
                &mut several
            }
        };
        let locked = Locked::new(shards, node.store.slots_per_shard());
        let db = Db::new(locked, db, moment.now, access);
        let mut cx = Cx { db, keys, out, random, limits: &settings.limits, waited: false };
        let result = work(&mut cx);
        if !moment.are_effects {
            lookups.add(cx.db.lookups());
        }
        result
    }

    fn scan_locked(&self, guards: &Guards<'_>, call: &Call<'_>, out: &mut Reply) {
        let scan = match Scan::parse(call.args) {
            Ok(scan) => scan,
            Err(error) => return out.error(&error),
        };
        let (mut found, mut next) = (Found::new(scan.count()), scan.from);
        let first = self.node.store.shard_of(next.slot);
        for shard in guards.iter().filter(|shard| shard.core.id >= first) {
            next = next.max(Point { slot: shard.slots().start, hash: 0 });
            next = scan.visit(shard, call.db, self.now.wall, next, &mut found);
            if found.left == 0 {
                break;
            }
        }
        if found.left > 0 {
            next = Point { slot: SLOTS, hash: 0 };
        }
        found.reply(next, out);
    }
}

pub(super) fn refuse(error: &CommandError, out: &mut Reply) -> Executed {
    out.error(error);
    Executed::Done(LogPositions::new())
}
