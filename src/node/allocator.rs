//! The allocator: its statistics, and how soon it returns unused pages to the system.

use tikv_jemalloc_ctl::{Access, AsName, background_thread, epoch, stats, thread};

/// The allocator's statistic for the bytes in the caches of all threads. Arena number 4096 stands for all arenas.
const THREAD_CACHES: &[u8] = b"stats.arenas.4096.tcache_bytes\0";

/// After how long the allocator returns unused pages to the system, in milliseconds. With its default of 10 s, a node
/// whose values change in size can hold far more than its limit.
const KEEP_PAGES_MS: isize = 1_000;

/// The allocator's figures, in bytes: INFO's `allocator_*`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allocator {
    /// Bytes that are allocated.
    pub allocated: u64,
    /// Bytes in pages that have something allocated in them.
    pub active: u64,
    /// Bytes in pages that the allocator holds in RAM.
    pub resident: u64,
}

impl Allocator {
    /// The bytes in active pages that are not allocated, and the ratio of active to allocated bytes.
    pub fn fragmentation(&self) -> (u64, f64) {
        difference(self.allocated, self.active)
    }

    /// The bytes in resident pages that are not active, and the ratio of resident to active bytes.
    pub fn overhead(&self) -> (u64, f64) {
        difference(self.active, self.resident)
    }
}

fn difference(less: u64, more: u64) -> (u64, f64) {
    let ratio = if less == 0 { 1.0 } else { more as f64 / less as f64 };
    (more.saturating_sub(less), ratio)
}

/// Whether Rust's allocations come from jemalloc.
pub(super) fn is_jemalloc() -> bool {
    let Ok(allocated) = thread::allocatedp::read() else { return false };
    let before = allocated.get();
    let probe = std::hint::black_box(vec![0u8; 64]);
    drop(probe);
    allocated.get() > before
}

/// Makes the allocator return unused pages after [`KEEP_PAGES_MS`], by a thread of its own, so that idle arenas do so,
/// too.
pub(super) fn return_pages_soon() -> tikv_jemalloc_ctl::Result<()> {
    "arenas.dirty_decay_ms\0".name().write(KEEP_PAGES_MS)?;
    let arenas: u32 = "arenas.narenas\0".name().read()?;
    for arena in 0..arenas {
        // Arenas that are not in use yet refuse this, and begin with the setting above.
        let _ = format!("arena.{arena}.dirty_decay_ms\0").name().write(KEEP_PAGES_MS);
    }
    background_thread::write(true)
}

/// The allocator's figures, and how many of the allocated bytes are in the caches of threads.
pub(super) fn measure() -> Option<(Allocator, u64)> {
    epoch::advance().ok()?;
    let allocator = Allocator {
        allocated: stats::allocated::read().ok()? as u64,
        active: stats::active::read().ok()? as u64,
        resident: stats::resident::read().ok()? as u64,
    };
    let caches: usize = THREAD_CACHES.name().read().ok()?;
    Some((allocator, caches as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragmentation_is_told_in_bytes_and_as_a_ratio() {
        let allocator = Allocator { allocated: 100, active: 150, resident: 300 };
        assert_eq!((allocator.fragmentation(), allocator.overhead()), ((50, 1.5), (150, 2.0)));
        assert_eq!(Allocator::default().fragmentation(), (0, 1.0));
    }
}
