//! TCP and UDP sockets.
//!
//! In the program, these are the types of tokio and the standard library (`system.rs`). In unit tests, they are wrappers
//! with the same methods (`switch.rs`), which use the simulated network on a thread that runs a simulation.

#[cfg(test)]
mod switch;
pub mod system;

#[cfg(test)]
pub use switch::*;
#[cfg(not(test))]
pub use system::*;
