//! The links of this loop to other nodes, and what becomes of requests when one breaks.

use std::{io, sync::Arc};

use ringfort_cluster::{Member, NodeId, Version};
use ringfort_protocol::{Resp, encode_command};

use super::{
    PeerIndex, Request, Router,
    callers::{CALLER, command_of},
    doubt::Broken,
    frame,
    outbound::Outbound,
    pending::{Answer, PendingId, Sent, State},
    released,
    unrouted::Stay,
};
use crate::{
    acl::UserId,
    commands::{CommandError, Flags, Run},
    runtime::outgoing::Outgoing,
};

/// Bytes that may wait to be sent to one peer before requests are refused.
pub(super) const QUEUE_LIMIT: usize = 256 << 20;

/// How long a node that has left in order may take to answer what it was sent, in nanoseconds: longer than its loops
/// take to end.
const LEAVING_NS: u64 = 1_000_000_000;

const WRITE_FAILED: CommandError = CommandError::other(
    "UNKNOWN The node that ran this write failed before it answered; whether it was applied is not known",
);

const READ_FAILED: CommandError = CommandError::other(
    "ERR Two nodes failed, one after the other, while they ran this command; it is not sent to a third one",
);

/// The link of this loop to one peer: what is to be sent on it.
#[derive(Debug)]
pub struct PeerQueue {
    /// Which node.
    pub node: NodeId,
    /// Which of its lives, as far as this loop knows.
    pub member: Member,
    /// Whether the link is up: only then is anything put here.
    pub connected: bool,
    /// The loop is to close the link: what was sent on it will not be answered.
    pub close: bool,
    /// Until when the link is kept for what the node still has to answer: it has left in order.
    leaving: Option<u64>,
    /// How many requests it has not answered.
    pub(super) owes: usize,
    /// What is to be sent.
    pub out: Outgoing,
    /// Bytes that were sent, since the link is up.
    sent: u64,
    /// The permit and the acknowledgements of the current connection.
    pub(super) outbound: Option<Outbound>,
    /// Earlier connections with requests in doubt, oldest first.
    pub(super) broken: Vec<Broken>,
    /// When the peer last answered a renewal.
    pub(super) heard_at: Option<u64>,
}

impl PeerQueue {
    pub(super) fn new(node: NodeId, member: Member) -> Self {
        let (connected, close, leaving, owes, out, sent, outbound, broken, heard_at) = Default::default();
        Self { node, member, connected, close, leaving, owes, out, sent, outbound, broken, heard_at }
    }

    /// Whether nothing is under way on it.
    pub(super) fn is_unused(&self) -> bool {
        !self.connected && self.owes == 0 && self.broken.is_empty()
    }

    /// Whether the link is up and carries messages about permits and journals.
    pub(super) fn is_open(&self) -> bool {
        self.connected && self.outbound.is_some()
    }

    /// The position in the stream where the next frame will begin.
    pub(super) fn end(&self) -> u64 {
        self.sent + self.out.len() as u64
    }

    pub(super) fn put(
        &mut self,
        id: u32,
        version: Version,
        request: &Request<'_>,
        stay: Stay,
        now: u64,
        is_independent: bool,
    ) {
        let Request { db, resp, user, silent, waited, .. } = *request;
        let (waits, last_look) = (request.may_wait().then(|| stay.age(now)), stay.is_for_last_look());
        let frame = frame::PeerRequest {
            id,
            version,
            db,
            resp,
            user,
            silent,
            waits,
            waited,
            last_look,
            is_independent,
            trace: request.trace,
            command: &[],
        };
        frame::put_request_for(self.out.tail(), &frame, request.args);
    }

    /// Puts what nodes say to each other about requests, in words of their own.
    pub(super) fn put_words<const N: usize>(
        &mut self,
        id: u32,
        version: Version,
        resp: Resp,
        words: [&[u8]; N],
    ) {
        let mut command = Vec::new();
        encode_command(&mut command, words.into_iter());
        let (db, user, silent, waits, waited, last_look) = (0, UserId::NODE, false, None, false, false);
        let (command, trace) = (&command, super::TraceLevel::Off);
        let frame = frame::PeerRequest {
            id,
            version,
            db,
            resp,
            user,
            silent,
            waits,
            waited,
            last_look,
            is_independent: false,
            trace,
            command,
        };
        frame::put_request(self.out.tail(), &frame);
    }

    /// Sends as much as the socket takes. If it has failed, the link is to be closed, and the error is returned.
    pub fn send(&mut self, write: impl FnMut(&[u8]) -> io::Result<usize>) -> Option<io::Error> {
        let before = self.out.len();
        let error = self.out.send(write).err();
        self.close |= error.is_some();
        self.sent += (before - self.out.len()) as u64;
        error
    }
}

impl Router {
    /// The link to a peer is up: what waits for it can go.
    pub fn link_up(&mut self, peer: PeerIndex) {
        let queue = &mut self.peers[usize::from(peer)];
        (queue.connected, queue.close, queue.leaving, queue.sent) = (true, false, None, 0);
        queue.out.clear();
        queue.outbound = None;
        self.introduce(peer);
        self.open_outbound(peer);
        self.retry_unrouted();
    }

    /// Tells a peer who sends it requests.
    fn introduce(&mut self, peer: PeerIndex) {
        let Member { node, incarnation } = self.known_as;
        let incarnation = incarnation.0.to_string();
        let words = [CALLER, &node.0, incarnation.as_bytes()];
        self.peers[usize::from(peer)].put_words(
            frame::NO_REPLY,
            self.topology.version,
            Resp::default(),
            words,
        );
    }

    /// Tells all peers if this node has begun another life.
    pub(super) fn introduce_anew(&mut self) {
        let member = self.node.member();
        if std::mem::replace(&mut self.known_as, member) == member {
            return;
        }
        for peer in 0..self.peers.len() {
            if self.peers[peer].connected {
                self.introduce(peer as PeerIndex);
            }
        }
    }

    /// The link to a peer is down. Requests that were not sent go to the next owner. Writes that were sent are
    /// [in doubt](super::doubt), unless the peer is of an earlier release.
    pub fn link_down(&mut self, peer: PeerIndex) {
        let queue = &mut self.peers[usize::from(peer)];
        (queue.connected, queue.close, queue.leaving) = (false, false, None);
        queue.out.clear();
        let outbound = queue.outbound.take();
        let broken = outbound.as_ref().and_then(|outbound| outbound.to_broken(queue, self.now.boot));
        let end = queue.sent;
        // If the owner has never answered, no write from this position on had a permit.
        let barred = outbound.filter(|_| broken.is_none()).map_or(end, |outbound| outbound.opened_at);
        let (sent, unsent): (Vec<_>, Vec<_>) = self.sent_to(peer).into_iter().partition(|(id, sent)| {
            let flags = self.pending.get(*id).map(|pending| pending.request.command.flags);
            sent.at
                < if flags.is_some_and(|flags| flags.has(Flags::REPEATABLE)) { end } else { end.min(barred) }
        });
        unsent.into_iter().for_each(|(id, _)| self.hold(id));
        if let Some(broken) = broken {
            self.begin_doubt(peer, broken, &sent);
        }
        for (id, _) in sent {
            if let Some(&State::Sent(sent)) = self.pending.get(id).map(|pending| &pending.state)
                && sent.peer == peer
            {
                self.settle_unanswered(id, peer, sent.waits);
            }
        }
        assert_eq!(self.peers[usize::from(peer)].owes, 0, "requests stay on a link that is down");
        self.review_doubts();
        self.retry_unrouted();
    }

    /// Decides about a request that a peer was sent and will never answer. A write fails. A read goes to the next owner
    /// once: if it has caused the failure, it must not bring down one node after the other.
    ///
    /// A request that the peer has reported as waiting goes on at the next owner. An element that was removed for it
    /// just before the failure is lost with the node.
    pub(super) fn settle_unanswered(&mut self, id: PendingId, peer: PeerIndex, waits: bool) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        let command = pending.request.command;
        if !waits && !command.flags.has(Flags::REPEATABLE) {
            if command.may_write() {
                return self.give_up_on_peer(id, peer, WRITE_FAILED);
            }
            // Links also break because this node hung or was cut off. Then no read is the cause.
            if self.node.lease.holds(self.now.boot) {
                match pending.stay.after_failure() {
                    Some(stay) => pending.stay = stay,
                    None => return self.give_up_on_peer(id, peer, READ_FAILED),
                }
            }
        }
        pending.may_have_run = true;
        self.hold(id);
    }

    /// Answers a request that was sent on a broken link with an error.
    pub(super) fn give_up_on_peer(&mut self, id: PendingId, peer: PeerIndex, error: CommandError) {
        let node = self.peers[usize::from(peer)].node;
        let command = self.pending.get(id).map(|pending| pending.request.command.name);
        tracing::debug!(%node, command, "a link broke before a request was answered");
        self.finish(id, error.into());
    }

    /// All that was sent to a peer and is not answered, in the order in which it was sent.
    fn sent_to(&self, peer: PeerIndex) -> Vec<(PendingId, Sent)> {
        let mut sent: Vec<(PendingId, Sent)> = self
            .pending
            .iter()
            .filter_map(|(id, pending)| match pending.state {
                State::Sent(sent) if sent.peer == peer => Some((id, sent)),
                _ => None,
            })
            .collect();
        sent.sort_by_key(|(_, sent)| sent.at);
        sent
    }

    /// Marks links to nodes whose life is over, by the topology, to be closed. A node that has left in order, or was
    /// removed, answers what it was sent, and does not end before its links are closed.
    pub(super) fn drop_dead_links(&mut self) {
        let until = self.now.boot + LEAVING_NS;
        for queue in &mut self.peers {
            if !queue.connected || self.topology.is_alive(queue.member) {
                continue;
            }
            if self.topology.nodes.get(&queue.node).is_none_or(|node| node.leaving) {
                queue.leaving.get_or_insert(until);
            } else {
                queue.close = true;
            }
        }
        self.drop_left_links();
    }

    /// Marks links to nodes that have left to be closed, if all that was sent on them is answered, or took too long.
    /// To be called some times a second.
    pub fn drop_left_links(&mut self) {
        for queue in &mut self.peers {
            queue.close |= queue.leaving.is_some_and(|until| self.now.boot >= until || queue.owes == 0);
        }
    }

    /// A peer is about to stop and answers nothing more: what it was sent goes to the next owner, writes too.
    fn farewell(&mut self, peer: PeerIndex) {
        let queue = &mut self.peers[usize::from(peer)];
        // Nothing more is put on the link, so no late reply can be taken for one to a later request.
        (queue.connected, queue.close) = (false, true);
        for (id, _) in self.sent_to(peer) {
            self.hold(id);
        }
    }

    /// A reply frame came from a peer.
    pub fn peer_replied(&mut self, peer: PeerIndex, reply: frame::PeerReply<'_>) {
        if reply.is_farewell() {
            return self.farewell(peer);
        }
        if self.note_frame(peer, &reply) {
            return;
        }
        let id = PendingId(reply.id);
        let state = self.pending.get(id).map(|pending| &pending.state);
        if !matches!(state, Some(State::Sent(sent)) if sent.peer == peer) {
            return;
        }
        let is_outdated =
            matches!(reply.answer, frame::Answer::NotPrimary(version) if version < self.topology.version);
        self.take_answer(id, reply.answer);
        self.drop_left_link(peer);
        if is_outdated {
            self.retry_unrouted();
        }
    }

    /// Takes a peer's answer to a request that was sent to it.
    pub(super) fn take_answer(&mut self, id: PendingId, answer: frame::Answer<'_>) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        match answer {
            frame::Answer::Waits { for_data, command } => {
                match &mut pending.state {
                    State::Sent(sent) => sent.waits = true,
                    State::InDoubt(doubt) => doubt.waits = true,
                    _ => {}
                }
                let asker = pending.asker;
                let request = Arc::make_mut(&mut pending.request);
                request.waited |= for_data;
                let (asked, args) = (request.command, request.args.as_args());
                // What has other keys is no other form of it.
                if let Some(lasting) = command_of(command, &mut Default::default())
                    && asked.takes(lasting.len())
                    && asked.names(lasting).eq(asked.names(args))
                {
                    request.args = lasting.into();
                }
                self.tell_that_it_waits(asker, for_data, None);
            }
            frame::Answer::Reply { written, mut bytes } => {
                let command = pending.request.command;
                if matches!(command.run, Run::Script(_)) {
                    let request = Arc::clone(&pending.request);
                    bytes = self.take_report(&request.as_request(), bytes);
                }
                let reply = released::reply(command, bytes).to_vec();
                self.finish(id, Answer { reply, written, walked: None });
            }
            frame::Answer::NotPrimary(_) => self.hold(id),
        }
    }

    fn drop_left_link(&mut self, peer: PeerIndex) {
        if self.peers[usize::from(peer)].leaving.is_some() {
            self.drop_left_links();
        }
    }
}
