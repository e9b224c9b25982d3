//! One bit array of a filter.

use crate::{
    FILTER_BYTES_LIMIT,
    page::{PAGE, Page},
};

/// The bits that one item sets. That is enough for any error rate that a 128-bit hash can reach.
const PROBES_LIMIT: u64 = 128;

/// The hash of an item.
pub(crate) type Hash = [u64; 2];

/// The dimensions of a layer, and the number of its items.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) capacity: u64,
    pub(crate) items: u64,
    probes: u64,
    pub(crate) bytes: usize,
}

impl Shape {
    /// The smallest empty layer with this error rate at its capacity.
    pub(crate) fn new(capacity: u64, error_rate: f64) -> Self {
        let error_rate = error_rate.min(0.5);
        let probes = (-error_rate.log2()).round().clamp(1.0, PROBES_LIMIT as f64);
        // The margin covers the variance of small filters.
        let items = capacity as f64 + 1.5 * (capacity as f64).sqrt();
        let bits = -probes * items / (-error_rate.powf(probes.recip())).ln_1p();
        Self { capacity, items: 0, probes: probes as u64, bytes: (bits / 8.0).ceil() as usize }
    }

    pub(crate) fn to_numbers(self) -> [u64; 4] {
        [self.capacity, self.items, self.probes, self.bytes as u64]
    }

    pub(crate) fn from_numbers([capacity, items, probes, bytes]: [u64; 4]) -> Option<Self> {
        let is_valid = bytes <= FILTER_BYTES_LIMIT as u64
            && (items.max(1)..=8 * bytes).contains(&capacity)
            && (1..=PROBES_LIMIT).contains(&probes);
        is_valid.then_some(Self { capacity, items, probes, bytes: bytes as usize })
    }

    /// The bit positions of an item. Each probe is rehashed: in a small array, plain double hashing gives too many false positives.
    fn bits(self, [start, step]: Hash) -> impl Iterator<Item = usize> {
        (0..self.probes).map(move |probe| {
            let word = start.wrapping_add(probe.wrapping_mul(step));
            let mixed = (word ^ word >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            ((u128::from(mixed) * (8 * self.bytes as u128)) >> 64) as usize
        })
    }
}

/// Clones share its pages, so creating or cloning a layer is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Layer {
    pub(crate) shape: Shape,
    pub(crate) pages: Vec<Page>,
}

impl Layer {
    pub(crate) fn new(shape: Shape) -> Self {
        let zeros = |len: usize| Page::new(vec![0; len]);
        let full = (shape.bytes - 1) / PAGE;
        let mut pages = Vec::with_capacity(full + 1);
        if full > 0 {
            pages.resize(full, zeros(PAGE));
        }
        pages.push(zeros(shape.bytes - full * PAGE));
        Self { shape, pages }
    }

    pub(crate) fn contains(&self, hash: Hash) -> bool {
        self.shape.bits(hash).all(|bit| self.is_set(bit))
    }

    /// Adds an item, and appends the bits that have changed to `flipped`.
    pub(crate) fn add(&mut self, hash: Hash, flipped: &mut Vec<usize>) {
        self.shape.items += 1;
        for bit in self.shape.bits(hash) {
            if !self.is_set(bit) {
                self.flip(bit);
                flipped.push(bit);
            }
        }
    }

    fn is_set(&self, bit: usize) -> bool {
        self.pages[bit / 8 / PAGE].is_set((bit % (8 * PAGE)) as u32)
    }

    pub(crate) fn flip(&mut self, bit: usize) {
        self.pages[bit / 8 / PAGE].flip((bit % (8 * PAGE)) as u32);
    }
}
