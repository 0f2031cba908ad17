//! A data node: what it owes the control nodes, and how it replicates.
//!
//! - [`node`]: a data node that lacks only its database and its HTTP server.
//! - [`handler`]: for data nodes that replicate by themselves: assignments as calls of a trait.
//! - [`agent`]: registration, heartbeats, lease, assignments and reports.
//! - [`replica`]: one shard copy's side of the replication, pure.
//! - [`copies`]: the shell around a node's replicas: tasks, queues, timers; over stores and a transport that it is given.
//!
//! Each is a module of the crate's root, too. `node` stands on all others but `handler`; `agent` and `replica` know none of them.

pub mod agent;
pub mod copies;
pub mod handler;
pub mod node;
pub mod replica;
pub mod security;
