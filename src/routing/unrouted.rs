//! Requests that nobody can run at the moment: they wait in the order in which they came, within limits.

use std::{collections::HashSet, sync::Arc};

use ringfort_cluster::{ShardId, Version};
use rustc_hash::FxBuildHasher;

use super::{
    Asker, ConnKey, PeerCompletion, Place, Request, Router,
    clients::Ending,
    frame,
    pending::{Answer, PendingId, State},
};
use crate::{
    clients::PortKind,
    commands::{CommandError, Run, transactions::shard::shard_of},
    store::Role,
};

/// How long a request waits before it is refused, in nanoseconds. Longer than an orphaned shard waits for a holder.
pub(super) const HOLD_NS: u64 = 10_000_000_000;

/// How long the look at one part of a request waits for its shard while another part has something: longer than a shard
/// takes to move or to fail over, as a rule.
const LAST_LOOK_NS: u64 = 1_000_000_000;

/// How long this node may be without the lease that it had before requests that wait on it are refused, in nanoseconds.
/// A node that draws a new incarnation has one again sooner; one that hears no majority of the council may not.
const NO_LEASE_NS: u64 = 1_000_000_000;

/// Requests of one loop that may wait for somebody to serve their shards.
const UNROUTED_LIMIT: usize = 1_000_000;

/// Bytes of these requests, from which on further ones are refused. The last one that is accepted may exceed it.
const UNROUTED_BYTES_LIMIT: usize = 256 << 20;

const MAY_HAVE_RUN: CommandError = CommandError::other(
    "UNKNOWN No node serves the shard of this request any more, and the last one may have run it",
);

/// For a request that needs a shard in which a script runs.
const BUSY: CommandError = CommandError::other(
    "BUSY A script uses the keys of this command. You can end it by SCRIPT KILL, or wait",
);

/// When a request first came to the router, and how long it may stay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stay {
    /// Its place in the order in which requests came; kept when it is sent, comes back, and waits again.
    order: u64,
    /// When it came to the cluster, by the clock since this machine started, in nanoseconds: below 0, if another machine
    /// knew it before.
    since: i64,
    /// When it is refused, by the same clock, unless it may wait for data.
    until: u64,
    /// It is not to wait for data, but looked at once; where that is not possible, there is nothing.
    last_look: bool,
    /// The version of the topology by which another node has sent it.
    version: Version,
    /// This is a read, and a node has failed while it ran it.
    has_failed: bool,
    /// Another node has sent it, and its client has no earlier request under way for its shards.
    is_independent: bool,
}

impl Stay {
    /// Its place in the order in which requests came.
    pub(super) fn order(self) -> u64 {
        self.order
    }

    /// When it came to the cluster, by the clock since this machine started, in nanoseconds.
    pub(super) fn since(self) -> i64 {
        self.since
    }

    /// For how many nanoseconds it has been in the cluster.
    pub(super) fn age(self, now: u64) -> u64 {
        u64::try_from((now as i64).saturating_sub(self.since)).unwrap_or(0)
    }

    /// Of a request that another node has sent by this version of the topology.
    pub(super) fn by(self, version: Version) -> Self {
        Self { version, ..self }
    }

    /// Marks a request that need not wait for earlier requests of its link.
    pub(super) fn independent(self) -> Self {
        Self { is_independent: true, ..self }
    }

    /// The stay of a read after the node that ran it has failed. `None` if it was the second node: the read may be the
    /// cause.
    pub(super) fn after_failure(self) -> Option<Self> {
        (!self.has_failed).then_some(Self { has_failed: true, ..self })
    }

    /// Of a part of a request that has this one.
    pub(super) fn of(self, whole: Self) -> Self {
        Self { since: whole.since, ..self }
    }

    /// Of a request that is to be looked at once from now on.
    pub(super) fn for_last_look(self, now: u64) -> Self {
        Self { until: now + LAST_LOOK_NS, last_look: true, ..self }
    }

    /// Whether it is to be looked at once: see [`Stay::for_last_look`].
    pub(super) fn is_for_last_look(self) -> bool {
        self.last_look
    }

    /// Of a request that came to another node, so many nanoseconds before it came here.
    pub(super) fn aged(self, nanos: u64) -> Self {
        Self { since: self.since.saturating_sub(i64::try_from(nanos).unwrap_or(i64::MAX)), ..self }
    }
}

/// Shards for which an earlier request of a connection still waits.
type PassedOver = HashSet<(ConnKey, ShardId), FxBuildHasher>;

impl Router {
    /// The stay of a request that has just come. Those that may wait for data are served by when they came, whichever
    /// loop they came by, so that is told exactly.
    pub(super) fn new_stay(&mut self, request: &Request<'_>) -> Stay {
        self.next_order += 1;
        let now = if request.may_wait() { self.node.clock.boot() } else { self.now.boot };
        let (order, since, until) = (self.next_order, now as i64, now + HOLD_NS);
        Stay {
            order,
            since,
            until,
            last_look: false,
            version: Version(0),
            has_failed: false,
            is_independent: false,
        }
    }

    /// Lets a request wait until somebody can run it. One that has just come is refused if too many wait.
    pub(super) fn hold(&mut self, id: PendingId) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        if !std::mem::replace(&mut pending.was_unrouted, true) {
            let (asker, may_wait) = (pending.asker, pending.request.as_request().may_wait());
            let has_come = matches!(pending.state, State::Moving);
            let may_write = pending.request.command.may_write();
            let is_full = self.pending.unrouted.len() >= UNROUTED_LIMIT
                || self.pending.unrouted_bytes >= UNROUTED_BYTES_LIMIT;
            let is_throttled = self.is_under_backpressure(id);
            // A large request often outlasts its permit, and the renewal arrives after the requests that follow it. The
            // calling node limits how many of these there are.
            if has_come && is_full && !is_throttled && !self.lacks_permit(id) {
                let text = "CLUSTERDOWN Too many requests wait for shards without a primary";
                return self.finish(id, CommandError::other(text).into());
            }
            if !is_throttled {
                self.node.stats.held.add(1);
            } else if may_write {
                self.node.stats.throttled.add(1);
            }
            if may_wait {
                self.tell_that_it_waits(asker, false, None);
            }
        }
        self.set_state(id, State::Unrouted);
    }

    /// Whether requests wait, for somebody to serve their shards or for replicas; or whether somebody who waits for
    /// data could not be served.
    pub fn has_waiting(&self) -> bool {
        let serves_later = !self.ready.is_empty() || !self.put_off.is_empty();
        !self.pending.unrouted.is_empty() || self.waits_for_replicas() || serves_later
    }

    /// Number of requests that wait for somebody to serve their shards, and their bytes.
    pub fn unrouted(&self) -> (usize, usize) {
        (self.pending.unrouted.len(), self.pending.unrouted_bytes)
    }

    /// Notes whether this node has a lease. To be called some times a second. One that has lost it for long knows no
    /// more who serves what, and cannot learn it: it gives up the links on which peers owe answers for as long. Of one
    /// that has just started nothing is known: others may be starting too.
    pub fn watch_lease(&mut self) {
        if self.node.lease.holds(self.now.boot) {
            (self.had_lease, self.without_lease_since) = (true, None);
        } else if self.had_lease {
            self.without_lease_since.get_or_insert(self.now.boot);
        }
        if !self.is_cut_off() {
            return;
        }
        for (_, pending) in self.pending.iter() {
            // Of what waits there for data, no answer is due.
            if let State::Sent(sent) = pending.state
                && !sent.waits
                && pending.stay.age(self.now.boot) >= NO_LEASE_NS
            {
                self.peers[usize::from(sent.peer)].close = true;
            }
        }
    }

    /// Whether this node has been without a lease for longer than a failover takes.
    pub(super) fn is_cut_off(&self) -> bool {
        // It may have one again since it was last looked at.
        !self.node.lease.holds(self.now.boot)
            && self
                .without_lease_since
                .is_some_and(|since| self.now.boot.saturating_sub(since) >= NO_LEASE_NS)
    }

    /// Tries all that wait once more, in their order.
    pub fn retry_unrouted(&mut self) {
        self.ready.extend(std::mem::take(&mut self.put_off));
        self.serve_ready();
        let mut passed_over = PassedOver::default();
        let orders: Vec<u64> = self.pending.unrouted.keys().copied().collect();
        for order in orders {
            if let Some(id) = self.pending.unrouted.get(&order).copied()
                && !self.is_surely_behind(id, &mut passed_over)
            {
                self.retry(id, &mut passed_over);
            }
        }
    }

    /// Whether a request waits for its turn behind one of the same connection that was passed over. It is not refused
    /// for that.
    fn is_surely_behind(&mut self, id: PendingId, passed_over: &mut PassedOver) -> bool {
        let until = self.now.boot + HOLD_NS;
        let Some(pending) = self.pending.get_mut(id) else { return false };
        let Some(conn) = pending.conn() else { return false };
        let is_behind = pending.ending.is_none()
            && !pending.stay.is_independent
            && pending.shards.iter().any(|shard| passed_over.contains(&(conn, *shard)));
        if is_behind {
            pending.stay.until = until;
            passed_over.extend(pending.shards.iter().map(|shard| (conn, *shard)));
        }
        is_behind
    }

    fn retry(&mut self, id: PendingId, passed_over: &mut PassedOver) {
        if let Some(answer) = self.last_word(id) {
            return self.finish(id, answer);
        }
        self.set_state(id, State::Moving);
        let Some(pending) = self.pending.get(id) else { return };
        let (asker, stay, conn, to) = (pending.asker, pending.stay, pending.conn(), pending.to);
        if let Some(peer) = to.filter(|peer| !self.topology.is_alive(self.peers[usize::from(*peer)].member)) {
            let node = self.peers[usize::from(peer)].node;
            return self.finish(id, CommandError::made(format!("CLUSTERDOWN Node {node} is gone")).into());
        }
        let request = Arc::clone(&pending.request);
        let view = request.as_request();
        let keys = self.keys(view.command, view.args);
        let place = to.map_or_else(|| self.place(&view, &keys), Place::Peer);
        let needed = self.needed(&view, &keys);
        let is_behind = !stay.is_independent
            && conn.is_some_and(|conn| {
                needed.iter().any(|shard| passed_over.contains(&(conn, *shard)))
                    || self.order.is_overtaken(conn, &needed, place)
            });
        match place {
            _ if matches!(asker, Asker::Peer { .. }) && self.was_for_another_slot(stay.version, &keys) => {
                if self.version() >= self.slot_rule_since {
                    self.refuse_as_not_primary(id);
                } else {
                    self.hold(id);
                }
            }
            _ if is_behind => {
                if let Some(pending) = self.pending.get_mut(id) {
                    pending.stay.until = self.now.boot + HOLD_NS;
                }
                self.hold(id);
            }
            // Another node asked, and by now it is not for this one to answer.
            Place::Peer(_) | Place::Several if matches!(asker, Asker::Peer { .. }) => {
                if self.version() >= stay.version {
                    self.refuse_as_not_primary(id);
                } else {
                    self.hold(id);
                }
            }
            Place::Peer(peer)
                if view.door != PortKind::Cluster && !self.peers[usize::from(peer)].connected =>
            {
                self.hold(id);
            }
            Place::Wait => self.hold(id),
            place => self.go(id, &view, &keys, place),
        }
        if let Some(conn) = conn
            && let Some(pending) = self.pending.get(id)
            && matches!(pending.state, State::Unrouted)
            && pending.stay.order == stay.order
        {
            passed_over.extend(pending.shards.iter().map(|shard| (conn, *shard)));
        }
    }

    /// What a request is answered that is not to be tried any more.
    fn last_word(&mut self, id: PendingId) -> Option<Answer> {
        let pending = self.pending.get(id)?;
        let (resp, stay) = (pending.request.resp, pending.stay);
        match pending.ending {
            None => {}
            Some(Ending::Served) => self.look_once_more(id),
            Some(ending) => return Some(self.reply_on_ending(pending, ending)),
        }
        if self.now.boot >= stay.until && !stay.last_look && self.is_under_backpressure(id) {
            self.pending.get_mut(id)?.stay.until = self.now.boot + HOLD_NS;
        }
        let pending = self.pending.get(id)?;
        let refusal = if self.node.lease.is_fenced() {
            "CLUSTERDOWN This node is fenced: the cluster was recovered without it. It must join again with an empty data \
             directory"
        } else if self.is_cut_off() {
            "CLUSTERDOWN This node hears from no majority of the cluster's council, so it may not serve"
        } else if self.is_busy(id) {
            return Some(BUSY.into());
        } else if self.now.boot >= pending.stay.until && !pending.request.as_request().may_wait() {
            // Who waits for data has a deadline of his own.
            if pending.request.command.may_write() && self.lacks_memory(&pending.shards) {
                return Some(CommandError::OutOfMemory.into());
            } else if self.waits_for_transactions(&pending.request.as_request()) {
                "TRYAGAIN Transactions hold the keys, and waiting for them took too long"
            } else {
                "CLUSTERDOWN No node serves the shard of this key, and waiting for one took too long"
            }
        } else {
            return None;
        };
        Some(match pending.request.command.run {
            // Who asks how many replicas have something gets a number.
            Run::Replicated => pending.ended(Ending::TimedOut).into(),
            _ if pending.may_have_run && pending.request.command.may_write() => MAY_HAVE_RUN.into(),
            _ if stay.last_look => Ending::Served.reply(resp).into(),
            _ => CommandError::other(refusal).into(),
        })
    }

    /// Whether a request has waited for longer than it should for a shard that a script needs here.
    fn is_busy(&self, id: PendingId) -> bool {
        let Some(pending) = self.pending.get(id) else { return false };
        let patience = self.settings.busy_reply_threshold.saturating_mul(1_000_000);
        let is_lent = |shard: &ShardId| self.node.store.lock(*shard).core.role == Role::Lent;
        patience > 0
            && pending.stay.age(self.now.boot) >= patience
            && self.parking.workers.runs_scripts()
            && pending.shards.iter().any(is_lent)
    }

    /// Whether transactions hold keys of the shards that a request needs here.
    fn waits_for_transactions(&self, request: &Request<'_>) -> bool {
        let keys = self.keys(request.command, request.args);
        let is_held = |shard: &ShardId| self.node.store.lock(*shard).core.is_any_held();
        let in_shard = shard_of(request.args, self.node.store.shards());
        let named = in_shard.filter(|_| matches!(request.command.run, Run::InShard(_)));
        self.place(request, &keys) == Place::Here
            && self.needed(request, &keys).iter().chain(&named).any(is_held)
    }

    /// Has a request that waits for its shard not wait for data once that is served: if that is soon, it is run, and
    /// answered whether or not there is anything.
    pub(super) fn look_once_more(&mut self, id: PendingId) {
        let now = self.now.boot;
        let Some(pending) = self.pending.get_mut(id) else { return };
        Arc::make_mut(&mut pending.request).waits = false;
        if !pending.stay.last_look {
            pending.stay = pending.stay.for_last_look(now);
        }
    }

    /// Tells the peer that has sent a request that it is for another node.
    fn refuse_as_not_primary(&mut self, id: PendingId) {
        if let Some(asker) = self.pending.get(id).map(|pending| pending.asker) {
            self.drop_pending(id);
            self.answer_not_primary(asker);
        }
    }

    pub(super) fn answer_not_primary(&mut self, asker: Asker) {
        let Asker::Peer { conn, id } = asker else { return };
        let answer = frame::Answer::NotPrimary(self.topology.version);
        let mut bytes = Vec::new();
        frame::put_reply(&mut bytes, &frame::PeerReply { id, answer });
        self.peer_completions.push(PeerCompletion { conn, frame: bytes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_waited_for_longer_than_this_machine_runs_is_before_others() {
        let (last_look, version, has_failed) = (false, Version(0), false);
        let stay = Stay {
            order: 1,
            since: 5,
            until: 5 + HOLD_NS,
            last_look,
            version,
            has_failed,
            is_independent: false,
        };
        assert!(stay.aged(3_600).since() < stay.aged(60).since());
        assert_eq!(stay.aged(3_600).age(10), 3_605);
        assert_eq!(stay.aged(u64::MAX).aged(u64::MAX).since(), i64::MIN);
        assert_eq!(stay.age(2), 0);
    }
}
