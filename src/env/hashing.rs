//! Hash tables whose keys come from clients, and whose order has visible effects.
//!
//! In the program they have random hash keys, against flooding. In unit tests the keys are fixed, so that a simulation
//! can be replayed.

#[cfg(not(test))]
type State = std::hash::RandomState;
#[cfg(test)]
type State = std::hash::BuildHasherDefault<std::hash::DefaultHasher>;

/// A hash map of this kind.
pub type HashMap<K, V> = std::collections::HashMap<K, V, State>;
