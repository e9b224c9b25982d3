//! Scripted scenarios: one for each fault that was found, since the meaning of a seed changes with the code.

mod backpressure;
mod clean;
mod membership;
mod stops;
mod wait;
mod fencing;
