//! Replies that are kept until the calling node has acknowledged them, so that a broken connection loses none.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use ringfort_cluster::Member;

use super::{frame, link_control::LinkId, permit::Permit};
use crate::runtime::{lock::lock, outgoing::Outgoing};

/// Bytes of unacknowledged replies that one connection keeps. Above that, the oldest ones are dropped.
const JOURNAL_LIMIT: usize = 32 << 20;

/// Bytes that a node keeps for all closed connections. The replies of further ones are dropped.
const CLOSED_JOURNALS_LIMIT: usize = 128 << 20;

/// How long a journal is kept although its caller is dead, in nanoseconds. A node that was declared dead during a short
/// cut still has its clients, and asks for their replies as a new incarnation.
const DEAD_CALLER_NS: u64 = 5_000_000_000;

/// Memory that a journal may keep without using it, in bytes.
const SLACK_BYTES: usize = 4 << 10;

/// The frames of one connection, in the order in which they were sent.
#[derive(Debug, Default)]
pub(super) struct Journal {
    frames: Outgoing,
    /// The number of frames before the first one that is kept.
    first: u64,
}

impl Journal {
    /// Appends whole frames.
    pub(super) fn record(&mut self, mut frames: &[u8]) {
        while self.frames.len() + frames.len() > JOURNAL_LIMIT {
            match first_len(&self.frames) {
                Some(len) => self.frames.advance(len),
                None => frames = &frames[first_len(frames).unwrap_or(frames.len())..],
            }
            self.first += 1;
        }
        self.frames.tail().extend_from_slice(frames);
    }

    /// Drops the first `received` frames of the connection.
    pub(super) fn acknowledge(&mut self, received: u64) {
        if let Some(rest) = self.after(received) {
            self.frames.advance(self.frames.len() - rest.len());
            self.first = received;
        }
    }

    /// All frames after the first `received`; `None` if some of them were dropped.
    fn after(&self, received: u64) -> Option<&[u8]> {
        let mut rest = &self.frames[..];
        for _ in 0..received.checked_sub(self.first)? {
            rest = &rest[first_len(rest)?..];
        }
        Some(rest)
    }

    /// Frees the memory that a burst has left behind.
    pub(super) fn shrink(&mut self) {
        if self.frames.capacity() > SLACK_BYTES + 8 * self.frames.len() {
            let mut smaller = Outgoing::default();
            smaller.tail().extend_from_slice(&self.frames);
            self.frames = smaller;
        }
    }

    /// Bytes of memory that it holds.
    pub(super) fn allocated(&self) -> usize {
        self.frames.capacity()
    }
}

fn first_len(frames: &[u8]) -> Option<usize> {
    frame::split(frames).ok().flatten().map(|(_, len)| len)
}

/// A connection that a loop serves, as the other loops see it.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) permit: Arc<Permit>,
    /// When its loop last found that nothing had arrived for a while, by the boot clock; 0 if something has arrived since.
    pub(super) idle_at: AtomicU64,
}

/// The journal of a connection on which no request runs any more.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) journal: Journal,
    pub(super) caller: Member,
    /// The incarnation of this node that ran the requests.
    pub(super) incarnation: u64,
    /// When the connection was closed, by the boot clock.
    pub(super) closed_at: u64,
}

impl Closed {
    fn bytes(&self) -> usize {
        self.journal.allocated() + size_of::<(LinkId, Self)>()
    }
}

/// What a node knows of a connection that its caller wants to resume.
pub(super) enum Found {
    /// Its loop has not closed it yet, or one of its requests is still running.
    Open,
    /// The frames that the caller lacks.
    Frames(Vec<u8>),
    /// It is closed, and its replies were not kept.
    Nothing,
}

/// The connections of all loops of a node. A caller that reconnects may reach any loop.
#[derive(Debug, Default)]
pub(super) struct Journals {
    links: Mutex<Links>,
    /// Bytes of the closed journals. Changed only under the lock.
    bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Links {
    open: BTreeMap<LinkId, Arc<Served>>,
    closed: BTreeMap<LinkId, Closed>,
}

impl Journals {
    /// Registers a connection.
    pub(super) fn open(&self, link: LinkId, served: Arc<Served>) {
        lock(&self.links).open.insert(link, served);
    }

    /// The connection, if a loop still serves it.
    pub(super) fn served(&self, link: LinkId) -> Option<Arc<Served>> {
        lock(&self.links).open.get(&link).cloned()
    }

    /// Keeps the journal of a connection, unless its caller has released it or there is no room.
    pub(super) fn close(&self, link: LinkId, mut closed: Closed) {
        closed.journal.shrink();
        let mut links = lock(&self.links);
        if links.open.remove(&link).is_some() && self.bytes() + closed.bytes() <= CLOSED_JOURNALS_LIMIT {
            self.bytes.fetch_add(closed.bytes(), Ordering::Relaxed);
            if let Some(before) = links.closed.insert(link, closed) {
                self.bytes.fetch_sub(before.bytes(), Ordering::Relaxed);
            }
        }
    }

    /// Looks for the frames of a connection after the first `received`. The replies of an earlier incarnation do not
    /// count, because its writes may be lost.
    pub(super) fn find(&self, link: LinkId, received: u64, incarnation: u64) -> Found {
        let links = lock(&self.links);
        if links.open.contains_key(&link) {
            return Found::Open;
        }
        let closed = links.closed.get(&link).filter(|closed| closed.incarnation == incarnation);
        let frames = closed.and_then(|closed| closed.journal.after(received));
        frames.map_or(Found::Nothing, |frames| Found::Frames(frames.to_vec()))
    }

    /// Fences and forgets the connections that the same loop of the caller has opened before `oldest`.
    pub(super) fn release_before(&self, oldest: LinkId) {
        let older = LinkId { incarnation: 0, number: 0, ..oldest }..oldest;
        let mut links = lock(&self.links);
        for (_, served) in links.open.extract_if(older.clone(), |_, _| true) {
            served.permit.revoke();
        }
        for (_, closed) in links.closed.extract_if(older, |_, _| true) {
            self.bytes.fetch_sub(closed.bytes(), Ordering::Relaxed);
        }
    }

    /// Drops the closed journals of callers that have died.
    pub(super) fn release_dead(&self, now: u64, is_dead: impl Fn(Member) -> bool) {
        let is_over = |closed: &Closed| now >= closed.closed_at + DEAD_CALLER_NS && is_dead(closed.caller);
        for (_, closed) in lock(&self.links).closed.extract_if(.., |_, closed| is_over(closed)) {
            self.bytes.fetch_sub(closed.bytes(), Ordering::Relaxed);
        }
    }

    /// Bytes of memory that the closed journals hold.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame_of(len: usize) -> Vec<u8> {
        [&(len as u32).to_le_bytes()[..], &vec![7; len]].concat()
    }

    #[test]
    fn a_journal_returns_the_frames_that_were_not_received() {
        let mut journal = Journal::default();
        journal.record(&[frame_of(1), frame_of(2)].concat());
        journal.record(&frame_of(3));
        journal.acknowledge(1);
        assert_eq!(journal.after(0), None);
        assert_eq!(journal.after(2), Some(&frame_of(3)[..]));
        assert_eq!(journal.after(3), Some(&[][..]));
        assert_eq!(journal.after(u64::MAX), None);
    }

    #[test]
    fn a_full_journal_drops_its_oldest_frames_and_keeps_counting() {
        let mut journal = Journal::default();
        journal.record(&frame_of(1));
        journal.record(&[frame_of(JOURNAL_LIMIT), frame_of(2)].concat());
        assert_eq!(journal.after(1), None);
        assert_eq!(journal.after(2), Some(&frame_of(2)[..]));
        assert!(journal.allocated() < SLACK_BYTES);
    }
}
