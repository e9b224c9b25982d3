//! The Lua 5.1 engine of Ringfort, with the sandbox and the libraries that Redis scripts expect.
//!
//! # Main types
//! - [`scripting::Engine`]: one Lua state, which runs scripts and functions.
//! - [`scripting::Host`]: the trait through which a running script calls the server.
//!
//! # Invariants
//! - One run cannot change what a later run sees, except through the data on the server.
//! - A script that exceeds its memory limit or is killed ends with an error, and the engine stays usable.
//!
//! # Boundaries
//! This crate knows nothing of keys, commands or nodes.

pub mod scripting;

use ringfort_runtime::{env, runtime};
