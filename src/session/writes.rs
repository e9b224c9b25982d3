//! What a connection has written: what WAIT waits for.

use ringfort_cluster::{Offset, ShardId};

use crate::{
    commands::wait::WritePosition,
    routing::{LogPositions, Router, WatermarkSet},
};

/// Epochs of one shard of which a connection remembers how far it wrote, until it asks by WAIT.
const EPOCHS_LIMIT: usize = 4;

/// Writes that are remembered as they come, before they are sorted in.
const RECENT_LIMIT: usize = 128;

/// A connection keeps up to so many positions itself: watermarks would save no memory.
const FEW: usize = 4;

/// Positions are offered for watermarks in the first [`TRIES`] of every [`PERIOD`] sweeps after the last write. If some are
/// left then, a replica lags, or a failover has lost their writes.
const TRIES: u8 = 8;
const PERIOD: u8 = 64;

/// How far the writes of a connection reached in the logs of their shards, in each epoch.
#[derive(Debug, Default)]
pub struct Writes {
    /// In order of shards and epochs.
    sorted: Vec<WritePosition>,
    /// Newer writes. Sorting each one in at once would cost more than the rest of a write: with a thousand connections,
    /// none of it is in the processor's cache.
    recent: Vec<WritePosition>,
    /// Older writes, which all replicas had.
    watermarks: Option<Box<WatermarkSet>>,
    /// Sweeps since the last write or WAIT, modulo [`PERIOD`].
    sweeps: u8,
}

impl Writes {
    /// Notes what a command has written.
    pub fn note(&mut self, written: &LogPositions) {
        for write in written {
            match self.recent.last_mut() {
                Some(last) if (last.0, last.1) == (write.0, write.1) => last.2 = last.2.max(write.2),
                _ => {
                    self.recent.push(*write);
                    if self.recent.len() >= RECENT_LIMIT {
                        self.sort_in();
                    }
                }
            }
        }
    }

    /// All that is remembered, in order of shards and epochs.
    pub fn all(&mut self) -> &[WritePosition] {
        self.sweeps = 0;
        self.expand();
        &self.sorted
    }

    /// Gives memory back if the connection has stopped writing. Call it about once a second, and
    /// [`Router::raise_watermarks`] after all connections.
    pub fn sweep(&mut self, router: &mut Router) {
        // Each sweep leaves `recent` without memory, so writes need no flag of their own.
        let has_written = self.recent.capacity() > 0;
        if has_written {
            self.sort_in();
            (self.recent, self.sweeps) = (Vec::new(), 0);
            return;
        }
        if self.sorted.len() > FEW && self.sweeps < TRIES {
            self.expand();
            self.watermarks = Some(Box::new(router.replace_by_watermarks(&mut self.sorted)));
            self.recent = Vec::new();
            self.sorted.shrink_to_fit();
        }
        self.sweeps = (self.sweeps + 1) % PERIOD;
    }

    /// Brings all that is remembered into `sorted`.
    fn expand(&mut self) {
        if let Some(watermarks) = self.watermarks.take() {
            let mut positions = watermarks.positions();
            positions.sort_unstable();
            self.note(&positions);
        }
        self.sort_in();
    }

    /// Forgets what was written in epochs before the newest of each shard: the reply to WAIT says what became of it.
    pub fn forget_older_epochs(&mut self) {
        self.expand();
        let newest = self.sorted.chunk_by(|a, b| a.0 == b.0).filter_map(<[_]>::last).copied().collect();
        self.sorted = newest;
    }

    fn sort_in(&mut self) {
        let mut recent = std::mem::take(&mut self.recent);
        for (shard, epoch, offset) in recent.drain(..) {
            let is_it = |known: &WritePosition| (known.0, known.1) == (shard, epoch);
            // Once a client has written to all shards, each of them lies at the index that is its number.
            let number = usize::from(shard.0);
            let place = if self.sorted.get(number).is_some_and(is_it) {
                Ok(number)
            } else {
                self.sorted.binary_search_by_key(&(shard, epoch), |known| (known.0, known.1))
            };
            match place {
                Ok(index) => self.sorted[index].2 = self.sorted[index].2.max(offset),
                Err(index) => {
                    self.sorted.insert(index, (shard, epoch, offset));
                    self.bound_epochs(shard);
                }
            }
        }
        // Its memory is used again.
        self.recent = recent;
    }

    /// Merges the two oldest epochs of a shard if there are too many of them. Their writes then count as lost.
    fn bound_epochs(&mut self, shard: ShardId) {
        let first = self.sorted.partition_point(|known| known.0 < shard);
        let end = self.sorted.partition_point(|known| known.0 <= shard);
        if end - first > EPOCHS_LIMIT {
            self.sorted.remove(first);
            self.sorted[first].2 = Offset(u64::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::Epoch;

    use super::*;

    fn position(shard: u16, epoch: u64, offset: u64) -> (ShardId, Epoch, Offset) {
        (ShardId(shard), Epoch(epoch), Offset(offset))
    }

    fn write(writes: &mut Writes, shard: u16, epoch: u64, offset: u64) {
        writes.note(&LogPositions::from_slice(&[position(shard, epoch, offset)]));
    }

    #[test]
    fn what_was_written_in_an_older_epoch_is_remembered_until_it_was_asked_for() {
        let mut writes = Writes::default();
        for (shard, epoch, offset) in [(1, 2, 90), (1, 1, 100), (1, 2, 80), (0, 1, 7)] {
            write(&mut writes, shard, epoch, offset);
        }
        assert_eq!(writes.all(), [position(0, 1, 7), position(1, 1, 100), position(1, 2, 90)]);
        writes.forget_older_epochs();
        assert_eq!(writes.all(), [position(0, 1, 7), position(1, 2, 90)]);
        for epoch in 3..=6 {
            write(&mut writes, 1, epoch, 200);
        }
        assert_eq!(writes.all()[1], position(1, 3, u64::MAX), "what was forgotten counts as lost");
        assert_eq!(writes.all().len(), 1 + EPOCHS_LIMIT);
    }

    #[test]
    fn however_much_is_written_each_shard_is_remembered_once() {
        let mut writes = Writes::default();
        for offset in 1..=10 * RECENT_LIMIT as u64 {
            write(&mut writes, (offset % 3) as u16, 1, offset);
            assert!(writes.recent.len() < RECENT_LIMIT && writes.sorted.len() <= 3);
        }
        let last = 10 * RECENT_LIMIT as u64;
        let mut newest = [last - 2, last - 1, last].map(|offset| position((offset % 3) as u16, 1, offset));
        newest.sort_unstable();
        assert_eq!(writes.all(), newest);
        // One shard alone takes one place.
        write(&mut writes, 1, 1, last + 1);
        write(&mut writes, 1, 1, last + 2);
        assert_eq!(writes.recent, [position(1, 1, last + 2)]);
    }
}
