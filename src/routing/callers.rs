//! Requests of other nodes: they are run as if their clients were here.

use std::sync::Arc;

use ringfort_cluster::{Address, Incarnation, Member, NodeId, Topology, Version};
use ringfort_protocol::{Args, Limits, Parsed, Parser, Span};

use super::{Asker, ConnKey, Executed, Place, Request, Router, Seen, clients, frame, link_control::Control};
use crate::{
    clients::PortKind,
    commands::{self, Command, CommandError, Flags, Run},
    runtime::outgoing,
    store::{DATABASES, Key},
    telemetry::commandlog::{Kind, kept},
};

/// Memory that a loop keeps for the replies to requests of peers, in bytes.
const SPARE_REPLY_LIMIT: usize = 16 << 10;

/// Bytes of replies after which [`Router::serve_frames`] leaves the remaining requests for its next call.
const SERVED_LIMIT: usize = 1 << 20;

/// The reply to a read is not kept for redelivery if it has more bytes than this: the copy would slow large reads down.
const KEPT_READ_BYTES: usize = 4 << 10;

/// What a node sends to say who sends requests by a link: followed by its id and its incarnation. Without a reply.
pub(super) const CALLER: &[u8] = b"link.caller";

impl Router {
    /// A peer has told who it is.
    fn note_caller(&mut self, conn: ConnKey, args: Args<'_>) {
        let node = args.get(1).and_then(|node| node.try_into().ok()).map(NodeId);
        let incarnation = args.get(2).and_then(|number| std::str::from_utf8(number).ok()?.parse().ok());
        let (Some(node), Some(incarnation)) = (node, incarnation.map(Incarnation)) else { return };
        let caller = Member { node, incarnation };
        let is_over = |known: &ringfort_cluster::Node| {
            let newest = known.info.incarnation;
            !known.leaving
                && (newest > incarnation || newest == incarnation && !self.topology.is_alive(caller))
        };
        let is_over = self.topology.nodes.get(&node).is_some_and(is_over);
        let permit = self.admit_caller(conn, caller);
        if is_over {
            permit.revoke();
            self.dead.push(conn);
        } else {
            self.callers.insert(conn, caller);
        }
    }

    /// Where the node is that sends requests by a connection, once that is known.
    pub fn address_of_caller(&self, conn: ConnKey) -> Option<Address> {
        let caller = self.callers.get(&conn)?;
        Some(self.topology.nodes.get(&caller.node)?.info.address.clone())
    }

    /// Forgets the requests of nodes that have died since the topology `before`: nothing is to be taken out for their
    /// clients any more, though their connections may not have broken yet. A node that leaves in order is owed answers,
    /// and ends its connections itself.
    pub(super) fn drop_dead_callers(&mut self, before: &Topology) {
        let leaves = |node: &NodeId| self.topology.nodes.get(node).is_none_or(|node| node.leaving);
        let has_died = |caller: &Member| {
            before.is_alive(*caller) && !self.topology.is_alive(*caller) && !leaves(&caller.node)
        };
        let dead: Vec<ConnKey> =
            self.callers.iter().filter(|(_, caller)| has_died(caller)).map(|(conn, _)| *conn).collect();
        dead.into_iter().for_each(|conn| self.drop_caller(conn));
    }

    /// Runs the requests in the frames that have come whole on connection `conn` from a peer, and removes them from `input`.
    /// Their replies are appended to `out`, or follow among the completions. Returns `false` at what makes no sense.
    /// Whole frames remain in `input` if the replies have reached `SERVED_LIMIT`.
    pub fn serve_frames(&mut self, conn: ConnKey, input: &mut Vec<u8>, out: &mut Vec<u8>) -> bool {
        let mut batch = std::mem::take(&mut self.batch);
        let (mut used, full) = (0, out.len() + SERVED_LIMIT);
        self.begin_frames(conn, out);
        let is_sound = loop {
            if out.len() >= full {
                break true;
            }
            let rest = &input[used..];
            if batch.is_over() {
                self.look_ahead_at_frames(&mut batch, rest);
            }
            let Ok(next) = frame::split(rest) else { break false };
            let Some((body, len)) = next else { break true };
            let Some(request) = frame::request(body) else { break false };
            let (seen, start) = (batch.next(request.command), out.len());
            let command = seen.as_ref().and_then(|seen| seen.command);
            match seen {
                Some(seen)
                    if request.version >= self.slot_rule_since
                        && self.serve_short(conn, &request, &seen, out) => {}
                Some(seen) => self.serve_args(conn, &request, seen.args, out),
                None => self.serve_odd(conn, &request, out),
            }
            if out.len() - start > KEPT_READ_BYTES && command.is_some_and(|command| !command.may_write()) {
                self.omit_reply(conn, request.id, out, start);
            }
            used += len;
        };
        self.end_frames(conn, out);
        batch.clear();
        self.batch = batch;
        outgoing::take_off(input, used);
        is_sound
    }

    /// Runs a request for a peer if it is a command of data with one key that is served here, and nothing is in its way.
    fn serve_short(
        &mut self,
        conn: ConnKey,
        request: &frame::PeerRequest<'_>,
        seen: &Seen<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        if request.db >= DATABASES || !self.node.lease.holds(self.now.boot) {
            return false;
        }
        let bytes = std::mem::take(&mut self.spare_reply);
        let mut reply = commands::Reply { bytes, ..commands::Reply::new(request.resp) };
        let written = self.execute_short(conn, seen, request.db, request.silent, &mut reply);
        let was_run = written.is_some();
        if let Some(written) = written {
            self.node.stats.served_for_peers.add(1);
            reply.flatten();
            let answer = frame::Answer::Reply { written, bytes: &reply.bytes };
            frame::put_reply(out, &frame::PeerReply { id: request.id, answer });
            if let (Some(nanos), Some(command)) = (self.stopwatch.lap(&*self.node.clock), seen.command) {
                self.note_served(conn, command, kept(seen.args), nanos);
            }
        }
        if reply.bytes.capacity() <= SPARE_REPLY_LIMIT {
            reply.bytes.clear();
            self.spare_reply = reply.bytes;
        }
        was_run
    }

    /// Whether a peer has sent a request by a slot rule that is over, and by which a key of it had another slot. All such
    /// requests go back, so that the peer sends them on in their order.
    pub(super) fn was_for_another_slot(&self, sent_by: Version, keys: &[Key<'_>]) -> bool {
        sent_by < self.slot_rule_since && {
            let rules = self.node.store.slot_rules();
            keys.iter().any(|key| rules.has_moved(key.bytes, sent_by))
        }
    }

    /// Runs a request for a peer that no batch has taken.
    fn serve_odd(&mut self, conn: ConnKey, request: &frame::PeerRequest<'_>, out: &mut Vec<u8>) {
        match command_of(request.command, &mut Vec::new()) {
            Some(args) => self.serve_args(conn, request, args, out),
            None => {
                let asker = Asker::Peer { conn, id: request.id };
                self.fail(asker, &CommandError::other("ERR a peer sent what is no command"));
            }
        }
    }

    fn serve_args(
        &mut self,
        conn: ConnKey,
        request: &frame::PeerRequest<'_>,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let asker = Asker::Peer { conn, id: request.id };
        if args.at(0) == clients::END {
            return self.end_for_peer(conn, request.id, args);
        }
        if args.at(0) == CALLER {
            return self.note_caller(conn, args);
        }
        if args.at(0) == super::flush::FLUSH.name.as_bytes() {
            return self.flush_for_peer(conn, asker, args);
        }
        if request.id == frame::NO_REPLY
            && let Some(control) = Control::parse(args)
        {
            return self.serve_control(conn, control, out);
        }
        if self.wait_for_older_peer(conn, request.id, args) {
            return;
        }
        let command = match commands::resolve_for_peer(args) {
            Ok(command) => command,
            Err(error) => return self.fail(asker, &error),
        };
        // Nodes send these for themselves, also when they have no clients.
        if !matches!(command.run, Run::Node(_)) {
            self.node.stats.served_for_peers.add(1);
        }
        let frame::PeerRequest { db, resp, user, silent, waited, trace, .. } = *request;
        if db >= DATABASES {
            return self.fail(asker, &CommandError::DbOutOfRange);
        }
        let (door, tls, replica, waits) = (PortKind::Client, false, false, request.waits.is_some());
        let view =
            Request { command, args, db, resp, user, silent, door, tls, replica, waits, waited, trace };
        let keys = self.keys(command, args);
        let mut place = self.place(&view, &keys);
        if !request.is_independent && self.must_queue(conn, &view, &keys, place) {
            place = Place::Wait;
        }
        let knows_more = request.version > self.version();
        if self.was_for_another_slot(request.version, &keys) {
            if self.version() >= self.slot_rule_since {
                return self.answer_not_primary(asker);
            }
            place = Place::Wait;
        }
        match place {
            Place::Peer(_) | Place::Several if !knows_more => return self.answer_not_primary(asker),
            Place::Here => {
                let mut reply = commands::Reply::new(resp);
                match self.execute(&view, &keys, None, &mut reply) {
                    Executed::Done(written) => {
                        let mut bytes = reply.into_bytes();
                        self.attach_report(&view, &mut bytes);
                        let answer = frame::Answer::Reply { written, bytes: &bytes };
                        frame::put_reply(out, &frame::PeerReply { id: request.id, answer });
                        return self.note_served_now(conn, command, args);
                    }
                    Executed::NotServing => place = Place::Wait,
                    Executed::Waits => {}
                }
            }
            // The sender knows a newer topology: this node is about to learn that it is the owner, or of a third one.
            Place::Peer(_) | Place::Several | Place::Wait => place = Place::Wait,
        }
        let mut stay = self.new_stay(&view).aged(request.waits.unwrap_or(0));
        if knows_more {
            stay = stay.by(request.version);
        }
        if request.is_independent {
            stay = stay.independent();
        }
        if request.last_look {
            stay = stay.for_last_look(self.now.boot);
        }
        let id = self.add(asker, Arc::new(view.to_owned()), &keys, stay);
        self.go(id, &view, &keys, place);
    }

    /// Remembers a command that was just run, where somebody wants to know how long it took.
    fn note_served_now(&mut self, conn: ConnKey, command: &'static Command, args: Args<'_>) {
        if let Some(nanos) = self.stopwatch.lap(&*self.node.clock)
            && !matches!(command.run, Run::Atomic)
        {
            let (command, args) = self.as_asked(command, args);
            self.note_served(conn, command, kept(args), nanos);
        }
    }

    /// Remembers a command that took `nanos` nanoseconds here for a client of another node, where somebody wants to
    /// know that. The node stands in place of the client.
    #[cold]
    pub(super) fn note_served(
        &mut self,
        conn: ConnKey,
        command: &'static Command,
        args: Vec<Vec<u8>>,
        nanos: u64,
    ) {
        self.note_time(command, nanos);
        let micros = nanos / 1_000;
        if command.flags.has(Flags::SKIP_SLOWLOG) || !self.settings.stands_out(Kind::Slow, micros) {
            return;
        }
        let id = self.callers.get(&conn).map(|caller| caller.node);
        let node = id.and_then(|id| self.topology.nodes.get(&id));
        let address =
            node.map(|node| format!("{}:{}", node.info.address.host, node.info.address.client_port));
        let name = id.map(|id| id.to_string());
        self.note_command(Kind::Slow, micros, args, address.unwrap_or_default(), name.unwrap_or_default());
    }
}

/// The command in a frame, if it is one.
pub(super) fn command_of<'a>(bytes: &'a [u8], spans: &'a mut Vec<Span>) -> Option<Args<'a>> {
    let parsed = Parser::new().parse(bytes, spans, &Limits::BETWEEN_NODES);
    matches!(parsed, Ok(Parsed::Command { .. })).then(|| Args::new(bytes, spans))
}
