//! Simulated data nodes and their clients: the production agent, replica and runtime, on in-memory disks that can lose power.
//!
//! This module replaces only the files ([`store`]) and sockets ([`message`], [`service`]) of crates/vector-node. The client
//! library makes all decisions, and determines the order in which a copy handles events.
//!
//! Invariants: nothing here uses the system's randomness or clock. Maps are ordered, and `select!` is biased. A task that panics,
//! or an agent that exits, is recorded in [`failures`].

pub mod client;
pub mod clock;
pub(crate) mod collections;
pub mod conditions;
pub mod failures;
pub mod keys;
pub mod message;
pub mod node;
pub mod record;
pub mod service;
pub mod store;
#[cfg(test)]
mod tests;
