//! The library for data nodes and clients of a ruvector cluster.
//!
//! For every program:
//! - [`ids`], [`wire`]: the identifiers and JSON types of the control nodes' API.
//! - [`control`]: the HTTP client for the control nodes.
//! - [`security`]: tokens, TLS, and the files that give a client its credentials (access files).
//! - [`map`], [`watch`], [`router`], [`hashing`]: the cached shard map, its updates, and key routing.
//! - [`write_id`]: identifies the attempts of a write to a data node.
//! - [`clock`]: the clock that leases are measured with.
//! - [`origin`]: a check against cross-origin browser requests.
//!
//! For data nodes (feature `data-node`, on by default):
//! - [`data_node`]: the modules for building a data node. Its submodule [`node`] is a complete data node except for the database
//!   and the HTTP server. A database that does its own replication uses the submodules [`handler`] and [`agent`], which talks
//!   to the control nodes. [`replica`] and [`copies`] have the types that those modules and tests of a database need.
//! - [`gossip`]: node discovery and failure detection over UDP.
//! - [`metrics`]: the metrics that all nodes expose at `/metrics`.
//! - `testing` (feature): an in-memory stand-in for the control plane, for tests of data nodes.
//!
//! This crate only re-exports. The code is in `crates/protocol`, `crates/security` and `crates/data-node`, none of which depends
//! on openraft, sled or axum.

#[cfg(feature = "data-node")]
pub use data_node::{agent, copies, handler, node, replica};
#[cfg(feature = "testing")]
pub use ruvector_cluster_data_node::testing;
pub use ruvector_cluster_protocol::{
    clock, control, hashing, ids, map, origin, router, watch, wire, write_id,
};
#[cfg(feature = "data-node")]
pub use ruvector_cluster_protocol::{gossip, metrics};
pub use ruvector_cluster_security as security;

/// The data node's side of the cluster: its protocol with the control nodes, and replication.
#[cfg(feature = "data-node")]
pub mod data_node {
    pub use ruvector_cluster_data_node::{agent, handler, node, security};

    /// The size and the maintenance of a copy, and the runtime for a node's tasks.
    pub mod copies {
        pub use ruvector_cluster_data_node::copies::{BlockingStore, CopySize, Idle, Spawn, TokioSpawn};
    }

    /// Keys and values, and the store operations with which a test compares a database with the model.
    pub mod replica {
        pub use ruvector_cluster_data_node::replica::{Key, Status, Value, memory, store};

        /// The arguments of those operations.
        pub mod wire {
            pub use ruvector_cluster_data_node::replica::wire::{Alignment, Chunk, LogEntry, Write};
        }

        /// The last entries of a copy's log.
        pub mod tail {
            pub use ruvector_cluster_data_node::replica::tail::{Tail, TailEntry};
        }
    }
}
