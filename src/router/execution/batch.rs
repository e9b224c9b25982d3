//! Parses pipelined commands ahead, before the first of them runs.
//!
//! The look-ahead finds the arguments, the command and the hash of the key, and none of these is computed again. The keys
//! are prefetched together ([`Store::prefetch`]), so that a pipeline waits for memory about as long as one command does.
//! Nothing else depends on a batch: its commands run one after the other, each as if it had arrived alone.

use ringfort_protocol::{Args, Limits, Span, whole_command};
use smallvec::SmallVec;

use crate::{
    commands::{self, Command, Handler, Run},
    router::{Router, forwarding::frame},
    store::{DATABASES, Key, Store},
};

/// The most commands in a batch. Their data should fit into the L1 cache.
const BATCH_LIMIT: usize = 32;

/// A cleared batch keeps capacity for this many argument spans.
const SPANS_KEPT: usize = 4096;

/// A parsed command, with the results of the look-ahead.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// Its arguments.
    pub args: Args<'a>,
    /// Its length in the input, in bytes.
    pub len: usize,
    /// The command that its first argument names, if there is one.
    pub command: Option<&'static Command>,
    /// Its key, if it has exactly one and that can be found without further parsing.
    pub key: Option<Key<'a>>,
    /// Its handler, if it is a plain data command on that key.
    pub handler: Option<Handler>,
}

/// Commands that are parsed and have not run yet. Each event loop has one batch.
#[derive(Debug, Default)]
pub struct Batch {
    entries: Vec<Entry>,
    /// The number of entries that [`Batch::next`] has returned.
    taken: usize,
    spans: Vec<Span>,
}

/// A [`Seen`] without references to the input buffer, which the connection owns.
#[derive(Clone, Copy, Debug)]
struct Entry {
    len: usize,
    /// The start and the end of its arguments in [`Batch::spans`].
    spans: (usize, usize),
    command: Option<&'static Command>,
    key: Option<KeyArg>,
    handler: Option<Handler>,
}

/// The argument that is the key of an [`Entry`].
#[derive(Clone, Copy, Debug)]
struct KeyArg {
    index: usize,
    hash: u32,
    slot: u16,
}

impl Batch {
    /// Whether all commands were taken.
    pub fn is_over(&self) -> bool {
        self.taken == self.entries.len()
    }

    /// Takes the next command. `input` must start with that command.
    pub fn next<'a>(&'a mut self, input: &'a [u8]) -> Option<Seen<'a>> {
        let Entry { len, spans: (from, to), command, key, handler } = *self.entries.get(self.taken)?;
        self.taken += 1;
        let args = Args::new(&input[..len], &self.spans[from..to]);
        let key = key.map(|KeyArg { index, hash, slot }| Key { bytes: args.at(index), hash, slot });
        Some(Seen { args, len, command, key, handler })
    }

    /// Drops all commands, including those that were not taken.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.taken = 0;
        self.spans.clear();
        self.spans.shrink_to(SPANS_KEPT);
    }

    /// Fills the batch from the input of a client. See [`Router::look_ahead`].
    #[inline]
    fn fill(&mut self, input: &[u8], limits: &Limits, mut recent: Option<&'static Command>, store: &Store) {
        self.clear();
        let mut rest = input;
        while self.entries.len() < BATCH_LIMIT && self.push(rest, limits, recent, store) {
            let last = self.entries[self.entries.len() - 1];
            if last.command.is_none_or(|command| !is_data_command(command)) {
                break;
            }
            (rest, recent) = (&rest[last.len..], last.command);
        }
    }

    /// Fills the batch from the request frames of a peer. Returns the database of the last request, which is not validated.
    #[inline]
    fn fill_from_frames(&mut self, input: &[u8], store: &Store) -> u8 {
        self.clear();
        let (mut rest, mut recent, mut db) = (input, None, 0);
        while self.entries.len() < BATCH_LIMIT
            && let Ok(Some((body, len))) = frame::split(rest)
            && let Some(request) = frame::request(body)
            && self.push(request.command, &Limits::BETWEEN_NODES, recent, store)
        {
            (rest, recent) = (&rest[len..], self.entries[self.entries.len() - 1].command);
            db = request.db;
        }
        db
    }

    /// Parses the command at the start of `input`, and appends it. Returns `false` if there is no complete command.
    fn push(
        &mut self,
        input: &[u8],
        limits: &Limits,
        recent: Option<&'static Command>,
        store: &Store,
    ) -> bool {
        let from = self.spans.len();
        let Some(len) = whole_command(input, &mut self.spans, limits) else { return false };
        let args = Args::new(input, &self.spans[from..]);
        let command = commands::find_again(args.at(0), recent);
        let mut entry = Entry { len, spans: (from, self.spans.len()), command, key: None, handler: None };
        if let Some(command) = command.filter(|command| command.takes(args.len()))
            && let Some(index) = command.only_key().or_else(|| key_of_script(command, args))
        {
            let key = store.key(args.at(index));
            entry.key = Some(KeyArg { index, hash: key.hash, slot: key.slot });
            entry.handler = if let Run::Data(handler) = command.run { Some(handler) } else { None };
        }
        self.entries.push(entry);
        true
    }
}

impl Router {
    /// Fills `batch` with the complete commands at the start of `input`, and prefetches their keys in database `db`. Stops
    /// after a command that may change how the next one is parsed, or in which database it runs. `recent` is the previous
    /// command of the connection.
    pub fn look_ahead(
        &self,
        batch: &mut Batch,
        input: &[u8],
        limits: &Limits,
        recent: Option<&'static Command>,
        db: u8,
    ) {
        batch.fill(input, limits, recent, &self.node.store);
        self.prefetch_batch(batch, db);
    }

    /// Like [`Router::look_ahead`], for the request frames at the start of `input`.
    pub(in crate::router) fn look_ahead_at_frames(&self, batch: &mut Batch, input: &[u8]) {
        let db = batch.fill_from_frames(input, &self.node.store);
        if db < DATABASES {
            self.prefetch_batch(batch, db);
        }
    }

    /// Prefetches the local keys of a batch. If all its commands have the same key, prefetching gains nothing.
    fn prefetch_batch(&self, batch: &Batch, db: u8) {
        let store = &self.node.store;
        let keys = batch.entries.iter().filter_map(|entry| entry.key);
        let here = keys.filter(|key| self.is_here(store.shard_of(key.slot)));
        let mut here: SmallVec<[_; BATCH_LIMIT]> = here.map(|key| Key::unnamed(key.hash, key.slot)).collect();
        here.dedup_by_key(|key| key.hash);
        if here.len() > 1 {
            store.prefetch(db, &here);
        }
    }
}

/// The index of the key argument of a script that declares exactly one key.
fn key_of_script(command: &Command, args: Args<'_>) -> Option<usize> {
    (matches!(command.run, Run::Script(_)) && args.len() > 3 && args[2] == *b"1").then_some(3)
}

/// Whether a command works on data, and changes neither its connection nor the settings.
fn is_data_command(command: &Command) -> bool {
    !matches!(command.run, Run::Container | Run::Session(_) | Run::Control | Run::Wait | Run::Transaction(_))
}
