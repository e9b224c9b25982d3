//! Tells which keys have changed, or were not found: keyspace events.

use ringfort_cluster::Topology;
use ringfort_protocol::Args;

use super::Router;
use crate::{
    commands::{
        Command,
        events::{Changes, Event, announcements, events},
        pubsub::{Message, Source},
    },
    pubsub::{Change, Classes, Kind},
    store::feed::By,
};

/// Bytes of changed keys that a router collects before it announces them.
const UNANNOUNCED_LIMIT: usize = 256 << 10;

/// Changed keys that are not announced yet. They are collected so that a command, a transaction or a script causes one
/// broadcast invalidation for each prefix.
#[derive(Debug, Default)]
pub(super) struct Unannounced {
    changes: Vec<Change>,
    bytes: usize,
}

impl Router {
    /// Tells what a command has changed; without one, what the server has done by itself.
    pub(super) fn tell_changes(&mut self, command: Option<(&Command, Args<'_>)>, changes: &Changes) {
        if self.node.pubsub.any_tracks() {
            let writer = self.writer;
            let changed = changes.iter().filter(|(touched, _)| touched.by != By::Miss).map(|(touched, _)| {
                // A key that expires during a command is not that command's change.
                let writer = writer.filter(|_| matches!(touched.by, By::Command | By::Event(_)));
                Change { key: touched.name[..].into(), writer }
            });
            match &mut self.attempt {
                Some(attempt) => attempt.defer(changed),
                None => self.invalidate(changed),
            }
        }
        if !self.settings.events.any() {
            return;
        }
        for (touched, event) in events(command, changes) {
            self.tell_event(touched.db, &touched.name, event);
        }
    }

    /// Invalidates keys for the clients that have read them, and collects them for [`Self::announce_changes`].
    pub(super) fn invalidate(&mut self, changes: impl Iterator<Item = Change>) {
        let (bound, now) = (self.settings.output_limits.messages(), self.now.boot);
        let Unannounced { changes: all, bytes } = &mut self.unannounced;
        let first = all.len();
        all.extend(changes.inspect(|change| *bytes += size_of::<Change>() + change.key.len()));
        self.node.pubsub.invalidate_reads(&all[first..], bound, now);
        if *bytes > UNANNOUNCED_LIMIT {
            self.announce_changes();
        }
    }

    /// Announces the collected changes to clients in broadcast mode and to other nodes. Call it before replies are sent.
    #[inline]
    pub fn announce_changes(&mut self) {
        if !self.unannounced.changes.is_empty() {
            let changes = std::mem::take(&mut self.unannounced).changes;
            self.node.pubsub.announce(&changes, self.settings.output_limits.messages(), self.now.boot);
        }
    }

    /// Invalidates caches that depend on shards which this node served in the topology `before`, and serves no longer.
    pub(super) fn invalidate_moved(&self, before: &Topology) {
        let me = Some(self.node.member());
        let mut shards = before.shards.iter().zip(&self.topology.shards);
        if self.node.pubsub.any_tracks() && shards.any(|(old, new)| old.primary == me && new.primary != me) {
            self.node.pubsub.keys_moved_away(self.settings.output_limits.messages(), self.now.boot);
        }
    }

    /// Tells of one event.
    pub(super) fn tell_event(&mut self, db: u8, key: &[u8], event: Event) {
        let messages = messages_from(self.settings.events, db, key, event, || Source::OwnKey);
        if self.attempt.is_some() {
            // The script may have to begin anew.
            self.published.extend(messages);
        } else {
            self.publish_messages(messages);
        }
    }

    /// Remembers that a client which caches reads keys.
    pub fn note_reads<'k>(&self, client: u64, keys: impl Iterator<Item = &'k [u8]>) {
        let when = (self.settings.output_limits.messages(), self.now.boot);
        self.node.pubsub.note_reads(client, keys, self.settings.tracking_table_max_keys, when);
    }

    /// All keys may have changed.
    pub(super) fn tell_all_changed(&mut self) {
        self.announce_changes();
        if self.node.pubsub.any_tracks() {
            self.node.pubsub.announce_all(self.settings.output_limits.messages(), self.now.boot);
        }
    }
}

/// The messages that tell of an event for a key of any node.
pub(super) fn messages(classes: Classes, db: u8, key: &[u8], event: Event) -> impl Iterator<Item = Message> {
    messages_from(classes, db, key, event, || Source::Key(key.into()))
}

fn messages_from(
    classes: Classes,
    db: u8,
    key: &[u8],
    event: Event,
    source: impl Fn() -> Source,
) -> impl Iterator<Item = Message> {
    announcements(classes, db, key, event).map(move |(channel, text)| Message {
        kind: Kind::Channel,
        channel,
        text: bytes::Bytes::copy_from_slice(text),
        source: source(),
    })
}
