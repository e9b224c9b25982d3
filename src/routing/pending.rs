//! Requests that are not answered yet: one table of them all.
//!
//! Each says who asked, and in which [`State`] it is. A change of state goes through [`Router::set_state`], which keeps
//! everything that is counted by state: so a request can be sent, come back and wait, in any order, and nothing is
//! forgotten. [`Router::finish`] answers it, [`Router::end`] ends its wait, whatever it waits for.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use ringfort_cluster::ShardId;
use ringfort_protocol::{Args, Resp, encode_command};
use rustc_hash::FxBuildHasher;
use slab::Slab;
use smallvec::SmallVec;

use super::{
    Asker, Completion, ConnKey, LogPositions, Owned, PeerCompletion, PeerIndex, Place, Request, Router,
    blocking::Waiter,
    clients::Ending,
    doubt::Doubt,
    execute::Executed,
    frame,
    order::Way,
    peer,
    permit::Permit,
    released,
    replicated::Goals,
    task::{Follows, Task},
    unrouted::Stay,
};
use crate::{
    acl::UserId,
    clients::PortKind,
    commands::{CommandError, Flags, Reply, Run},
    store::Key,
    telemetry::commandlog::{Kind, kept},
};

/// How many requests an empty table keeps room for.
const ROOM_KEPT: usize = 4096;

/// Names a pending request of one loop. Names are used again once a request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PendingId(pub(super) u32);

/// A request that is not answered yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) asker: Asker,
    pub(super) request: Arc<Owned>,
    pub(super) stay: Stay,
    /// In the order of whose requests it has its place, and for which shards.
    conn: Option<ConnKey>,
    pub(super) shards: SmallVec<[ShardId; 2]>,
    /// How its wait is to end, if it is.
    pub(super) ending: Option<Ending>,
    /// When its wait is to end, by the clock since the machine started.
    until: Option<u64>,
    /// Bytes that its arguments take.
    pub(super) bytes: usize,
    /// Bytes of the partial replies that its task holds.
    pub(super) gathered: usize,
    /// It has waited until somebody could run it.
    pub(super) was_unrouted: bool,
    /// It is for this peer, whatever it has.
    pub(super) to: Option<PeerIndex>,
    /// A node may have run it, and has not said so.
    pub(super) may_have_run: bool,
    /// The permit of the link on which it arrived, or on which the request arrived whose step it is.
    pub(super) permit: Option<Arc<Permit>>,
    pub(super) state: State,
}

impl Pending {
    /// In the order of whose requests it has its place.
    pub(super) fn conn(&self) -> Option<ConnKey> {
        self.conn
    }

    /// What it is answered if its wait ends before anybody could run it.
    pub(super) fn ended(&self, ending: Ending) -> Vec<u8> {
        match self.request.command.run {
            // No replica is known to have anything.
            Run::Replicated => b":0\r\n".to_vec(),
            _ => ending.reply(self.request.resp),
        }
    }
}

/// What becomes of a request.
#[derive(Debug)]
pub(super) enum State {
    /// It is being looked at.
    Moving,
    /// Nobody can run it at the moment.
    Unrouted,
    /// A peer was sent it.
    Sent(Sent),
    /// It was sent on a connection that broke, and may have run.
    InDoubt(Doubt),
    /// It waits here for data.
    Blocked(Arc<Waiter>),
    /// It waits here until replicas have what was written.
    Unreplicated(Box<Goals>),
    /// It takes several steps.
    Task(Task),
}

/// A request at a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) peer: PeerIndex,
    /// The position in the stream to the peer where its frame begins.
    pub(super) at: u64,
    /// The peer has said that it waits there.
    pub(super) waits: bool,
}

/// What came of a request.
#[derive(Debug, Default)]
pub(super) struct Answer {
    /// The reply in RESP.
    pub(super) reply: Vec<u8>,
    /// How far it wrote.
    pub(super) written: LogPositions,
    /// For how many nanoseconds this node has walked through its shards for it, if it has.
    pub(super) walked: Option<u64>,
}

impl From<Vec<u8>> for Answer {
    fn from(reply: Vec<u8>) -> Self {
        Self { reply, ..Self::default() }
    }
}

impl From<CommandError> for Answer {
    fn from(error: CommandError) -> Self {
        let mut out = Reply::default();
        out.error(&error);
        out.into_bytes().into()
    }
}

/// The table.
#[derive(Debug, Default)]
pub(super) struct Table {
    all: Slab<Pending>,
    /// Bytes of the arguments and the partial replies of all requests.
    pub(super) bytes: usize,
    /// Bytes of partial replies, by connection.
    pub(super) gathered: HashMap<ConnKey, usize, FxBuildHasher>,
    /// Those that nobody can run, by the order in which they came.
    pub(super) unrouted: BTreeMap<u64, PendingId>,
    pub(super) unrouted_bytes: usize,
    /// How many are at peers.
    sent: usize,
    pub(super) tasks: usize,
    /// How many wait here for data, and their bytes.
    pub(super) blocked: usize,
    pub(super) blocked_bytes: usize,
    /// Those that wait for replicas.
    pub(super) unreplicated: BTreeSet<PendingId>,
}

impl Table {
    /// Bytes of memory that the table and its requests hold.
    pub(super) fn allocated(&self) -> usize {
        self.bytes + self.all.len() * size_of::<Owned>() + self.all.capacity() * size_of::<Pending>()
    }

    /// Frees the room that a burst of requests has left behind.
    pub(super) fn shrink(&mut self) {
        if self.all.is_empty() && self.all.capacity() > ROOM_KEPT {
            self.all = Slab::new();
        }
    }

    pub(super) fn get(&self, id: PendingId) -> Option<&Pending> {
        self.all.get(id.0 as usize)
    }

    pub(super) fn get_mut(&mut self, id: PendingId) -> Option<&mut Pending> {
        self.all.get_mut(id.0 as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PendingId, &Pending)> {
        self.all.iter().map(|(id, pending)| (PendingId(id as u32), pending))
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }
}

impl Router {
    /// Sends a request where it must go, or lets it wait. Its reply will be among the completions.
    pub fn submit(&mut self, asker: Asker, request: Request<'_>, keys: &[Key<'_>], place: Place) {
        let stay = self.new_stay(&request);
        let id = self.add(asker, Arc::new(request.to_owned()), keys, stay);
        self.note_client_wait(id, &request);
        self.go(id, &request, keys, place);
    }

    /// Takes a request into the table.
    pub(super) fn add(
        &mut self,
        asker: Asker,
        request: Arc<Owned>,
        keys: &[Key<'_>],
        stay: Stay,
    ) -> PendingId {
        let conn = self.connection_of(asker);
        let shards = match conn {
            // Later requests may need the same keys in the shards that they get by the next slot rule.
            Some(_) if self.has_next_slot_rule => {
                keys.iter().flat_map(|key| self.node.store.shards_of(key.bytes)).collect()
            }
            Some(_) => keys.iter().map(|key| self.node.store.shard_of(key.slot)).collect(),
            None => SmallVec::new(),
        };
        let (ending, until, was_unrouted, may_have_run, state) = (None, None, false, false, State::Moving);
        let bytes = request.args.capacity();
        self.pending.bytes += bytes;
        let pending = Pending {
            asker,
            request,
            stay,
            conn,
            shards,
            ending,
            until,
            bytes,
            gathered: 0,
            was_unrouted,
            to: None,
            may_have_run,
            permit: self.permit_for(asker),
            state,
        };
        let id = PendingId(self.pending.all.insert(pending) as u32);
        if let Asker::Peer { conn, id: number } = asker {
            self.of_peers.insert((conn, number), id);
        }
        id
    }

    /// Keeps the order of requests while their keys may get other slots: what is under way counts for the shards that its
    /// keys have now and by the next rule, beside those that it was sent to.
    pub(super) fn note_other_shards(&mut self) {
        let store = &self.node.store;
        for pending in self.pending.all.iter_mut().map(|(_, pending)| pending) {
            let (Some(conn), request) = (pending.conn, pending.request.as_request()) else { continue };
            let names = request.command.names(request.args);
            let mut others: SmallVec<[ShardId; 2]> = names.flat_map(|name| store.shards_of(name)).collect();
            others.retain(|shard| !pending.shards.contains(shard));
            others.sort_unstable();
            others.dedup();
            if let Some(way) = pending.state.way() {
                self.order.enter(conn, &others, way);
            }
            pending.shards.extend(others);
        }
    }

    /// The connection in the order of whose requests one that was asked for by `asker` has its place.
    fn connection_of(&self, asker: Asker) -> Option<ConnKey> {
        match asker {
            Asker::Client { conn, .. } | Asker::Peer { conn, .. } => Some(conn),
            Asker::Task { task, .. } => match self.pending.get(task)? {
                Pending { conn, state: State::Task(task), .. } if task.follows == Follows::Parts => *conn,
                // What matters to the order is the whole of it.
                _ => None,
            },
            Asker::Nobody => None,
        }
    }

    /// Gets a request going to its place, or lets it wait.
    pub(super) fn go(&mut self, id: PendingId, request: &Request<'_>, keys: &[Key<'_>], place: Place) {
        if self.stop_without_permit(id) {
            return;
        }
        match place {
            Place::Wait => self.hold(id),
            Place::Peer(peer) if request.door == PortKind::Cluster => {
                let moved = self.moved(keys, peer, request.tls);
                self.finish(id, moved.into());
            }
            Place::Peer(peer) if self.peers[usize::from(peer)].connected => self.send(id, request, peer),
            Place::Peer(_) => self.hold(id),
            Place::Several => self.spread(id, request, keys),
            Place::Here => self.run(id, request, keys),
        }
    }

    /// Runs a request here, or lets it wait.
    fn run(&mut self, id: PendingId, request: &Request<'_>, keys: &[Key<'_>]) {
        let mut out = Reply::new(request.resp);
        let permit = self.pending.get(id).and_then(|pending| pending.permit.clone());
        let outer = std::mem::replace(&mut self.fence.permit, permit);
        let executed = self.execute(request, keys, Some(id), &mut out);
        self.fence.permit = outer;
        match executed {
            Executed::Done(written) => {
                self.finish(id, Answer { reply: out.into_bytes(), written, walked: None });
            }
            Executed::NotServing => self.hold(id),
            Executed::Waits => {}
        }
    }

    fn send(&mut self, id: PendingId, request: &Request<'_>, peer: PeerIndex) {
        let bytes: usize = request.args.iter().map(|arg| arg.len() + 16).sum();
        if bytes > frame::CONTENT_LIMIT {
            let error = CommandError::other("ERR the command is too long to be sent to another node");
            return self.finish(id, error.into());
        }
        if self.peers[usize::from(peer)].out.len() > peer::QUEUE_LIMIT {
            let text = "ERR the link to the node that owns this key is congested; try again later";
            return self.finish(id, CommandError::other(text).into());
        }
        self.renew_if_due(peer);
        let now = if request.may_wait() { self.node.clock.boot() } else { self.now.boot };
        let Some(pending) = self.pending.get(id) else { return };
        let (stay, queue) = (pending.stay, &mut self.peers[usize::from(peer)]);
        assert!(queue.connected, "a request is put on a link that is down");
        let at = queue.end();
        let is_independent = self.order.is_independent(pending);
        if self.topology.is_mixed() {
            let words = released::request(request);
            let (args, resp) =
                words.as_ref().map_or((request.args, request.resp), |(args, resp)| (args.as_args(), *resp));
            // That release knows no users.
            let request = Request { args, resp, user: UserId::NODE, ..*request };
            queue.put(id.0, self.topology.version, &request, stay, now, false);
        } else {
            queue.put(id.0, self.topology.version, request, stay, now, is_independent);
        }
        self.set_state(id, State::Sent(Sent { peer, at, waits: false }));
        self.node.stats.forwarded.add(1);
    }

    /// Takes a request from one state into another one. Returns the former.
    pub(super) fn set_state(&mut self, id: PendingId, state: State) -> State {
        self.leave_state(id);
        let Some(pending) = self.pending.all.get_mut(id.0 as usize) else { return state };
        let before = std::mem::replace(&mut pending.state, state);
        match &pending.state {
            State::Moving | State::InDoubt(_) => {}
            State::Unrouted => {
                let other = self.pending.unrouted.insert(pending.stay.order(), id);
                assert!(other.is_none(), "two requests have the same place in the order");
                self.pending.unrouted_bytes += pending.bytes;
            }
            State::Sent(sent) => {
                self.pending.sent += 1;
                self.peers[usize::from(sent.peer)].owes += 1;
            }
            State::Blocked(waiter) => {
                self.pending.blocked += 1;
                self.pending.blocked_bytes += waiter.bytes();
            }
            State::Unreplicated(_) => _ = self.pending.unreplicated.insert(id),
            State::Task(_) => self.pending.tasks += 1,
        }
        if let (Some(conn), Some(way)) = (pending.conn, pending.state.way()) {
            self.order.enter(conn, &pending.shards, way);
        }
        before
    }

    /// Takes back what was counted for the state that a request is in.
    fn leave_state(&mut self, id: PendingId) {
        let Some(pending) = self.pending.all.get(id.0 as usize) else { return };
        match &pending.state {
            State::Moving | State::InDoubt(_) => {}
            State::Unrouted => {
                self.pending.unrouted.remove(&pending.stay.order());
                self.pending.unrouted_bytes -= pending.bytes;
            }
            State::Sent(sent) => {
                self.pending.sent -= 1;
                self.peers[usize::from(sent.peer)].owes -= 1;
            }
            State::Blocked(waiter) => {
                self.pending.blocked -= 1;
                self.pending.blocked_bytes -= waiter.bytes();
            }
            State::Unreplicated(_) => _ = self.pending.unreplicated.remove(&id),
            State::Task(_) => self.pending.tasks -= 1,
        }
        if let (Some(conn), Some(way)) = (pending.conn, pending.state.way()) {
            self.order.leave(conn, &pending.shards, way);
        }
    }

    /// Answers a request.
    pub(super) fn finish(&mut self, id: PendingId, answer: Answer) {
        let Some(pending) = self.remove(id) else { return };
        if let State::Task(task) = pending.state {
            self.give_up_parts(&task);
        }
        self.deliver(pending.asker, answer, Some(&pending.request.as_request()));
    }

    /// Takes a request out of the table that gets no reply from it.
    pub(super) fn drop_pending(&mut self, id: PendingId) {
        self.remove(id);
    }

    fn remove(&mut self, id: PendingId) -> Option<Pending> {
        self.leave_state(id);
        let pending = self.pending.all.try_remove(id.0 as usize)?;
        self.note_removed(&pending);
        if let Some(until) = pending.until {
            self.deadlines.remove(&(until, id));
        }
        match pending.asker {
            Asker::Client { conn, .. } if self.client_waits.get(&conn) == Some(&id) => {
                self.client_waits.remove(&conn);
            }
            Asker::Peer { conn, id: number } => _ = self.of_peers.remove(&(conn, number)),
            _ => {}
        }
        Some(pending)
    }

    /// Sets when the wait of a request ends, or when its task goes on.
    pub(super) fn set_deadline(&mut self, id: PendingId, until: Option<u64>) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        if let Some(before) = std::mem::replace(&mut pending.until, until) {
            self.deadlines.remove(&(before, id));
        }
        self.deadlines.extend(until.map(|until| (until, id)));
    }

    /// Answers with an error what was never in the table.
    pub fn fail(&mut self, asker: Asker, error: &CommandError) {
        let mut out = Reply::default();
        out.error(error);
        self.complete(asker, out.into_bytes(), LogPositions::new());
    }

    /// Passes a reply on to whoever asked for what was never in the table.
    pub fn complete(&mut self, asker: Asker, reply: Vec<u8>, written: LogPositions) {
        self.deliver(asker, Answer { reply, written, walked: None }, None);
    }

    /// Passes a reply on to whoever asked. Of a large one, and of a long walk, a client's session learns what was asked.
    fn deliver(&mut self, asker: Asker, answer: Answer, request: Option<&Request<'_>>) {
        let Answer { mut reply, written, walked } = answer;
        match asker {
            Asker::Client { conn, hole } => {
                let is_large = self.settings.stands_out(Kind::LargeReply, reply.len() as u64);
                let asked = request.filter(|_| is_large).and_then(asked);
                let slow = request.zip(walked).and_then(|(request, nanos)| self.note_walk(request, nanos));
                self.completions.push(Completion { conn, hole, reply, written, asked, slow });
            }
            Asker::Peer { conn, id } => {
                if let Some(request) = request {
                    self.attach_report(request, &mut reply);
                }
                let mut frame = Vec::new();
                let answer = frame::Answer::Reply { written, bytes: &reply };
                frame::put_reply(&mut frame, &frame::PeerReply { id, answer });
                self.peer_completions.push(PeerCompletion { conn, frame });
                if let Some((request, nanos)) = request.zip(walked) {
                    let (command, args) = self.as_asked(request.command, request.args);
                    self.note_served(conn, command, kept(args), nanos);
                }
            }
            Asker::Task { task, number } => {
                self.answer_task(task, number, Answer { reply, written, walked });
            }
            Asker::Nobody => {}
        }
    }

    /// A request has begun to wait, for data or for its shard: whoever asked is told.
    /// `lasting`: its arguments from now on, if these are others.
    pub(super) fn tell_that_it_waits(&mut self, asker: Asker, for_data: bool, lasting: Option<Args<'_>>) {
        match asker {
            Asker::Client { conn, .. } => self.waiting.push(conn),
            Asker::Peer { conn, id } => {
                let (mut frame, mut command) = (Vec::new(), Vec::new());
                lasting.inspect(|args| encode_command(&mut command, args.iter()));
                let answer = frame::Answer::Waits { for_data, command: &command };
                frame::put_reply(&mut frame, &frame::PeerReply { id, answer });
                self.peer_completions.push(PeerCompletion { conn, frame });
            }
            // The task tells when all of it waits.
            Asker::Task { .. } | Asker::Nobody => {}
        }
    }

    /// Ends the wait of a request, whatever it waits for. It is answered now, or when its peer has answered. Who has begun
    /// to change something goes on to its end.
    pub(super) fn end(&mut self, id: PendingId, ending: Ending) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        // One whose time is over may still be trying.
        if pending.ending.is_some_and(|before| before != Ending::Served) && ending != Ending::Gone {
            return;
        }
        pending.ending = Some(ending);
        let resp = pending.request.resp;
        match &pending.state {
            // The next review of the doubts sees the ending.
            State::Moving | State::InDoubt(_) => {}
            State::Unrouted if ending == Ending::Served => self.look_once_more(id),
            State::Unrouted => {
                if let Some(answer) =
                    self.pending.get(id).map(|pending| self.reply_on_ending(pending, ending))
                {
                    self.finish(id, answer);
                }
            }
            State::Sent(sent) => {
                let peer = sent.peer;
                self.end_at_peer(id, peer, resp, ending);
            }
            State::Blocked(waiter) => {
                let waiter = Arc::clone(waiter);
                // If another loop has served it, the reply is on its way.
                if self.take_out(&waiter) {
                    self.finish(id, ending.reply(resp).into());
                }
            }
            State::Unreplicated(_) => self.tell_replicas(id),
            State::Task(_) => self.end_task(id, ending),
        }
    }

    fn end_at_peer(&mut self, id: PendingId, peer: PeerIndex, resp: Resp, ending: Ending) {
        let queue = &mut self.peers[usize::from(peer)];
        if queue.connected {
            queue.put_words(id.0, self.topology.version, resp, [super::clients::END, ending.word()]);
        }
    }

    /// Nobody needs the reply to a request any more.
    pub(super) fn give_up(&mut self, id: PendingId) {
        if let Some(pending) = self.pending.get_mut(id) {
            let asker = std::mem::replace(&mut pending.asker, Asker::Nobody);
            debug_assert!(matches!(asker, Asker::Task { .. }), "clients and peers are in other lists, too");
            self.end(id, Ending::Gone);
        }
    }

    /// Whether other nodes were sent requests that they have not answered.
    pub fn awaits_peers(&self) -> bool {
        self.pending.sent > 0
    }

    /// Forgets the requests of a client's connection that has ended: what waits is not run any more.
    pub fn forget(&mut self, conn: ConnKey) {
        if let Some(id) = self.client_waits.get(&conn).copied() {
            self.end(id, Ending::Gone);
        }
        self.forget_doubts(conn);
        self.end_waiting_of(conn);
    }

    /// Ends what waits of a connection that has ended, and its walks.
    pub(super) fn end_waiting_of(&mut self, conn: ConnKey) {
        let waits = self.pending.unrouted.values().chain(&self.turns).copied();
        // A write that is still running for a peer goes on, and its reply is kept.
        let ends = |pending: &Pending| {
            pending.conn == Some(conn)
                && !matches!(pending.asker, Asker::Peer { .. })
                && !matches!(&pending.state, State::Task(task) if task.outlives_client())
        };
        let is_its = |id: &PendingId| self.pending.get(*id).is_some_and(ends);
        let its: Vec<PendingId> = waits.filter(is_its).collect();
        for id in its {
            self.turns.retain(|turn| *turn != id);
            self.finish(id, CommandError::other("ERR the client has gone").into());
        }
    }
}

impl State {
    /// Which way it takes, if others of its connection must not overtake it.
    pub(super) fn way(&self) -> Option<Way> {
        match self {
            Self::Unrouted => Some(Way::Waits),
            Self::Sent(sent) => Some(Way::Link(sent.peer)),
            Self::InDoubt(_) => Some(Way::Alone),
            Self::Task(task) if task.follows == Follows::Nothing => Some(Way::Alone),
            Self::Moving | Self::Blocked(_) | Self::Unreplicated(_) | Self::Task(_) => None,
        }
    }
}

/// What is kept of a request that stands out, if it may.
fn asked(request: &Request<'_>) -> Option<Vec<Vec<u8>>> {
    if request.command.flags.has(Flags::SKIP_SLOWLOG) {
        return None;
    }
    Some(kept(request.args))
}
