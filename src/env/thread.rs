//! What the operating system reports about one thread of this process.

use rustix::time::{ClockId, clock_gettime};

pub use super::os::Thread;

/// How a thread uses the processor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Usage {
    /// Whether the thread runs, or would if a processor were free.
    pub runs: bool,
    /// Seconds of CPU time that it has used, in steps of a hundredth.
    pub seconds: f64,
}

/// How much CPU time the calling thread has used, in nanoseconds.
pub fn cpu_time() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
