//! Requests in doubt: they were sent on a connection that broke before it delivered their replies.
//!
//! The caller asks the owner to fence that connection and to send the missing replies, on a new connection or through
//! a third node. It answers `UNKNOWN` only if these replies cannot be had, and only after the owner has confirmed the
//! fence, was declared dead, or has passed the deadline of its permit. So no write runs after `UNKNOWN`.

use std::collections::HashSet;

use ringfort_cluster::{Member, ShardId};
use rustc_hash::FxBuildHasher;

use super::{
    ConnKey, PeerIndex, Place, Router,
    clients::Ending,
    frame,
    link_control::{Control, LinkId, Notice, Resume},
    outbound::EXPIRY_NS,
    peer::QUEUE_LIMIT,
    pending::{Answer, Pending, PendingId, Sent, State},
    permit::needs_permit,
    unrouted::HOLD_NS,
};
use crate::commands::{CommandError, Flags, Run};

/// How long a blocking command stays in doubt at most, in nanoseconds.
const BLOCKED_DOUBT_NS: u64 = 60_000_000_000;

/// How often a third node is asked while the link is down, in nanoseconds.
const RELAY_NS: u64 = 200_000_000;

const UNREACHABLE: CommandError = CommandError::other(
    "UNKNOWN The node that owns the key cannot be reached; whether it has run this command is not known",
);

const REPLY_LOST: CommandError = CommandError::other(
    "UNKNOWN A link between nodes broke, and the reply was lost; whether the command has run is not known",
);

/// The state of a request in doubt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    /// The number of the connection.
    link: u64,
    /// The owner has reported that the request waits.
    pub(super) waits: bool,
}

/// A connection that broke with requests in doubt.
#[derive(Debug)]
pub(super) struct Broken {
    pub(super) link: LinkId,
    /// The incarnation that served it.
    owner: Member,
    /// The number of frames that it has delivered.
    received: u64,
    /// From this time on, its permit has expired at the owner.
    expires_at: u64,
    broke_at: u64,
    /// When to ask a third node next.
    relay_at: u64,
    /// Its requests, in the order in which they were sent.
    requests: Vec<PendingId>,
}

impl Broken {
    pub(super) fn new(link: LinkId, owner: Member, received: u64, expires_at: u64, now: u64) -> Self {
        Self { link, owner, received, expires_at, broke_at: now, relay_at: now, requests: Vec::new() }
    }

    fn resume(&self) -> Control {
        Control::Resume(Resume {
            owner: self.owner.node,
            link: self.link,
            received: self.received,
            relay_to: 0,
        })
    }
}

impl Router {
    /// Puts the requests of a broken connection in doubt that cannot simply be sent again: the writes, and the reads
    /// that a later write of their client for the same shard may have followed.
    pub(super) fn begin_doubt(&mut self, peer: PeerIndex, mut broken: Broken, sent: &[(PendingId, Sent)]) {
        let mut written: HashSet<(ConnKey, ShardId), FxBuildHasher> = HashSet::default();
        for (id, sent) in sent.iter().rev() {
            let Some(pending) = self.pending.get(*id) else { continue };
            let command = pending.request.command;
            let mut places = pending.shards.iter().filter_map(|shard| Some((pending.conn()?, *shard)));
            if needs_permit(command) {
                written.extend(places);
            } else if command.flags.has(Flags::REPEATABLE) || !places.any(|place| written.contains(&place)) {
                continue;
            }
            self.set_state(*id, State::InDoubt(Doubt { link: broken.link.number, waits: sent.waits }));
            broken.requests.push(*id);
        }
        broken.requests.reverse();
        if !broken.requests.is_empty() {
            self.peers[usize::from(peer)].broken.push(broken);
        }
    }

    /// Asks a peer for the missing replies of its link's earlier connections.
    pub(super) fn ask_to_resume(&mut self, peer: PeerIndex) {
        let queue = &mut self.peers[usize::from(peer)];
        let resumes: Vec<Control> = queue.broken.iter().map(Broken::resume).collect();
        resumes.into_iter().for_each(|resume| resume.put(queue));
    }

    /// Passes a request to resume on to the owner, for a node that cannot reach it.
    pub(super) fn relay_resume(&mut self, conn: ConnKey, resume: Resume) {
        let queue = self.peers.iter_mut().find(|queue| queue.node == resume.owner && queue.is_open());
        if let Some(queue) = queue.filter(|queue| resume.relay_to == 0 && queue.out.len() <= QUEUE_LIMIT) {
            Control::Resume(Resume { relay_to: conn, ..resume }).put(queue);
        }
    }

    /// The request, if it is still in doubt from this connection. Its id may have been used again.
    fn in_doubt(&self, id: PendingId, broken: &Broken) -> Option<(&Pending, Doubt)> {
        let pending = self.pending.get(id)?;
        match pending.state {
            State::InDoubt(doubt) if doubt.link == broken.link.number => Some((pending, doubt)),
            _ => None,
        }
    }

    /// The owner, now in this incarnation, has fenced the connection with this number.
    pub(super) fn resumed(&mut self, number: u64, incarnation: u64, frames: Option<&[u8]>) {
        let found = self.peers.iter_mut().zip(0..).find_map(|(queue, peer)| {
            let at = queue.broken.iter().position(|broken| broken.link.number == number)?;
            Some((peer, queue.broken.remove(at)))
        });
        let Some((peer, broken)): Option<(PeerIndex, Broken)> = found else { return };
        let is_complete = frames.is_some_and(|frames| {
            ringfort_cluster::host::mistake("resend_executed_writes") || self.replay(peer, &broken, frames)
        });
        // If the replies are gone because either node has died, a wait goes on.
        let has_died = incarnation != broken.owner.incarnation.0
            || self.node.member().incarnation.0 != broken.link.incarnation;
        for id in &broken.requests {
            let Some((pending, doubt)) = self.in_doubt(*id, &broken) else { continue };
            if is_complete {
                // It was not run.
                self.hold(*id);
            } else if has_died || !pending.request.command.may_write() {
                self.settle_unanswered(*id, peer, doubt.waits);
            } else {
                self.give_up_doubt(*id, peer, REPLY_LOST);
            }
        }
        self.retry_unrouted();
    }

    /// Takes the replies that a connection has not delivered. Returns whether all frames could be read.
    fn replay(&mut self, peer: PeerIndex, broken: &Broken, mut frames: &[u8]) -> bool {
        while !frames.is_empty() {
            let Ok(Some((body, len))) = frame::split(frames) else { return false };
            let Some(reply) = frame::reply(body) else { return false };
            frames = &frames[len..];
            if let Some(Notice::Lost(id)) = Notice::parse(&reply) {
                if self.in_doubt(PendingId(id), broken).is_some() {
                    self.give_up_doubt(PendingId(id), peer, REPLY_LOST);
                }
            } else if self.in_doubt(PendingId(reply.id), broken).is_some() {
                self.take_answer(PendingId(reply.id), reply.answer);
            }
        }
        true
    }

    /// Ends the doubt about a fenced request whose outcome cannot be learnt.
    fn give_up_doubt(&mut self, id: PendingId, peer: PeerIndex, error: CommandError) {
        if self.pending.get(id).is_some_and(|pending| pending.request.command.flags.has(Flags::REPEATABLE)) {
            self.settle_unanswered(id, peer, false);
        } else {
            self.give_up_on_peer(id, peer, error);
        }
    }

    /// Ends the doubts that need not or cannot wait any longer, and asks third nodes about the others.
    pub(super) fn review_doubts(&mut self) {
        let mut has_ended_any = false;
        for peer in 0..self.peers.len() {
            // Each stays in the list meanwhile, so that a renewal does not release its journal.
            for at in 0..self.peers[peer].broken.len() {
                let listed = &mut self.peers[peer].broken[at];
                let mut broken = Broken { requests: std::mem::take(&mut listed.requests), ..*listed };
                has_ended_any |= self.review(peer as PeerIndex, &mut broken);
                if !broken.requests.is_empty()
                    && !self.peers[peer].connected
                    && self.now.boot >= broken.relay_at
                {
                    broken.relay_at = self.now.boot + RELAY_NS;
                    self.ask_third_node(&broken);
                }
                self.peers[peer].broken[at] = broken;
            }
            self.peers[peer].broken.retain(|broken| !broken.requests.is_empty());
        }
        if has_ended_any {
            self.retry_unrouted();
        }
    }

    /// Returns whether the doubt about any request has ended.
    fn review(&mut self, peer: PeerIndex, broken: &mut Broken) -> bool {
        let is_dead = self.has_ended(broken.owner);
        if !is_dead && self.now.boot < broken.expires_at {
            return false;
        }
        let requests = std::mem::take(&mut broken.requests);
        for id in &requests {
            let Some((pending, doubt)) = self.in_doubt(*id, broken) else { continue };
            if !is_dead && self.awaits_resume(pending, peer, broken) {
                broken.requests.push(*id);
            } else if is_dead || !pending.request.command.may_write() {
                self.settle_unanswered(*id, peer, doubt.waits);
            } else {
                self.give_up_doubt(*id, peer, UNREACHABLE);
            }
        }
        broken.requests.len() < requests.len()
    }

    /// Whether a request whose permit has expired still waits for the owner's replies.
    fn awaits_resume(&self, pending: &Pending, peer: PeerIndex, broken: &Broken) -> bool {
        let request = pending.request.as_request();
        let is_blocking = matches!(request.command.run, Run::Blocking(_));
        if self.now.boot >= broken.broke_at + if is_blocking { BLOCKED_DOUBT_NS } else { HOLD_NS } {
            return false;
        }
        if self.peers[usize::from(peer)].connected {
            return true;
        }
        // Later requests for the shard wait behind this one. A blocked client sends none.
        let has_moved =
            || self.place(&request, &self.keys(request.command, request.args)) != Place::Peer(peer);
        let is_ended = pending.ending.is_some_and(|ending| ending != Ending::Served);
        let has_waited = self.now.boot >= broken.broke_at + RELAY_NS;
        !(has_waited && (self.is_cut_off() || is_ended || !is_blocking && has_moved()))
    }

    fn ask_third_node(&mut self, broken: &Broken) {
        let mut open: Vec<_> = self.peers.iter_mut().filter(|queue| queue.is_open()).collect();
        if let Some(at) = (self.dice.roll() as usize).checked_rem(open.len()) {
            broken.resume().put(open[at]);
        }
    }

    /// The requests in doubt of a client that has gone are not sent again.
    pub(super) fn forget_doubts(&mut self, conn: ConnKey) {
        for id in self.peers.iter().flat_map(|queue| &queue.broken).flat_map(|broken| &broken.requests) {
            if let Some(pending) = self.pending.get_mut(*id)
                && matches!(pending.state, State::InDoubt(_))
                && pending.conn() == Some(conn)
            {
                pending.ending = Some(Ending::Gone);
            }
        }
    }

    /// The reply to a request whose wait ends while it waits for a route. A timeout is no proof that a key was empty if
    /// its owner is alive and has not been reachable.
    pub(super) fn reply_on_ending(&self, pending: &Pending, ending: Ending) -> Answer {
        let request = pending.request.as_request();
        if ending == Ending::TimedOut
            && matches!(request.command.run, Run::Blocking(_))
            && !pending.stay.is_for_last_look()
            && let Place::Peer(peer) = self.place(&request, &self.keys(request.command, request.args))
            && let queue = &self.peers[usize::from(peer)]
            && !queue.connected
            && self.topology.is_alive(queue.member)
            && queue.heard_at.is_some_and(|heard_at| self.now.boot >= heard_at + EXPIRY_NS)
        {
            return UNREACHABLE.into();
        }
        pending.ended(ending).into()
    }

    /// Whether an incarnation is over. One that is newer than this loop's topology is not.
    pub(super) fn has_ended(&self, member: Member) -> bool {
        let known = self.topology.nodes.get(&member.node);
        !self.topology.is_alive(member)
            && known.is_none_or(|known| known.info.incarnation >= member.incarnation)
    }

    /// Whether a broken connection lists this request.
    pub(super) fn is_listed_in_doubt(&self, id: PendingId, doubt: Doubt) -> bool {
        let mut all = self.peers.iter().flat_map(|queue| &queue.broken);
        all.any(|broken| broken.link.number == doubt.link && broken.requests.contains(&id))
    }
}
