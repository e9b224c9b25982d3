//! The owner's side of a link: its [permit](super::permit), its [journal](super::journal), and what happens to its
//! requests when it is closed.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use ringfort_cluster::Member;

use super::{
    Asker, ConnKey, PeerCompletion, Router,
    clients::Ending,
    journal::{Closed, Found, Journal, Served},
    link_control::{Control, LinkId, Notice, Resume},
    pending::{PendingId, State},
    permit::{Permit, needs_permit},
};

/// Requests to resume that may wait on one connection. The caller repeats or gives up further ones.
const RESUMES_LIMIT: usize = 64;

/// A connection is idle if its loop has read nothing from it in so many calls of [`Router::tend_links`].
const IDLE_TICKS: u32 = 4;

/// A loop that has not called [`Router::tend_links`] for this long is busy, in nanoseconds.
const BUSY_NS: u64 = 200_000_000;

/// A connection by which a peer sends requests.
#[derive(Debug)]
pub(super) struct Inbound {
    pub(super) permit: Arc<Permit>,
    caller: Member,
    /// Set once the caller has sent [`Control::Open`].
    opened: Option<Opened>,
}

#[derive(Debug)]
struct Opened {
    link: LinkId,
    /// The incarnation of this node that serves it.
    incarnation: u64,
    served: Arc<Served>,
    journal: Journal,
    /// While frames are served: the position in the output up to which the replies are recorded.
    recorded: usize,
    /// The caller has released the connections before this one.
    oldest: Option<LinkId>,
    /// Requests to resume other connections that are not answered yet.
    resumes: Vec<Resume>,
    idle_ticks: u32,
    /// The connection has ended. The journal waits for the replies to requests that are running.
    is_closed: bool,
}

impl Router {
    /// Registers the caller of a connection. It may have begun a new incarnation.
    pub(super) fn admit_caller(&mut self, conn: ConnKey, caller: Member) -> Arc<Permit> {
        let new = || Inbound { permit: Arc::new(Permit::unlimited()), caller, opened: None };
        let inbound = self.inbound.entry(conn).or_insert_with(new);
        inbound.caller = caller;
        self.fence.permit = Some(Arc::clone(&inbound.permit));
        Arc::clone(&inbound.permit)
    }

    fn opened(&mut self, conn: ConnKey) -> Option<&mut Opened> {
        self.inbound.get_mut(&conn)?.opened.as_mut()
    }

    /// Prepares for the frames of a connection, whose replies are appended to `out`.
    pub(super) fn begin_frames(&mut self, conn: ConnKey, out: &[u8]) {
        self.fence.permit = self.inbound.get(&conn).map(|inbound| Arc::clone(&inbound.permit));
        if let Some(opened) = self.opened(conn) {
            opened.recorded = out.len();
            if std::mem::take(&mut opened.idle_ticks) >= IDLE_TICKS {
                opened.served.idle_at.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Records the replies that were appended to `out`.
    pub(super) fn end_frames(&mut self, conn: ConnKey, out: &[u8]) {
        self.fence.permit = None;
        if let Some(opened) = self.opened(conn) {
            opened.journal.record(&out[opened.recorded..]);
        }
    }

    /// Leaves the last reply in `out`, which begins at `start` and answers request `id`, out of the journal.
    pub(super) fn omit_reply(&mut self, conn: ConnKey, id: u32, out: &[u8], start: usize) {
        if let Some(opened) = self.opened(conn) {
            opened.journal.record(&out[opened.recorded..start]);
            opened.journal.record(&Notice::Lost(id).to_frame());
            opened.recorded = out.len();
        }
    }

    /// Takes the replies for peers whose requests were not answered at once. The caller must append them to their
    /// connections in this order, before it serves further frames.
    pub fn take_peer_completions(&mut self) -> Vec<PeerCompletion> {
        let completions = std::mem::take(&mut self.peer_completions);
        for completion in &completions {
            if let Some(opened) = self.opened(completion.conn) {
                opened.journal.record(&completion.frame);
            }
        }
        completions
    }

    /// Handles a message about a link.
    pub(super) fn serve_control(&mut self, conn: ConnKey, control: Control, out: &mut Vec<u8>) {
        match control {
            Control::Open(link) => self.open_inbound(conn, link, out),
            Control::Grant { until, received, oldest } => {
                self.renew_permit(conn, until, received, oldest, out)
            }
            Control::Resume(resume) if resume.owner != self.node.id => self.relay_resume(conn, resume),
            Control::Resume(resume) => self.resume(conn, resume),
            Control::Probe(link) => {
                let now = self.node.clock.boot();
                let is_stalled = self.parking.journals.served(link).is_none_or(|served| {
                    let idle_at = served.idle_at.load(Ordering::Relaxed);
                    idle_at != 0 && now.saturating_sub(idle_at) < BUSY_NS
                });
                out.extend(Notice::Probed { is_stalled }.to_frame());
            }
        }
    }

    fn open_inbound(&mut self, conn: ConnKey, link: LinkId, out: &mut Vec<u8>) {
        let Some(inbound) = self.inbound.get_mut(&conn).filter(|inbound| inbound.opened.is_none()) else {
            return;
        };
        let incarnation = self.node.member().incarnation.0;
        inbound.permit.restrict(incarnation);
        let served = Arc::new(Served { permit: Arc::clone(&inbound.permit), idle_at: AtomicU64::new(0) });
        self.parking.journals.open(link, Arc::clone(&served));
        inbound.opened = Some(Opened {
            link,
            incarnation,
            served,
            journal: Journal::default(),
            recorded: out.len(),
            oldest: None,
            resumes: Vec::new(),
            idle_ticks: 0,
            is_closed: false,
        });
        out.extend(Notice::Clock { incarnation, now: self.node.clock.boot() }.to_frame());
    }

    fn renew_permit(&mut self, conn: ConnKey, until: u64, received: u64, oldest: LinkId, out: &mut Vec<u8>) {
        let now = self.node.clock.boot();
        let Some(opened) = self.opened(conn) else { return };
        opened.journal.acknowledge(received);
        out.extend(Notice::Clock { incarnation: opened.incarnation, now }.to_frame());
        let has_refused = opened.served.permit.renew(until);
        if opened.oldest.replace(oldest) != Some(oldest) {
            self.parking.journals.release_before(oldest);
        }
        if has_refused {
            for (_, id) in self.requests_of(conn) {
                self.recheck_blocked(id);
            }
            self.retry_unrouted();
        }
    }

    fn resume(&mut self, conn: ConnKey, resume: Resume) {
        let Some(opened) = self.opened(conn).filter(|opened| opened.link != resume.link) else { return };
        if opened.resumes.len() < RESUMES_LIMIT && !opened.resumes.contains(&resume) {
            opened.resumes.push(resume);
        }
        if let Some(served) = self.parking.journals.served(resume.link) {
            served.permit.revoke();
            // If another loop serves it, that loop closes it at its next tick.
            let is_it = |inbound: &Inbound| Arc::ptr_eq(&inbound.permit, &served.permit);
            if let Some(old) = self.inbound.iter().find_map(|(old, inbound)| is_it(inbound).then_some(*old)) {
                self.drop_caller(old);
            }
        }
        self.answer_resumes(conn);
    }

    fn answer_resumes(&mut self, conn: ConnKey) {
        // The replies confirm writes, which takes a lease.
        if !self.node.lease.holds(self.now.boot) {
            return;
        }
        let Some(opened) = self.inbound.get_mut(&conn).and_then(|inbound| inbound.opened.as_mut()) else {
            return;
        };
        let incarnation = self.node.member().incarnation.0;
        opened.resumes.retain(|&Resume { link, received, relay_to, .. }| {
            let frames = match self.parking.journals.find(link, received, incarnation) {
                Found::Open => return true,
                Found::Frames(frames) => Some(frames),
                Found::Nothing => None,
            };
            let notice =
                Notice::Resumed { number: link.number, relay_to, incarnation, frames: frames.as_deref() };
            self.peer_completions.push(PeerCompletion { conn, frame: notice.to_frame() });
            self.ran = true;
            false
        });
    }

    /// The pending requests of a connection, each with the peer's number for it.
    pub(super) fn requests_of(&self, conn: ConnKey) -> Vec<(u32, PendingId)> {
        self.of_peers.range((conn, 0)..=(conn, u32::MAX)).map(|((_, number), id)| (*number, *id)).collect()
    }

    /// Forgets a connection's requests, and has the loop close it.
    pub(super) fn drop_caller(&mut self, conn: ConnKey) {
        self.forget_peer(conn);
        self.dead.push(conn);
    }

    /// Revokes the permit of a connection that has ended, and ends its requests.
    pub(super) fn close_inbound(&mut self, conn: ConnKey) {
        if let Some(inbound) = self.inbound.get(&conn) {
            inbound.permit.revoke();
        }
        let has_journal = self.opened(conn).map(|opened| opened.is_closed = true).is_some();
        for (number, id) in self.requests_of(conn) {
            // Ending one request may have answered another.
            if self.of_peers.get(&(conn, number)) != Some(&id) || has_journal && self.withdraw(id) {
                continue;
            }
            self.of_peers.remove(&(conn, number));
            if let Some(pending) = self.pending.get_mut(id) {
                pending.asker = Asker::Nobody;
            }
            if has_journal {
                self.peer_completions.push(PeerCompletion { conn, frame: Notice::Lost(number).to_frame() });
            }
            self.end(id, Ending::Gone);
        }
        self.end_waiting_of(conn);
        self.finish_closing(conn);
    }

    /// Drops a request that has not run, and leaves a write that is running to its end. Returns `false` for any other.
    fn withdraw(&mut self, id: PendingId) -> bool {
        let Some(pending) = self.pending.get(id) else { return true };
        match &pending.state {
            State::Unrouted => self.drop_pending(id),
            State::Blocked(waiter) => {
                // If another loop has served it, the reply is on its way here.
                if self.take_out(&Arc::clone(waiter)) {
                    self.drop_pending(id);
                }
            }
            State::Task(_) => return needs_permit(pending.request.command),
            State::Moving | State::Sent(_) | State::InDoubt(_) | State::Unreplicated(_) => return false,
        }
        true
    }

    /// Hands the journal of a closed connection to the node once it has the reply to every request that was run.
    fn finish_closing(&mut self, conn: ConnKey) {
        if self.of_peers.range((conn, 0)..=(conn, u32::MAX)).next().is_some() {
            return;
        }
        let Some(Inbound { permit, caller, opened: Some(opened) }) = self.inbound.remove(&conn) else {
            return;
        };
        assert!(permit.is_revoked(), "a journal is complete only if no further write can start");
        let Opened { link, incarnation, mut journal, .. } = opened;
        for completion in self.peer_completions.extract_if(.., |completion| completion.conn == conn) {
            journal.record(&completion.frame);
        }
        self.parking.journals.close(link, Closed { journal, caller, incarnation, closed_at: self.now.boot });
    }

    /// Closes fenced connections, answers requests to resume, and frees journals.
    pub(super) fn tend_inbound(&mut self) {
        let (incarnation, now) = (self.node.member().incarnation.0, self.now.boot);
        let conns: Vec<ConnKey> = self.inbound.keys().copied().collect();
        for conn in &conns {
            let Some(opened) = self.opened(*conn) else { continue };
            opened.journal.shrink();
            opened.idle_ticks = opened.idle_ticks.saturating_add(1);
            if opened.idle_ticks >= IDLE_TICKS {
                opened.served.idle_at.store(now, Ordering::Relaxed);
            }
            if opened.is_closed {
                self.finish_closing(*conn);
            } else if opened.served.permit.is_revoked() || opened.incarnation != incarnation {
                self.drop_caller(*conn);
            }
        }
        conns.into_iter().for_each(|conn| self.answer_resumes(conn));
        if self.index == 0 {
            self.parking.journals.release_dead(now, |caller| self.has_ended(caller));
        }
    }

    /// Bytes of memory that journals hold. The first loop counts those of closed connections.
    pub(super) fn journal_bytes(&self) -> usize {
        let open = self.inbound.values().filter_map(|inbound| inbound.opened.as_ref());
        let closed = if self.index == 0 { self.parking.journals.bytes() } else { 0 };
        closed + open.map(|opened| opened.journal.allocated()).sum::<usize>()
    }
}
