//! Scripted scenarios: one for each fault that was found, since the meaning of a seed changes with the code.

mod backpressure;
mod clean;
mod cuts;
mod disks;
mod eviction;
mod fencing;
mod heartbeats;
mod journal;
mod liveness;
mod locks;
mod membership;
mod messages;
mod names;
mod order;
mod outages;
mod power;
mod read_leases;
mod repairs;
mod replacement;
mod scale;
mod script_groups;
mod stops;
mod sync_failover;
mod sync_replies;
mod transactions;
mod wait;
