//! Client-side caching: which keys clients have read, and who is told when they change.
//!
//! A node remembers what its own clients have read, wherever the keys are. Changes come from all nodes, like messages:
//! a client that caches has subscribed to them ([`Kind::Change`](super::Kind)). When in doubt, a client is told to forget
//! a key, or everything.

use std::{
    collections::{BTreeSet, HashMap},
    num::NonZeroUsize,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use lru::LruCache;
use ringfort_protocol::{Resp, reply};
use smallvec::SmallVec;

use super::{Kind, PubSub, SUBSCRIPTION_BYTES, Tables};
use crate::{
    clients::{
        mailbox::{Bound, Mailbox, Post},
        tracking::Mode,
    },
    runtime::lock::lock,
    store::allocated,
};

/// What RESP2 calls the channel of invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Approximate bytes that a key takes in the table beside its name.
const READ_BYTES: usize = 104;

/// The clients that are told, and what they have read.
#[derive(Debug)]
pub(super) struct Tracking {
    clients: HashMap<u64, Tracker>,
    /// Who has read a key since it last changed.
    readers: LruCache<Box<[u8]>, SmallVec<[u64; 2]>>,
    /// Approximate bytes that `readers` takes, and how many it may.
    read_bytes: usize,
    most_read_bytes: usize,
    /// Who wants to know of all keys with this prefix.
    prefixes: HashMap<Box<[u8]>, BTreeSet<u64>>,
}

impl Default for Tracking {
    fn default() -> Self {
        let (clients, prefixes) = Default::default();
        Self { clients, readers: LruCache::unbounded(), read_bytes: 0, most_read_bytes: usize::MAX, prefixes }
    }
}

#[derive(Debug)]
struct Tracker {
    mode: Mode,
    /// Its own mailbox.
    mailbox: Arc<Mailbox>,
    /// It was told to forget everything, and has read nothing since. Each node tells that its keys were flushed.
    is_blank: bool,
}

impl Tracking {
    fn forget_reads(&mut self) {
        (self.readers, self.read_bytes) = (LruCache::unbounded(), 0);
    }

    pub(super) fn remove(&mut self, client: u64) {
        let Some(Tracker { mode, mailbox, .. }) = self.clients.remove(&client) else { return };
        mailbox.subscription_bytes.fetch_sub(prefix_bytes(&mode), Relaxed);
        for prefix in prefixes(&mode) {
            if let Some(clients) = self.prefixes.get_mut(&prefix) {
                clients.remove(&client);
                if clients.is_empty() {
                    self.prefixes.remove(&prefix);
                }
            }
        }
    }
}

impl Tables {
    /// Where a client is told; `None` if that is another one, which is gone or does not listen.
    fn mailbox_of<'t>(&'t self, tracker: &'t Tracker) -> Option<&'t Arc<Mailbox>> {
        match tracker.mode.redirect {
            None => Some(&tracker.mailbox),
            Some(other) => self.subscribers.get(&other).map(|subscriber| &subscriber.mailbox),
        }
    }

    /// Tells a client that a key has changed; `None`: all may have.
    fn tell_tracker(&self, client: u64, key: Option<&[u8]>, bound: Bound, now: u64) {
        let Some(tracker) = self.tracking.clients.get(&client) else { return };
        let Some(mailbox) = self.mailbox_of(tracker) else { return };
        let is_push = mailbox.client.resp.load(Relaxed) == 3;
        let (head, words): (&[u8], &[&[u8]]) = match tracker.mode.redirect {
            _ if is_push => (b">2\r\n", &[b"invalidate"]),
            // In RESP2 only a subscriber can tell this from a reply.
            Some(_) => (b"*3\r\n", &[b"message", CHANNEL]),
            None => return,
        };
        let mut post = Post { bytes: head.to_vec(), shared: Vec::new() };
        words.iter().for_each(|word| reply::bulk(&mut post.bytes, word));
        match key {
            Some(key) => {
                reply::array(&mut post.bytes, 1);
                reply::bulk(&mut post.bytes, key);
            }
            None => reply::null_array(&mut post.bytes, if is_push { Resp::V3 } else { Resp::V2 }),
        }
        // `bound` is for subscribers. The event loop of any other client applies the limit of the class `normal`.
        mailbox.put(&post, if mailbox.client.subscribes.load(Relaxed) { bound } else { Bound::NONE }, now);
    }

    /// A key has changed; `None`: all may have. `writer` is the client of this node that has changed it.
    pub(super) fn changed(&mut self, key: Option<&[u8]>, writer: Option<u64>, bound: Bound, now: u64) {
        let tracking = &mut self.tracking;
        let told: SmallVec<[u64; 4]> = match key {
            None => {
                tracking.forget_reads();
                let clients = tracking.clients.iter_mut();
                let told = clients.filter(|(_, tracker)| tracker.mode.broadcast || !tracker.is_blank);
                told.map(|(client, tracker)| {
                    tracker.is_blank = true;
                    *client
                })
                .collect()
            }
            Some(key) => {
                let readers = tracking.readers.pop(key).inspect(|_| tracking.read_bytes -= read_bytes(key));
                let readers = readers.unwrap_or_default();
                let listening = tracking.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
                readers
                    .into_iter()
                    .chain(listening.flat_map(|(_, clients)| clients.iter().copied()))
                    .collect()
            }
        };
        for client in told {
            let is_own = key.is_some() && writer == Some(client);
            if !is_own || self.tracking.clients.get(&client).is_some_and(|tracker| !tracker.mode.no_loop) {
                self.tell_tracker(client, key, bound, now);
            }
        }
    }
}

/// The prefixes by which a client is told.
fn prefixes(mode: &Mode) -> Vec<Box<[u8]>> {
    match mode {
        Mode { broadcast: false, .. } => Vec::new(),
        Mode { prefixes, .. } if prefixes.is_empty() => vec![Box::default()],
        Mode { prefixes, .. } => prefixes.clone(),
    }
}

fn read_bytes(key: &[u8]) -> usize {
    allocated(key.len()) + READ_BYTES
}

/// Approximate bytes of memory that the prefixes of a client take.
fn prefix_bytes(mode: &Mode) -> usize {
    mode.prefixes.iter().map(|prefix| prefix.len() + SUBSCRIPTION_BYTES).sum()
}

/// Figures for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Clients that are told.
    pub clients: usize,
    /// Keys that they have read.
    pub keys: usize,
    /// Prefixes of which they want to know everything.
    pub prefixes: usize,
}

impl PubSub {
    /// Begins to tell a client of changes, or does it in another way from now on.
    pub fn track(&self, client: &Arc<Mailbox>, mode: Mode) -> Result<(), super::TooMany> {
        self.subscribe(client, Kind::Change, b"")?;
        let mut tables = lock(&self.tables);
        let id = client.client.id;
        tables.tracking.remove(id);
        for prefix in prefixes(&mode) {
            tables.tracking.prefixes.entry(prefix).or_default().insert(id);
        }
        client.subscription_bytes.fetch_add(prefix_bytes(&mode), Relaxed);
        tables.tracking.clients.insert(id, Tracker { mode, mailbox: Arc::clone(client), is_blank: false });
        Ok(())
    }

    /// Tells a client no more.
    pub fn untrack(&self, client: u64) {
        lock(&self.tables).tracking.remove(client);
        self.unsubscribe(client, Kind::Change, b"");
    }

    /// How a client is told, if it is, and whether another one that is told in its place does not listen.
    pub fn tracks(&self, client: u64) -> Option<(Mode, bool)> {
        let tables = lock(&self.tables);
        let tracker = tables.tracking.clients.get(&client)?;
        Some((tracker.mode.clone(), tables.mailbox_of(tracker).is_none()))
    }

    /// Whether clients of any node want to know of changes.
    pub fn any_tracks(&self) -> bool {
        self.trackers.load(Relaxed) > 0
    }

    /// Remembers that a client reads keys. Of those that were read longest ago, it is told if there are more than `most`.
    pub fn note_reads<'k>(
        &self,
        client: u64,
        keys: impl Iterator<Item = &'k [u8]>,
        most: usize,
        (bound, now): (Bound, u64),
    ) {
        let mut tables = lock(&self.tables);
        let tracking = &mut tables.tracking;
        if let Some(tracker) = tracking.clients.get_mut(&client) {
            tracker.is_blank = false;
        }
        for key in keys {
            match tracking.readers.get_mut(key) {
                Some(readers) if readers.contains(&client) => {}
                Some(readers) => readers.push(client),
                None => {
                    tracking.readers.put(key.into(), SmallVec::from_slice(&[client]));
                    tracking.read_bytes += read_bytes(key);
                }
            }
        }
        let most = NonZeroUsize::new(most).map_or(usize::MAX, NonZeroUsize::get);
        while (tables.tracking.readers.len() > most
            || tables.tracking.read_bytes > tables.tracking.most_read_bytes)
            && let Some((key, readers)) = tables.tracking.readers.pop_lru()
        {
            tables.tracking.read_bytes -= read_bytes(&key);
            readers.iter().for_each(|client| tables.tell_tracker(*client, Some(&key), bound, now));
        }
    }

    /// Sets how many bytes the keys that clients have read may take, and forgets them all if no client tracks. Returns the
    /// bytes that they take.
    pub fn bound_reads(&self, most_bytes: usize) -> usize {
        let tracking = &mut lock(&self.tables).tracking;
        tracking.most_read_bytes = most_bytes;
        if tracking.clients.is_empty() && !tracking.readers.is_empty() {
            tracking.forget_reads();
        }
        tracking.read_bytes
    }

    /// Tells the clients of all nodes that a key has changed; `None`: that all may have.
    pub fn key_changed(&self, key: Option<&[u8]>, writer: Option<u64>, bound: Bound, now: u64) {
        let mut tables = lock(&self.tables);
        tables.changed(key, writer, bound, now);
        let Tables { audiences, peers, .. } = &mut *tables;
        let elsewhere = audiences[Kind::Change as usize].get(&b""[..]).map(|audience| &audience.elsewhere);
        let nodes: SmallVec<[_; 4]> = elsewhere.into_iter().flatten().map(|(node, _)| *node).collect();
        // Whether it is one key or all is told by the channel.
        let (channel, text) = if key.is_some() { (ONE, key.unwrap_or_default()) } else { (ALL, &b""[..]) };
        if peers.tell(&nodes, || {
            super::Item::message(Kind::Change, channel, &bytes::Bytes::copy_from_slice(text))
        }) {
            drop(tables);
            self.news.notify_one();
        }
    }

    /// Figures for INFO.
    pub fn tracking(&self) -> Figures {
        let tables = lock(&self.tables);
        let Tracking { clients, readers, prefixes, .. } = &tables.tracking;
        Figures { clients: clients.len(), keys: readers.len(), prefixes: prefixes.len() }
    }
}

/// The channels of changes between nodes: of one key, and of all.
const ONE: &[u8] = b"";
const ALL: &[u8] = b"all";

impl Tables {
    /// Another node tells of a change.
    pub(super) fn hear_change(&mut self, channel: &[u8], key: &[u8], bound: Bound, now: u64) {
        self.changed((channel == ONE).then_some(key), None, bound, now);
    }
}
