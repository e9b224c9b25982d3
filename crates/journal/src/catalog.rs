//! What the files hold of each shard.

use std::mem;

use ringfort_cluster::ShardId;

use crate::{
    Lsn,
    entry::{Entry, Kind, Position},
};

/// How far the journal has the log of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The position that survives the end of the process.
    pub written: Option<Position>,
    /// The position that survives a loss of power.
    pub synced: Option<Position>,
    /// Whether a restart can rebuild the copy at `synced`. Until then, only its recent records are stored.
    pub has_base: bool,
    /// Whether the journal cannot store writes at present.
    pub is_failing: bool,
}

/// A position, and the LSN that a base must have reached for the entries to lead there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    position: Position,
    needs: Lsn,
}

/// A base file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Base {
    pub(crate) lsn: Lsn,
    pub(crate) bytes: u64,
    /// The memory that the shard took at that LSN.
    pub(crate) memory: u64,
}

#[derive(Clone, Debug, Default)]
struct Track {
    written: Option<Mark>,
    synced: Option<Mark>,
    base: Option<Base>,
    /// The end of its last entry.
    end: Lsn,
    is_unsynced: bool,
}

impl Track {
    fn has_base_for(&self, mark: Mark) -> bool {
        self.base.map_or(0, |base| base.lsn) >= mark.needs
    }
}

/// The state of all shards.
#[derive(Debug)]
pub(crate) struct Catalog {
    tracks: Box<[Track]>,
    /// The shards with entries that no sync covers yet.
    unsynced: Vec<ShardId>,
}

impl Catalog {
    pub(crate) fn new(shards: u16) -> Self {
        Self { tracks: vec![Track::default(); shards.into()].into(), unsynced: Vec::new() }
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.tracks.len() as u16).map(ShardId)
    }

    fn track(&self, shard: ShardId) -> &Track {
        &self.tracks[usize::from(shard.0)]
    }

    /// Records an entry that was written and ends at `end`. Returns the end of the shard's previous entry.
    pub(crate) fn note_written(&mut self, end: Lsn, entry: &Entry<'_>) -> Lsn {
        let track = &mut self.tracks[usize::from(entry.shard.0)];
        let continued =
            track.written.filter(|mark| entry.kind == Kind::Records || mark.position == entry.position);
        let needs = if entry.kind == Kind::Empty { 0 } else { continued.map_or(end, |mark| mark.needs) };
        track.written = (entry.kind != Kind::Drop).then(|| Mark { position: entry.end(), needs });
        if !mem::replace(&mut track.is_unsynced, true) {
            self.unsynced.push(entry.shard);
        }
        mem::replace(&mut track.end, end)
    }

    /// The marks that a sync makes durable if it begins now.
    pub(crate) fn begin_sync(&mut self) -> Vec<(ShardId, Option<Mark>)> {
        let take = |shard: ShardId| {
            let track = &mut self.tracks[usize::from(shard.0)];
            track.is_unsynced = false;
            (shard, track.written)
        };
        self.unsynced.drain(..).map(take).collect()
    }

    pub(crate) fn note_synced(&mut self, shard: ShardId, mark: Option<Mark>) {
        self.tracks[usize::from(shard.0)].synced = mark;
    }

    /// Records the position to which the durable files of a shard lead, whatever its earlier entries were.
    pub(crate) fn reset(&mut self, shard: ShardId, position: Option<Position>) {
        let (track, mark) =
            (&mut self.tracks[usize::from(shard.0)], position.map(|position| Mark { position, needs: 0 }));
        (track.written, track.synced) = (mark, mark);
    }

    pub(crate) fn set_base(&mut self, shard: ShardId, base: Option<Base>) {
        self.tracks[usize::from(shard.0)].base = base;
    }

    pub(crate) fn base(&self, shard: ShardId) -> Option<Base> {
        self.track(shard).base
    }

    /// Whether the files have any data of a shard.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.track(shard).written.is_some() || self.track(shard).base.is_some()
    }

    pub(crate) fn lacks_base(&self, shard: ShardId) -> bool {
        self.track(shard).written.is_some_and(|mark| !self.track(shard).has_base_for(mark))
    }

    pub(crate) fn stored(&self, shard: ShardId, is_failing: bool) -> Stored {
        let track = self.track(shard);
        let [written, synced] = [track.written, track.synced].map(|mark| Some(mark?.position));
        Stored {
            written,
            synced,
            has_base: track.synced.is_some_and(|mark| track.has_base_for(mark)),
            is_failing,
        }
    }
}
