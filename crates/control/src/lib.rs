//! The control plane of a Ringfort node: membership, heartbeats, failover and placement.
//!
//! # Main types
//! - [`control::Control`]: the control thread. It takes part in Raft, applies each topology, and runs failover and placement
//!   while its node leads.
//! - [`control::beats`]: the heartbeat thread, which renews the node's lease.
//!
//! # Invariants
//! - The control thread runs no client command, and skips a shard that a command has locked. So a busy node still takes part
//!   in failover.
//! - A shard gets a new primary only after the lease of the old one has ended, or the old one has handed it over.
//!
//! # Boundaries
//! This crate knows nothing of sessions or of the routing of requests. The rules of agreement are in `ringfort-cluster`.

pub mod control;

use ringfort_commands::commands;
use ringfort_node::{acl, bus, clients, config, node, telemetry, tls};
use ringfort_replication::{journaling, replication, snapshots};
use ringfort_runtime::{env, log, runtime};
use ringfort_store::{dump, store};
