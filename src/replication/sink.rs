//! The replica's side: applies what a primary sends to the copies of this node.
//!
//! A sink belongs to one connection. It takes records only of the epoch that its shard follows, and never of an epoch
//! older than one that it has seen or has promised to refuse (a candidate promises that when it reports its offset to
//! the leader). Until a copy is complete its shard's role is [`Role::Absent`], so that it cannot become primary and
//! nobody reads it.

use std::sync::{Arc, atomic::Ordering};

use ringfort_cluster::{Epoch, Offset, ShardId};

use smallvec::SmallVec;

use super::{
    apply::{Applier, KeyFinder},
    wire::{self, Kind, Message, put, version},
};
use crate::{
    node::Node,
    runtime::outgoing::Outgoing,
    store::{Core, Role, Shard},
};

/// How many messages are parsed before the first of them is handled, so that all of their keys can be prefetched.
const AHEAD: usize = 32;

/// What a sink has done with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// The message was handled.
    Taken,
    /// Another thread has the shard locked. The message must be given again, before any later one.
    Later,
    /// The message makes no sense, and the connection must be closed.
    Nonsense,
}

/// The receiving end of one connection.
pub struct Sink {
    node: Arc<Node>,
    /// Messages to be sent back.
    pub out: Outgoing,
    /// The number of this connection: a copy takes records only from the connection that began it.
    number: u64,
    /// How far the shards have come whose records were applied since the last acknowledgement; some of them more than once.
    applied: Vec<(ShardId, Epoch, Offset)>,
    applier: Applier,
    scout: KeyFinder,
}

impl Sink {
    /// The receiving end of a new connection.
    pub fn new(node: Arc<Node>) -> Self {
        let number = node.sinks.fetch_add(1, Ordering::Relaxed) + 1;
        let applier = Applier::new(&node);
        Self {
            node,
            out: Outgoing::default(),
            number,
            applied: Vec::new(),
            applier,
            scout: KeyFinder::default(),
        }
    }

    /// Updates the time and the settings. Call it when messages have come.
    pub fn begin(&mut self) {
        self.applier = Applier::new(&self.node);
    }

    /// Prefetches the keys of the next messages in `input`. Returns how many bytes these messages take.
    pub fn look_ahead(&mut self, input: &[u8]) -> usize {
        let (mut keys, mut first, mut used) = (SmallVec::<[_; AHEAD]>::new(), None, 0);
        for _ in 0..AHEAD {
            let Ok(Some((message, len))) = wire::split(&input[used..]) else { break };
            used += len;
            if let Some((db, key)) = self.scout.first_key(&self.node, message.bytes)
                && *first.get_or_insert(db) == db
                && message.shard.0 < self.node.store.shards()
            {
                keys.push(key);
            }
        }
        if let Some(db) = first.filter(|_| keys.len() > 1) {
            self.node.store.prefetch(db, &keys);
        }
        used
    }

    /// Handles a message from the primary.
    pub fn receive(&mut self, message: &Message<'_>) -> Received {
        if message.shard.0 >= self.node.store.shards() {
            return Received::Nonsense;
        }
        let node = Arc::clone(&self.node);
        let Some(mut shard) = node.store.try_lock(message.shard) else { return Received::Later };
        if message.epoch < shard.core.epoch.max(shard.core.refuses_below) {
            let epoch = shard.core.epoch.max(shard.core.refuses_below);
            self.say(Kind::Refuse, message.shard, epoch, Offset(0));
            return Received::Taken;
        }
        let follows = message.epoch == shard.core.epoch && shard.core.fed_by == self.number;
        match message.kind {
            Kind::Ask => {
                let Some(version) = version(message) else { return Received::Nonsense };
                shard.core.fed_at = shard.core.fed_at.max(version);
                // A copy that has heard of a later epoch follows no older one.
                shard.core.refuses_below = shard.core.refuses_below.max(message.epoch);
                self.tell(&mut shard, message.epoch);
            }
            Kind::Follow => {
                let complete = shard.core.role == Role::Replica;
                if !complete || shard.core.log.end() != message.offset {
                    self.deny(message.shard, message.epoch);
                } else {
                    shard.core.epoch = message.epoch;
                    shard.core.fed_by = self.number;
                    self.note_applied(&shard.core);
                }
            }
            Kind::Copy => {
                node.store.drop_copy(&mut shard);
                self.forget_applied(message.shard);
                shard.core.role = Role::Absent;
                shard.core.epoch = message.epoch;
                shard.core.fed_by = self.number;
            }
            Kind::CopyRecords if follows && shard.core.role == Role::Absent => {
                let log = shard.core.log.end();
                if self.applier.apply(&node, &mut shard, message.bytes) {
                    shard.core.log.restart(log);
                } else {
                    self.give_up(&mut shard, message.epoch);
                }
            }
            Kind::CopyEnd if follows && shard.core.role == Role::Absent => {
                shard.core.log.restart(message.offset);
                shard.core.role = Role::Replica;
                self.note_applied(&shard.core);
            }
            Kind::Records if follows && shard.core.role == Role::Replica => {
                if shard.core.log.end() != message.offset {
                    self.deny(message.shard, message.epoch);
                } else if self.applier.apply(&node, &mut shard, message.bytes) {
                    shard.core.log.append_records(message.bytes);
                    self.note_applied(&shard.core);
                } else {
                    self.give_up(&mut shard, message.epoch);
                }
            }
            // The copy was given up in the meantime. The primary must not believe that it follows.
            Kind::CopyEnd | Kind::Records => {
                self.deny(message.shard, message.epoch);
            }
            Kind::CopyRecords => {}
            Kind::Hello
            | Kind::Have
            | Kind::HaveNothing
            | Kind::Ack
            | Kind::Refuse
            | Kind::Skip
            | Kind::Budget
            | Kind::Usage => {
                return Received::Nonsense;
            }
        }
        node.store.settle(&mut shard);
        Received::Taken
    }

    /// Acknowledges the records that were applied. Call it after each batch of messages.
    pub fn acknowledge(&mut self) {
        let mut applied = std::mem::take(&mut self.applied);
        applied.sort_unstable();
        for newest in applied.chunk_by(|one, next| one.0 == next.0).filter_map(<[_]>::last) {
            self.say(Kind::Ack, newest.0, newest.1, newest.2);
        }
        applied.clear();
        // Its memory is used again.
        self.applied = applied;
    }

    /// Gives up the copy: an effect could not be applied to it.
    fn give_up(&mut self, shard: &mut Shard, epoch: Epoch) {
        shard.core.role = Role::Absent;
        shard.core.fed_by = 0;
        self.deny(shard.core.id, epoch);
    }

    fn tell(&mut self, shard: &mut Shard, epoch: Epoch) {
        let core = &mut shard.core;
        // A primary that learns of a later epoch gives up its role.
        if matches!(core.role, Role::Primary | Role::Sealed) && epoch > core.epoch {
            core.role = Role::Replica;
        }
        match core.role {
            Role::Replica => self.say(Kind::Have, core.id, core.epoch, core.log.end()),
            _ => self.deny(core.id, epoch),
        }
    }

    fn note_applied(&mut self, core: &Core) {
        let position = (core.id, core.epoch, core.log.end());
        match self.applied.last_mut() {
            Some(last) if last.0 == core.id => *last = position,
            _ => self.applied.push(position),
        }
    }

    /// There is no copy any more that has what was applied to it.
    fn forget_applied(&mut self, shard: ShardId) {
        self.applied.retain(|applied| applied.0 != shard);
    }

    /// Says that there is no complete copy of a shard.
    fn deny(&mut self, shard: ShardId, epoch: Epoch) {
        self.forget_applied(shard);
        self.say(Kind::HaveNothing, shard, epoch, Offset(0));
    }

    fn say(&mut self, kind: Kind, shard: ShardId, epoch: Epoch, offset: Offset) {
        put(self.out.tail(), &Message { kind, shard, epoch, offset, bytes: &[] });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{node::testing, store::Store};

    /// What a primary of the release before this one has sent to a new replica, each message behind its length: copies of
    /// three of eight shards, with values of all types.
    const RECORDED: &[u8] = include_bytes!("../../tests/released/copy");

    #[test]
    fn copies_of_the_release_before_are_taken_over() {
        let node = Arc::new(Node { store: Store::new(8, 0), ..testing::node() });
        let mut sink = Sink::new(Arc::clone(&node));
        let (mut recorded, mut ends) = (RECORDED, Vec::new());
        while let Some((message, len)) = wire::split(recorded).unwrap() {
            recorded = &recorded[len..];
            if wire::hello(&message).is_none() {
                assert!(matches!(sink.receive(&message), Received::Taken), "{message:?}");
            }
            if message.kind == Kind::CopyEnd {
                ends.push((Kind::Ack, message.shard, message.offset));
            }
        }
        sink.out.clear();
        sink.acknowledge();
        let (mut said, bytes) = (Vec::new(), sink.out.tail().clone());
        let mut rest = &bytes[..];
        while let Some((message, len)) = wire::split(rest).unwrap() {
            said.push((message.kind, message.shard, message.offset));
            rest = &rest[len..];
        }
        ends.sort_unstable_by_key(|end| end.1);
        assert_eq!((said.len(), said), (3, ends));
        let keys = (0..8).map(|id| node.store.lock(ShardId(id)).len(0)).sum::<usize>();
        assert!(keys > 20, "{keys} keys");
    }

    #[test]
    fn what_was_applied_to_a_copy_that_is_dropped_is_not_acknowledged() {
        let (kept, dropped) = (ShardId(0), ShardId(1));
        let mut sink = Sink::new(Arc::new(Node { store: Store::new(2, 0), ..testing::node() }));
        let mut receive = |kind, shard, offset| {
            let message = Message { kind, shard, epoch: Epoch(1), offset: Offset(offset), bytes: &[] };
            assert_eq!(sink.receive(&message), Received::Taken);
        };
        for shard in [kept, dropped] {
            receive(Kind::Copy, shard, 0);
            receive(Kind::CopyEnd, shard, 70);
        }
        receive(Kind::Copy, dropped, 0);
        sink.acknowledge();
        let mut expected = Vec::new();
        put(
            &mut expected,
            &Message { kind: Kind::Ack, shard: kept, epoch: Epoch(1), offset: Offset(70), bytes: &[] },
        );
        assert_eq!(sink.out[..], expected);
        sink.acknowledge();
        assert_eq!(sink.out[..], expected, "once is enough");
    }
}
