//! What a node takes from the machine it runs on: time, files, random numbers, threads.
//!
//! State machines get the time, random numbers and bytes as arguments; only the files here ask the system.

pub mod clock;
pub mod descriptors;
pub mod files;
pub mod machine;
pub mod memory;
pub mod names;
pub mod os;
pub mod process;
pub mod program;
pub mod random;
pub mod thread;

pub use clock::{Clock, Now, SystemClock, Ticker};
