//! `vector-node`, a complete data node for ruvector-cluster. It stores each copy of a shard in a file of checksummed
//! rows, and searches it exactly or with an HNSW index.
//!
//! The data node library ([`ruvector_cluster_data_node::node`]) provides replication, transfers, fencing, a write-ahead journal,
//! and routing between nodes. The crates `row-file` and `server` have what it shares with the sidecar. This crate adds the parts that
//! are specific to the vector database: [`store`] (one shard's database), [`api`] (HTTP), [`CommandLine`] and [`node`] (startup and
//! shutdown).

pub mod api;
mod command_line;
mod filter;
mod index;
mod json;
mod metric;
pub mod node;
mod query;
pub mod store;
#[doc(hidden)]
pub mod unstable;
mod value;

pub use command_line::CommandLine;
