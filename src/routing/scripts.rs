//! Scripts: what a loop needs to run them, and how one runs in place, under the locks of the shards that it needs.
//!
//! A script that needs a key of another shard begins anew on copies ([`together`](super::together)); the loop remembers
//! that it wanders.

use std::{num::NonZeroUsize, sync::Arc};

use lru::LruCache;
use ringfort_cluster::ShardId;
use ringfort_protocol::{Args, Resp};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Executed, PendingId, Request, Router, ShardIds,
    atomic::{Guards, Moment},
    attempt::Why,
    execute::is_held,
    room::Room,
    script_calls::Calls,
    split::transaction,
    task::Follows,
    together::together,
};
use crate::{
    commands::{
        CommandError, Flags, Reply, Run, connection,
        error::is_error,
        long::LONG_BYTES,
        scripting::{Rules, Script, count_of_keys},
        transactions::request::{Call, Transaction},
    },
    node::Node,
    scripting::{self, Engine, Host, Interrupted, Library, LogLevel, Sha},
    store::Key,
};

/// Bytes that the scripts of one loop may use.
const LUA_MEMORY_LIMIT: usize = 256 << 20;

/// Compiled scripts that a loop keeps.
const COMPILED_LIMIT: NonZeroUsize = NonZeroUsize::new(1_000).expect("more than none");

/// Scripts of which a loop remembers how they behave.
const HABITS_LIMIT: NonZeroUsize = NonZeroUsize::new(10_000).expect("more than none");

/// How long a script may take on an event loop, in nanoseconds.
pub(super) const INLINE_NS: u64 = 2_000_000;

pub(super) const KILLED: CommandError = CommandError::other("ERR Script killed by user with SCRIPT KILL...");

/// How long a library may take while it is loaded, in nanoseconds.
const LOADING_NS: u64 = 500_000_000;

pub(super) const NO_SCRIPT: CommandError =
    CommandError::other("NOSCRIPT No matching script. Please use EVAL.");

/// What a loop needs to run scripts.
pub(super) struct Scripts {
    engine: Engine,
    /// Which version of the libraries the engine has.
    loaded: Option<(u64, u64)>,
    habits: Habits,
    recent: Option<Recent>,
}

/// How scripts behave, by a hash of their names.
struct Habits {
    all: LruCache<u64, Habit>,
    /// The one that was asked for last: often it is the next one, too.
    last: Option<(u64, Habit)>,
}

impl Habits {
    fn get(&mut self, name: u64) -> Option<Habit> {
        match self.last {
            Some((last, habit)) if last == name => Some(habit),
            _ => {
                self.last = self.all.get(&name).map(|habit| (name, *habit));
                self.last.map(|(_, habit)| habit)
            }
        }
    }

    fn put(&mut self, name: u64, habit: Habit) {
        self.last = None;
        self.all.put(name, habit);
    }

    fn forget(&mut self, name: u64) {
        self.last = None;
        self.all.pop(&name);
    }
}

/// The script that was last run by its SHA1, so that the next call of it needs no search.
struct Recent {
    /// The SHA1 as it was given.
    digits: [u8; 40],
    sha: Sha,
    text: Arc<[u8]>,
    flags: Option<scripting::Flags>,
    /// The [version](scripting::Texts::version) of the node's texts.
    version: u64,
    uses: u32,
}

/// After so many uses a script is searched for again, so that the node does not forget it.
const RECENT_USES: u32 = 1_000;

/// What a script was seen to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// It needs keys of several shards.
    Wanders,
    /// It has come to its end with the keys that it names.
    Stays,
    /// It takes too long for an event loop.
    Long,
}

/// A script or a function that is to run.
pub(super) struct Prepared<'a> {
    what: What,
    keys: Args<'a>,
    argv: Args<'a>,
    pub(super) rules: Rules,
}

impl Prepared<'_> {
    /// Detaches the script from the memory of its arguments. [`Prepared::with_args`] gives them back.
    pub(super) fn without_args(self) -> Prepared<'static> {
        let none = Args::new(&[], &[]);
        Prepared { what: self.what, keys: none, argv: none, rules: self.rules }
    }

    /// The script with the arguments of the command for which it was prepared.
    pub(super) fn with_args(self, args: Args<'_>) -> Prepared<'_> {
        let end = 3 + count_of_keys(args).unwrap_or(0);
        Prepared { what: self.what, keys: args.slice(3..end), argv: args.slice(end..), rules: self.rules }
    }
}

enum What {
    Script(Sha, Arc<[u8]>),
    /// The library, and the function.
    Function(String, String),
}

impl Default for Scripts {
    fn default() -> Self {
        let numbers = connection::REDIS_VERSION.split('.').map(|number| number.parse().unwrap_or(0));
        let mut version = [0; 3];
        version.iter_mut().zip(numbers).for_each(|(place, number)| *place = number);
        let settings = scripting::Settings { memory: LUA_MEMORY_LIMIT, compiled: COMPILED_LIMIT, version };
        let habits = Habits { all: LruCache::new(HABITS_LIMIT), last: None };
        Self { engine: Engine::new(settings), loaded: None, habits, recent: None }
    }
}

impl Scripts {
    /// Runs a script. `seed`: what its random numbers begin with.
    pub(super) fn run(
        &mut self,
        script: &Prepared<'_>,
        seed: u64,
        resp: Resp,
        host: &mut dyn Host,
    ) -> Result<Vec<u8>, Interrupted> {
        let mut reply = Vec::new();
        let (keys, argv, seed) = (script.keys, script.argv, seed as u32);
        match &script.what {
            What::Script(sha1, text) => {
                let call = scripting::Call { sha1, body: text, keys, argv, resp, seed };
                self.engine.eval(call, host, &mut reply)?;
            }
            What::Function(library, function) => {
                let call = scripting::FunctionCall { library, function, keys, argv, resp, seed };
                self.engine.call_function(call, host, &mut reply)?;
            }
        }
        Ok(reply)
    }
}

impl Router {
    /// Runs a script.
    pub(super) fn execute_script(
        &mut self,
        request: &Request<'_>,
        keys: &[Key<'_>],
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        let call = Call { command: request.command, args: request.args, db: request.db };
        self.run_in_place(request, &Transaction { conditions: Vec::new(), calls: vec![call] }, keys, id, out)
    }

    /// What is known of the scripts among these commands: of those that wander, if there are any.
    pub(super) fn habit(&mut self, calls: &[Call<'_>]) -> Option<Habit> {
        let scripts = self.scripts.as_mut()?;
        let known = calls.iter().filter_map(name_of).filter_map(|name| scripts.habits.get(name));
        known.max_by_key(|habit| (*habit == Habit::Long, *habit == Habit::Wanders))
    }

    /// Forgets what is known of scripts, or notes that they keep to their keys.
    pub(super) fn forget_habit(&mut self, calls: &[Call<'_>], stays: bool) {
        let scripts = self.scripts.get_or_insert_default();
        for name in calls.iter().filter_map(name_of) {
            match stays {
                true => scripts.habits.put(name, Habit::Stays),
                false => scripts.habits.forget(name),
            }
        }
    }

    pub(super) fn note_habit(&mut self, calls: &[Call<'_>], habit: Habit) {
        let scripts = self.scripts.get_or_insert_default();
        for name in calls.iter().filter_map(name_of) {
            scripts.habits.put(name, habit);
        }
    }

    /// Runs a script, or a transaction that has one, on copies.
    pub(super) fn run_on_copies(&mut self, request: &Request<'_>, id: Option<PendingId>) -> Executed {
        match (id, request.command.run) {
            (None, _) => {}
            (Some(id), Run::Atomic) => self.begin(id, Follows::Nothing, transaction),
            (Some(id), _) => self.begin(id, Follows::Nothing, together),
        }
        Executed::Waits
    }

    /// Whether a text is a script.
    pub(super) fn compile(&mut self, text: &[u8]) -> Result<(), CommandError> {
        let scripts = self.scripts.get_or_insert_default();
        scripts.engine.compile(&Sha::of(text), text).map(drop).map_err(CommandError::made)
    }

    /// Loads a library into the engine of this loop. The error is the text of the error reply.
    pub(super) fn load_library(&mut self, code: &[u8]) -> Result<Library, String> {
        let mut scripts = self.scripts.take().unwrap_or_default();
        // It may take the place of one that stays.
        scripts.loaded = None;
        let mut host = Loading { until: self.node.clock.boot() + LOADING_NS, router: self };
        let loaded = scripts.engine.load_library(code, &mut host);
        self.scripts = Some(scripts);
        loaded.unwrap_or_else(|Interrupted| {
            Err("ERR Error registering functions: ERR FUNCTION LOAD timeout".into())
        })
    }

    /// Has the engine of this loop know the libraries that all nodes have.
    fn load_libraries(&mut self) {
        let libraries = self.node.libraries.load();
        let scripts = self.scripts.get_or_insert_default();
        if scripts.loaded == Some(libraries.version) {
            return;
        }
        scripts.engine.forget_libraries();
        for (name, stored) in &libraries.all {
            if let Err(error) = self.load_library(&stored.code) {
                tracing::error!(library = name, %error, "a library that was loaded before cannot be loaded again");
            }
        }
        self.scripts.get_or_insert_default().loaded = Some(libraries.version);
    }

    /// The script that a command is to run: `None` if this node does not know it.
    pub(super) fn prepare_script<'a>(
        &mut self,
        call: &Call<'a>,
    ) -> Result<Option<Prepared<'a>>, CommandError> {
        let Run::Script(kind) = call.command.run else { return Err(CommandError::Syntax) };
        let args = call.args;
        let count = count_of_keys(args)?;
        let (keys, argv) = (args.slice(3..3 + count), args.slice(3 + count..));
        let (what, flags) = match kind {
            Script::Function => {
                self.load_libraries();
                let libraries = self.node.libraries.load();
                let (library, function) =
                    libraries.function(args.at(1)).ok_or(CommandError::other("ERR Function not found"))?;
                (What::Function(library.into(), function.name.clone()), Some(function.flags))
            }
            Script::Text => {
                let sha = Sha::of(args.at(1));
                let known = self.node.scripts.get(&sha);
                let is_new = known.is_none();
                let text = known.unwrap_or_else(|| args.at(1).into());
                let scripts = self.scripts.get_or_insert_default();
                let flags = scripts.engine.compile(&sha, &text).map_err(CommandError::made)?;
                if is_new {
                    self.node.scripts.put(&text);
                }
                (What::Script(sha, text), flags)
            }
            Script::Sha => match self.find_script(args.at(1))? {
                Some((sha, text, flags)) => (What::Script(sha, text), flags),
                None => return Ok(None),
            },
        };
        let only_reads = call.command.flags.has(Flags::READONLY);
        let rules = match flags {
            // Each command is judged as it comes.
            None => Rules { only_reads, ignores_memory: false },
            Some(flags) => {
                if only_reads && !flags.no_writes {
                    return Err(CommandError::other(
                        "ERR Can not execute a script with write flag using *_ro command.",
                    ));
                }
                if !flags.no_writes && !flags.allow_oom && self.is_out_of_memory(call) {
                    return Err(CommandError::OutOfMemory);
                }
                Rules { only_reads: only_reads || flags.no_writes, ignores_memory: true }
            }
        };
        Ok(Some(Prepared { what, keys, argv, rules }))
    }

    /// Whether a script, or one of its commands, is refused for lack of memory. It has waited for memory before it began.
    pub(super) fn is_out_of_memory(&mut self, call: &Call<'_>) -> bool {
        self.is_under_pressure() && self.room_for(&self.keys(call.command, call.args)) == Room::Full
    }

    /// Finds a script by its SHA1: its text and flags.
    #[expect(clippy::type_complexity, reason = "the parts are taken apart at once")]
    fn find_script(
        &mut self,
        digits: &[u8],
    ) -> Result<Option<(Sha, Arc<[u8]>, Option<scripting::Flags>)>, CommandError> {
        let texts = &self.node.scripts;
        let version = texts.version();
        let scripts = self.scripts.get_or_insert_default();
        if let Some(recent) = &mut scripts.recent
            && recent.digits == *digits
            && recent.version == version
            && recent.uses < RECENT_USES
        {
            recent.uses += 1;
            return Ok(Some((recent.sha, Arc::clone(&recent.text), recent.flags)));
        }
        let sha = Sha::parse(digits).ok_or(NO_SCRIPT)?;
        let Some(text) = texts.get(&sha) else { return Ok(None) };
        let flags = scripts.engine.compile(&sha, &text).map_err(CommandError::made)?;
        let uses = 0;
        scripts.recent = digits.try_into().ok().map(|digits| {
            let text = Arc::clone(&text);
            Recent { digits, sha, text, flags, version, uses }
        });
        Ok(Some((sha, text, flags)))
    }

    /// Runs a script under the locks of its shards.
    pub(super) fn run_script<'g>(
        &mut self,
        node: &'g Node,
        guards: &mut Guards<'g>,
        call: &Call<'_>,
        request: &Request<'_>,
        moment: &mut Moment,
        out: &mut Reply,
    ) {
        self.recorder.begin_script();
        let script = match self.prepare_script(call) {
            Ok(Some(script)) => script,
            Ok(None) => return self.begin_anew(Why::Unknown),
            Err(error) => return out.error(&error),
        };
        let mut scripts = self.scripts.take().unwrap_or_default();
        let name = name_of(call).unwrap_or_default();
        let stays = scripts.habits.get(name) == Some(Habit::Stays);
        let (seed, db) = (moment.seed, call.db);
        let rights = self.rights(request.user);
        let calls = Calls { db, rules: script.rules, rights, has_written: false, now: moment.now };
        let until = node.clock.boot() + INLINE_NS;
        let mut host = InPlace { router: self, node, guards, request: *request, moment, calls, until };
        // Where it was interrupted, it begins anew.
        if let Ok(reply) = scripts.run(&script, seed, out.resp, &mut host) {
            self.failures.end_script(&reply);
            out.extend(reply);
            if !stays && self.attempt.as_ref().is_some_and(|attempt| !attempt.has_grown) {
                scripts.habits.put(name, Habit::Stays);
            }
        }
        self.scripts = Some(scripts);
    }

    /// Ends the commands that run in place: they are to begin anew.
    fn begin_anew(&mut self, why: Why) {
        if let Some(attempt) = &mut self.attempt {
            attempt.why.get_or_insert(why);
        }
    }
}

/// By what a loop remembers a script.
fn name_of(call: &Call<'_>) -> Option<u64> {
    matches!(call.command.run, Run::Script(_)).then(|| xxh3_64(call.args.at(1)))
}

/// Runs the commands of a script under the locks of their shards.
struct InPlace<'a, 'g> {
    router: &'a mut Router,
    node: &'g Node,
    guards: &'a mut Guards<'g>,
    request: Request<'a>,
    moment: &'a mut Moment,
    calls: Calls,
    /// When it has taken too long for an event loop.
    until: u64,
}

impl InPlace<'_, '_> {
    fn end(&mut self, why: Why) -> Result<(), Interrupted> {
        self.router.begin_anew(why);
        Err(Interrupted)
    }

    /// Locks the shards that a command with these keys needs, if it may be run in place.
    fn lock(&mut self, call: &Call<'_>, keys: &[Key<'_>]) -> Result<(), Interrupted> {
        let view = Request { command: call.command, args: call.args, db: call.db, ..self.request };
        let is_of_all = call.is_of_all();
        let is_on_loop = self.router.attempt.as_ref().is_some_and(|attempt| attempt.running.is_none());
        if is_of_all && is_on_loop && call.command.flags.has(Flags::WRITE) {
            // A flush or a swap cannot be undone.
            return self.end(Why::Long);
        }
        let needed: ShardIds = match is_of_all {
            true => (0..self.node.store.shards()).map(ShardId).collect(),
            false => self.router.needed(&view, keys),
        };
        let is_locked = |guards: &Guards<'_>, id: &ShardId| {
            guards.binary_search_by_key(id, |guard| guard.core.id).is_ok()
        };
        let mut more: ShardIds = needed.into_iter().filter(|id| !is_locked(self.guards, id)).collect();
        more.sort_unstable();
        more.dedup();
        // If a node dies, replicas of different shards may have got different parts of what the script does.
        if !more.is_empty() && !self.guards.is_empty() && self.router.has_replicas() {
            return self.end(Why::Elsewhere);
        }
        if more.len() > 1 && self.router.has_replicas() || more.iter().any(|id| !self.router.is_here(*id)) {
            return self.end(Why::Elsewhere);
        }
        for id in &more {
            if !self.router.lock_more(self.node, self.guards, *id) {
                return self.end(Why::Needs(more.into_vec()));
            }
        }
        let all = is_of_all || call.finds_keys();
        if is_held(self.node, self.guards, keys, all) {
            return self.end(Why::Held);
        }
        Ok(())
    }
}

impl Host for InPlace<'_, '_> {
    fn call(&mut self, args: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Interrupted> {
        // The memory of the last reply serves again.
        let mut out = Reply { bytes: std::mem::take(reply), ..Reply::new(resp) };
        let start = out.mark();
        if let Some(call) = self.calls.next(self.router, args, &mut out) {
            let keys = self.router.keys(call.command, call.args);
            self.lock(&call, &keys)?;
            let can_move = self.router.attempt.as_ref().is_some_and(|attempt| attempt.can_move());
            if can_move && self.router.takes_long_locked(self.guards, &call) {
                self.end(Why::Long)?;
            }
            let request = Request { resp, ..self.request };
            // What the script itself has taken is not the command's.
            self.moment.reached = None;
            self.router.run_call(self.node, self.guards, &call, &keys, &request, self.moment, &mut out);
            if self.router.attempt.as_ref().is_some_and(|attempt| attempt.why.is_some()) {
                return Err(Interrupted);
            }
            // Lua gets a copy.
            if can_move && out.len_since(start) > LONG_BYTES {
                self.end(Why::Long)?;
            }
            self.calls.has_written |= call.command.flags.has(Flags::WRITE) && !is_error(&out.bytes);
        }
        *reply = out.into_bytes();
        Ok(())
    }

    fn check(&mut self) -> Result<(), Interrupted> {
        let Some(attempt) = &self.router.attempt else { return Ok(()) };
        if let Some(running) = &attempt.running {
            return if running.must_end(self.node) { self.end(Why::Refused(KILLED)) } else { Ok(()) };
        }
        if self.node.clock.boot() > self.until { self.end(Why::Long) } else { Ok(()) }
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        log(level, message);
    }

    fn may_run(&mut self, args: Args<'_>) -> Option<bool> {
        self.calls.may_run(args)
    }
}

/// What a library may ask for while it is loaded.
struct Loading<'a> {
    router: &'a Router,
    until: u64,
}

impl Host for Loading<'_> {
    fn call(&mut self, _: Args<'_>, _: Resp, _: &mut Vec<u8>) -> Result<(), Interrupted> {
        Err(Interrupted)
    }

    fn check(&mut self) -> Result<(), Interrupted> {
        if self.router.node.clock.boot() < self.until { Ok(()) } else { Err(Interrupted) }
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        log(level, message);
    }

    fn may_run(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }
}

/// `redis.log`.
pub(super) fn log(level: LogLevel, message: &[u8]) {
    let message = String::from_utf8_lossy(message);
    match level {
        LogLevel::Debug => tracing::debug!(%message, "a script says"),
        LogLevel::Verbose | LogLevel::Notice => tracing::info!(%message, "a script says"),
        LogLevel::Warning => tracing::warn!(%message, "a script says"),
    }
}
