//! A real data node: each shard copy is a ruvector-core database, coordinated by ruvector-cluster.
//!
//! The client library ([`ruvector_cluster_data_node::node`]) provides replication, transfers, fencing, the journal and routing
//! between nodes. This crate has what the author of a vector database adds: [`store`] (one shard's database), [`value`] (the
//! encoding of values), [`api`] (HTTP), [`options`] and [`node`] (startup and shutdown).

pub mod api;
mod command_line;
mod compat;
mod metadata;
pub mod node;
pub mod options;
mod startup;
pub mod store;
pub mod value;

pub use command_line::CommandLine;
