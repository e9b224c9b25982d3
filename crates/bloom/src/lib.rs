//! Scalable Bloom filters.
//!
//! A [`Filter`] is a series of *layers*, each a bit array for a fixed number of items. New items go to the last layer. The
//! error rates of all layers add up to less than that of the filter.
//!
//! # Invariants
//! - Effects and parts carry sizes as integers, so no copy repeats a floating-point calculation.
//! - Bits are only ever set, so pages can be merged into a copy at any time.
//! - The hash of an item and the positions of its bits are part of the data format.

mod filter;
mod layer;
mod page;
#[cfg(test)]
mod tests;

pub use self::filter::{Filter, Options};

/// The bytes of one filter.
pub const FILTER_BYTES_LIMIT: usize = 512 << 20;

/// The layers of one filter.
const LAYERS_LIMIT: usize = 1_024;

/// Why a filter cannot be created, or take another item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It has reached its capacity, and may not grow.
    #[error("ERR non scaling filter is full")]
    Full,
    /// It would take more than this many bytes.
    #[error("ERR the filter would take more than {0} bytes; use several filters, or a higher error rate")]
    TooLarge(usize),
    /// It has grown too often.
    #[error("ERR the filter has {LAYERS_LIMIT} sub-filters; reserve a larger capacity or expansion")]
    TooManyLayers,
}

/// Integers as the bytes of an effect or a part.
fn encode(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    numbers.into_iter().flat_map(u64::to_le_bytes).collect()
}

/// Reads `N` integers from the front.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let (words, _) = bytes.split_off(..8 * N)?.as_chunks();
    Some(std::array::from_fn(|index| u64::from_le_bytes(words[index])))
}
