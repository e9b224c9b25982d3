//! A turn of the loop: its time, its settings, and what is measured and counted in it.

use std::{sync::atomic::Ordering, time::Duration};

use ringfort_protocol::Args;

use super::Router;
use crate::{
    clients::Client,
    commands::{
        Command, Flags, Reply,
        error::is_refusal,
        full_name,
        session::{Later, SessionCx, SessionHandler},
    },
    telemetry::{
        commandlog::{Entry, Kind},
        latency::Event,
        stopwatch::Stopwatch,
    },
};

/// Commands that a loop has tracked and not counted yet.
const TRACKED_LIMIT: usize = 256;

/// What a loop counts for itself, to add it to the node's [`Stats`](crate::telemetry::stats::Stats) some times a second:
/// those are shared.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counted {
    /// Bytes that came from clients.
    pub bytes_in: u64,
    /// Bytes that were sent to clients.
    pub bytes_out: u64,
}

impl Router {
    /// Runs the handler of a command about the connection or the server, and puts its reply or its error into `out`.
    /// Returns work that the event loop has to do before there is a reply.
    pub fn run_session(
        &mut self,
        command: &Command,
        handler: SessionHandler,
        args: Args<'_>,
        client: &mut Client,
        out: &mut Reply,
    ) -> Option<Later> {
        if !command.flags.has(Flags::FAST) {
            // It may tell what was counted. Fast commands do not.
            self.publish();
        }
        let mark = out.mark();
        let mut cx = SessionCx {
            node: &self.node,
            client,
            out,
            now: self.now,
            later: None,
            receipt: None,
            fails_after: Duration::ZERO,
            rests_on_lease: false,
        };
        let result = handler(&mut cx, args);
        let SessionCx { later, receipt, fails_after, rests_on_lease, .. } = cx;
        self.ran |= rests_on_lease;
        if let Err(error) = result {
            out.rewind(mark);
            if !fails_after.is_zero() {
                return Some(Later::Fail(fails_after, error));
            }
            out.error(&error);
        }
        if let Some(receipt) = receipt {
            let reply = out.since(mark).to_vec();
            out.rewind(mark);
            return Some(Later::Confirm { receipt, reply, client: client.shared.id });
        }
        later
    }

    /// Goes on with a turn of the loop: its time and its settings hold for all connections that are ready in it, until
    /// [`Router::end_turn`] or the next tick of the coarse clock.
    pub fn keep_turn(&mut self) {
        let coarse = self.node.clock.coarse();
        if self.turn_began == Some(coarse) {
            self.stopwatch.restart(&*self.node.clock);
        } else {
            self.begin_turn(coarse);
            self.turn_began = Some(coarse);
        }
    }

    /// Begins a turn of the loop: takes the time and the settings.
    pub fn turn(&mut self) {
        self.turn_began = None;
        self.begin_turn(self.node.clock.coarse());
    }

    fn begin_turn(&mut self, coarse: u64) {
        self.evicting.begin_turn();
        if !self.unconfirmed {
            self.runs_as = self.node.incarnation.load(Ordering::Acquire);
        }
        self.now = self.ticker.now(&*self.node.clock, coarse);
        self.fence.clock_offset = self.now.boot.wrapping_sub(coarse);
        self.reload();
        self.measure();
        let changes = self.node.store.slot_rule_changes();
        if std::mem::replace(&mut self.slot_rule_changes, changes) != changes {
            let rules = self.node.store.slot_rules();
            (self.has_next_slot_rule, self.slot_rule_since) = (rules.next.is_some(), rules.since);
            self.note_other_shards();
        }
    }

    /// Whether a request was run here since this was last asked.
    pub fn take_ran(&mut self) -> bool {
        self.unconfirmed |= self.ran;
        std::mem::take(&mut self.ran)
    }

    /// All that was ready in this turn was run. Returns whether it may be confirmed: whether the incarnation that ran it
    /// still has the right to serve, by the exact clock. After a long turn the node may have lost its shards, and hold a
    /// lease again as a new incarnation, which does not have what was written.
    pub fn end_turn(&mut self) -> bool {
        self.turn_began = None;
        let serves = self.node.lease.confirms(self.node.clock.boot());
        let ran_before = std::mem::take(&mut self.unconfirmed);
        if ringfort_cluster::host::mistake("skip_second_lease_check") {
            return true;
        }
        serves && (!ran_before || self.runs_as == self.node.incarnation.load(Ordering::Acquire))
    }

    /// Takes over settings that a command may have changed.
    pub fn reload(&mut self) {
        self.settings = self.node.config.load();
        self.node.store.feed.want(self.settings.events.any() || self.node.pubsub.any_tracks());
        self.node.store.feed.want_misses(self.settings.events.misses());
        self.pause = self.node.clients.pause(self.now.boot);
    }

    /// Measures the commands from now on of which somebody wants to know.
    pub fn measure(&mut self) {
        self.watched = self.node.clients.are_watched();
        let threshold = if self.watched { Some(0) } else { self.settings.timed_from() };
        self.stopwatch = Stopwatch::start(threshold, &*self.node.clock);
    }

    /// Notes how long a command took, in nanoseconds, where LATENCY is to tell of it.
    pub fn note_time(&mut self, command: &'static Command, nanos: u64) {
        let is_fast = command.flags.has(Flags::FAST);
        self.note_spike(if is_fast { Event::FastCommand } else { Event::Command }, nanos);
        if self.settings.latency_tracking {
            self.tracked.push((full_name(command), nanos));
            if self.tracked.len() >= TRACKED_LIMIT {
                self.publish();
            }
        }
    }

    /// Counts an error that a client is told, and that the call of this command has failed, or was none.
    #[cold]
    pub fn note_error(&self, command: Option<&Command>, reply: &[u8]) {
        self.node.stats.errors.add(1);
        self.node.tallies.note_error(reply);
        match command {
            Some(command) if is_refusal(reply) => self.tally.take_back(command.number),
            Some(command) => self.tally.fail(command.number),
            None => {}
        }
    }

    /// Remembers a command that stood out by `value`, with what is kept of its arguments, and who asked.
    pub fn note_command(&self, kind: Kind, value: u64, args: Vec<Vec<u8>>, peer: String, name: String) {
        let entry = Entry { id: 0, time: self.now.wall / 1_000, value, args, peer, name };
        self.node.commandlog.of(kind).note(entry, self.settings.commandlog_max_len(kind));
    }

    fn note_spike(&self, event: Event, nanos: u64) {
        let (millis, threshold) = (nanos / 1_000_000, self.settings.latency_monitor_threshold);
        if threshold > 0 && millis >= threshold {
            self.node.latency.note(event, millis, self.now.wall / 1_000);
        }
    }

    /// Does some work, and notes how long it took where LATENCY is to tell of it.
    pub(super) fn watched<R>(&mut self, event: Event, work: impl FnOnce(&mut Self) -> R) -> R {
        if self.settings.latency_monitor_threshold == 0 {
            return work(self);
        }
        let began = self.node.clock.boot();
        let result = work(self);
        self.note_spike(event, self.node.clock.boot().saturating_sub(began));
        result
    }

    /// Adds what was counted here to the counters of the node, which all loops share: some times a second, and before
    /// this loop tells them.
    pub fn publish(&mut self) {
        let stats = &self.node.stats;
        let (hits, misses) = self.lookups.take();
        let Counted { bytes_in, bytes_out } = std::mem::take(&mut self.counted);
        let counters = [
            (&stats.hits, hits),
            (&stats.misses, misses),
            (&stats.bytes_in, bytes_in),
            (&stats.bytes_out, bytes_out),
        ];
        for (counter, count) in counters.into_iter().filter(|(_, count)| *count > 0) {
            counter.add(count);
        }
        if !self.tracked.is_empty() {
            self.node.latency.count(self.tracked.drain(..));
        }
    }
}
