//! How much memory the machine or the control group allows this node, for data and for the buffers of clients.

use crate::env::process::Process;

/// What the system allows this node.
#[derive(Debug)]
pub struct Allowance {
    /// Bytes of the machine, or of the control group if that has fewer.
    total: u64,
}

impl Allowance {
    /// Asks the system.
    #[expect(clippy::new_without_default, reason = "it asks the system")]
    pub fn new() -> Self {
        Self { total: Process::now().memory_limit }
    }

    /// Takes note of the bytes that the node uses for data and for buffers. Called every 50 ms.
    pub fn refresh(&self, _used: u64, _buffered: u64, _maxmemory: u64) {}

    /// The limit that the node enforces under this `maxmemory`; 0 means none.
    pub fn limit(&self, maxmemory: u64) -> u64 {
        maxmemory
    }

    /// Bytes that the buffers of all clients may take together, unless `maxmemory-clients` is set.
    pub fn for_clients(&self, maxmemory: u64) -> u64 {
        (self.total.saturating_sub(maxmemory) / 2).max(self.total / 16)
    }
}
