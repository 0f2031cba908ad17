//! A model checker that exhaustively explores the replication protocol, using the production code.
//!
//! The model has one shard, three data nodes, and the coordinator's leader and its successor. Production code makes every
//! decision: the state machine's `apply`, the leader's `decide` with its leases, and the data node's `Replica` and `Lease`. The
//! model supplies only their environment: the network, time, disks, crashes, and the order of events (`world`, `actions`).
//! docs/internals/reliability.md ("Model checker") lists the bounds and the abstractions.
//!
//! Invariants: the model makes no protocol decision itself. A step is a function of the state and the action, so a trace can be
//! replayed. Actions consume the bounds of a [`scenario::Scenario`] and never restore them, so each state space is finite.
//!
//! Caveat: states are compared by fingerprint, which omits log indices and the order of the messages in flight.

mod actions;
mod benign;
pub mod checker;
mod control;
mod fingerprint;
mod ghost;
mod node;
pub mod run;
pub mod scenario;
mod trace;
mod world;

#[cfg(test)]
mod tests;
