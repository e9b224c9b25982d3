//! The caller's side of a link: it grants the [permit](super::permit) and acknowledges replies.
//!
//! A deadline is a time on the owner's clock. The caller computes it from a reading of that clock and the time that has
//! passed since, always assuming that the owner's clock is the slower one. So it knows by when a deadline has passed at
//! the owner without hearing from it again.

use ringfort_cluster::{Incarnation, Member};

use super::{
    PeerCompletion, PeerIndex, PeerQueue, Router,
    doubt::Broken,
    frame,
    link_control::{Control, LinkId, Notice},
};
use crate::env::clock::COARSE_TICK;

/// How long a permit lasts, in nanoseconds.
const PERMIT_NS: u64 = 1_000_000_000;

/// A permit has expired at the owner this long after it was granted, by the caller's clock.
pub(super) const EXPIRY_NS: u64 = 1_300_000_000;

// The owner checks the deadline by its coarse clock.
const _: () = assert!(at_least(EXPIRY_NS) >= PERMIT_NS + 2 * COARSE_TICK);

/// A link that is in use renews its permit when that extends it by this much, in nanoseconds.
const RENEW_NS: u64 = 200_000_000;

/// An idle link renews it this often, in nanoseconds. That keeps the reading of the owner's clock fresh.
const IDLE_RENEW_NS: u64 = 800_000_000;

/// Renewals that may be unanswered. The permit of a silent link thus expires early.
const UNANSWERED_GRANTS: u8 = 2;

/// Bytes of replies after which the caller acknowledges them without waiting for the next renewal.
const ACKNOWLEDGE_BYTES: usize = 256 << 10;

/// The time that passes at least on another machine's clock while `nanos` pass here. Time synchronization may make
/// each clock a tenth faster or slower.
const fn at_least(nanos: u64) -> u64 {
    nanos / 5 * 4
}

/// The current connection of a link, once [`Control::Open`] was put on it.
#[derive(Debug)]
pub(super) struct Outbound {
    link: LinkId,
    /// The position of [`Control::Open`] in the stream.
    pub(super) opened_at: u64,
    /// Set by the first [`Notice::Clock`], with which the owner's journal begins.
    reading: Option<Reading>,
    /// Frames that were received since then, and their bytes since the last acknowledgement.
    received: u64,
    unacknowledged: usize,
    /// The last deadline that was granted, and when, by this node's clock.
    until: u64,
    granted_at: u64,
    unanswered: u8,
}

/// A reading of the owner's clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    incarnation: u64,
    theirs: u64,
    /// When it was received.
    ours: u64,
}

impl Reading {
    /// A lower bound of the owner's clock when this node's shows `now`.
    fn at(self, now: u64) -> u64 {
        self.theirs.saturating_add(at_least(now.saturating_sub(self.ours)))
    }

    fn deadline(self, now: u64) -> u64 {
        self.at(now).saturating_add(PERMIT_NS)
    }
}

impl Outbound {
    fn needs_renewal(&self, now: u64) -> bool {
        self.reading.is_some_and(|reading| reading.deadline(now).saturating_sub(self.until) >= RENEW_NS)
    }

    /// What remains of the connection when it breaks. `None` if the owner has never answered, and so has no permit.
    pub(super) fn to_broken(&self, queue: &PeerQueue, now: u64) -> Option<Broken> {
        let owner = Member { node: queue.node, incarnation: Incarnation(self.reading?.incarnation) };
        Some(Broken::new(self.link, owner, self.received, self.granted_at + EXPIRY_NS, now))
    }
}

impl PeerQueue {
    /// Whether the owner has yet to answer a message that its event loop answers at once.
    pub fn awaits_notice(&self) -> bool {
        self.outbound.as_ref().is_some_and(|outbound| outbound.unanswered > 0)
    }
}

impl Router {
    /// Starts to grant permits on a link that is up, unless the peer may be of an earlier release.
    pub(super) fn open_outbound(&mut self, peer: PeerIndex) {
        let queue = &mut self.peers[usize::from(peer)];
        if !queue.connected || queue.outbound.is_some() || !self.topology.uses_capacity() {
            return;
        }
        self.last_link += 1;
        let Member { node, incarnation } = self.known_as;
        let link =
            LinkId { node, index: self.index as u64, incarnation: incarnation.0, number: self.last_link };
        queue.outbound = Some(Outbound {
            link,
            opened_at: queue.end(),
            reading: None,
            received: 0,
            unacknowledged: 0,
            until: 0,
            granted_at: self.now.boot,
            unanswered: 1,
        });
        Control::Open(link).put(queue);
        self.ask_to_resume(peer);
    }

    /// Renews the permit of a link if it has aged.
    #[inline]
    pub(super) fn renew_if_due(&mut self, peer: PeerIndex) {
        let outbound = self.peers[usize::from(peer)].outbound.as_ref();
        if outbound.is_some_and(|outbound| outbound.needs_renewal(self.now.boot)) {
            self.grant(peer);
        }
    }

    #[cold]
    fn grant(&mut self, peer: PeerIndex) {
        let queue = &mut self.peers[usize::from(peer)];
        let Some(outbound) = queue.outbound.as_mut().filter(|_| queue.connected) else { return };
        let Some(reading) = outbound.reading.filter(|_| outbound.unanswered < UNANSWERED_GRANTS) else {
            return;
        };
        let now = self.node.clock.boot();
        (outbound.until, outbound.granted_at) = (outbound.until.max(reading.deadline(now)), now);
        (outbound.unanswered, outbound.unacknowledged) = (outbound.unanswered + 1, 0);
        let oldest = queue.broken.first().map_or(outbound.link, |broken| broken.link);
        Control::Grant { until: outbound.until, received: outbound.received, oldest }.put(queue);
    }

    /// Counts a frame from a peer, and handles it if it is a notice. Returns whether it was one.
    #[inline]
    pub(super) fn note_frame(&mut self, peer: PeerIndex, reply: &frame::PeerReply<'_>) -> bool {
        let outbound = self.peers[usize::from(peer)].outbound.as_mut();
        if let Some(outbound) = outbound.filter(|outbound| outbound.reading.is_some()) {
            outbound.received += 1;
            if let frame::Answer::Reply { bytes, .. } = reply.answer {
                outbound.unacknowledged += bytes.len() + frame::REPLY_HEAD_BYTES;
            }
            if outbound.unacknowledged >= ACKNOWLEDGE_BYTES {
                self.grant(peer);
            }
        }
        match Notice::parse(reply) {
            None => return false,
            Some(Notice::Clock { incarnation, now }) => self.note_clock(peer, incarnation, now),
            Some(Notice::Resumed { number, relay_to: 0, incarnation, frames }) => {
                self.resumed(number, incarnation, frames);
            }
            Some(Notice::Resumed { number, relay_to: conn, incarnation, frames }) => {
                let frame = Notice::Resumed { number, relay_to: 0, incarnation, frames }.to_frame();
                self.peer_completions.push(PeerCompletion { conn, frame });
            }
            Some(Notice::Lost(_) | Notice::Probed { .. }) => {}
        }
        true
    }

    fn note_clock(&mut self, peer: PeerIndex, incarnation: u64, theirs: u64) {
        let (queue, ours) = (&mut self.peers[usize::from(peer)], self.node.clock.boot());
        let Some(outbound) = &mut queue.outbound else { return };
        queue.heard_at = Some(ours);
        outbound.unanswered = outbound.unanswered.saturating_sub(1);
        outbound.received = outbound.received.max(1);
        // A reading that was delayed is worse than an older one.
        if outbound.reading.is_none_or(|reading| theirs >= reading.at(ours)) {
            outbound.reading = Some(Reading { incarnation, theirs, ours });
        }
        if queue.owes > 0 {
            self.renew_if_due(peer);
        }
    }

    /// Renews permits, resolves requests in doubt, and closes fenced connections. To be called ten times a second.
    pub fn tend_links(&mut self) {
        for peer in 0..self.peers.len() as PeerIndex {
            self.open_outbound(peer);
            let queue = &self.peers[usize::from(peer)];
            let is_old = |outbound: &Outbound| self.now.boot >= outbound.granted_at + IDLE_RENEW_NS;
            if queue.outbound.as_ref().is_some_and(is_old) {
                self.grant(peer);
            } else if queue.owes > 0 {
                self.renew_if_due(peer);
            }
        }
        self.review_doubts();
        self.tend_inbound();
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// The request that asks a peer, on another connection, whether the link's current connection is stalled.
    pub fn probe(&self, peer: PeerIndex) -> Option<Vec<u8>> {
        let queue = &self.peers[usize::from(peer)];
        let mut other = PeerQueue::new(queue.node, queue.member);
        Control::Probe(queue.outbound.as_ref()?.link).put(&mut other);
        Some(other.out.to_vec())
    }
}
