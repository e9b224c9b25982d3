//! The entries that wait to be written. All that are waiting become one frame.

use std::mem;

use crate::{Lsn, frame};

/// A buffer with a greater capacity is not reused.
const CAPACITY_KEPT: usize = 256 << 10;

/// Entries that follow each other.
#[derive(Debug)]
pub(crate) struct Queue {
    /// The first buffer begins with room for the head of the frame. No entry spans two buffers.
    buffers: Vec<Vec<u8>>,
    start: Lsn,
    end: Lsn,
}

impl Queue {
    pub(crate) fn new(start: Lsn) -> Self {
        Self { buffers: vec![vec![0; frame::HEAD]], start, end: start }
    }

    pub(crate) fn start(&self) -> Lsn {
        self.start
    }

    pub(crate) fn end(&self) -> Lsn {
        self.end
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.end - self.start
    }

    /// Adds the entries that `put` appends to a buffer.
    #[inline]
    pub(crate) fn put(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        if self.buffers.last().is_none_or(|buffer| buffer.len() >= CAPACITY_KEPT / 2) {
            self.buffers.push(Vec::new());
        }
        let buffer = self.buffers.last_mut().expect("a queue has a buffer");
        let before = buffer.len();
        put(buffer);
        self.end += (buffer.len() - before) as u64;
    }

    /// Adds entries without copying them.
    pub(crate) fn push(&mut self, entries: Vec<u8>) {
        self.end += entries.len() as u64;
        self.buffers.extend([entries, Vec::new()]);
    }

    /// Moves all entries to an empty queue.
    pub(crate) fn move_to(&mut self, empty: &mut Self) {
        assert_eq!(empty.bytes(), 0);
        (empty.start, empty.end) = (self.end, self.end);
        mem::swap(self, empty);
    }

    /// Drops all entries.
    pub(crate) fn clear(&mut self) {
        self.buffers.truncate(1);
        self.buffers[0].truncate(frame::HEAD);
        self.buffers[0].shrink_to(CAPACITY_KEPT);
        self.start = self.end;
    }

    /// The encoded entries.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        [&self.buffers[0][frame::HEAD..]].into_iter().chain(self.buffers[1..].iter().map(Vec::as_slice))
    }

    /// The pieces of the frame with this head.
    pub(crate) fn framed(&mut self, head: [u8; frame::HEAD]) -> &[Vec<u8>] {
        self.buffers[0][..frame::HEAD].copy_from_slice(&head);
        &self.buffers
    }
}
