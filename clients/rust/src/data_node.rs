//! The data node's side of the cluster: its protocol with the control nodes, and replication.
//!
//! - [`node`]: a complete data node, except for the database and the HTTP server.
//! - [`handler`]: delivers assignments as trait calls, for data nodes that do their own replication.
//! - [`agent`]: registration, heartbeats, lease, assignments and reports.
//! - [`replica`]: the replication protocol of one shard copy, as a pure step function.
//! - [`copies`]: the shell (tasks, queues, timers) that runs a node's replicas on the caller's stores and transport.
//!
//! Each module is also exported at the crate root. `node` depends on all the others except `handler`. `agent` and `replica`
//! depend on none of them.

pub mod agent;
pub mod copies;
pub mod handler;
pub mod node;
pub mod replica;
pub mod security;
