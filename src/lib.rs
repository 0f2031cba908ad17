//! A coordinator for a sharded vector database. It decides which node holds which shard, replicates that decision with Raft, and
//! moves shards as nodes join, fail and leave. The vectors stay on your nodes.
//!
//! # In five minutes
//!
//! A [`Cluster`] runs a control node in your process, and registers the process as a data node. A single process is already a
//! cluster:
//!
//! ```
//! use ruvector_cluster::{Cluster, ClusterConfig};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     # let folder = tempfile::tempdir()?;
//!     let config = ClusterConfig {
//!         node_id: "node-1".to_string(),
//!         listen_addr: "127.0.0.1:7000".parse()?,
//!         ..Default::default()
//!     };
//!     # let config = ClusterConfig {
//!     #     listen_addr: "127.0.0.1:0".parse()?,
//!     #     data_dir: Some(folder.path().join("node-1")),
//!     #     heartbeat_interval: std::time::Duration::from_millis(100),
//!     #     ..config
//!     # };
//!     let cluster = Cluster::new(config).await?;
//!     cluster.start().await?;
//!     cluster.wait_for_stable().await?;
//!
//!     let shard = cluster.get_shard_for_key("vector-123")?;
//!     let nodes = cluster.get_shard_nodes(shard).await?;
//!     println!("vector-123 is in shard {shard}, whose primary is {}", nodes[0].id);
//!     # assert_eq!((nodes.len(), nodes[0].id.as_str()), (1, "node-1"));
//!     cluster.stop().await?;
//!     Ok(())
//! }
//! ```
//!
//! With `seeds` set to the other processes' `listen_addr`, the same code on three machines forms a cluster of three.
//! `scripts/embedded.sh` runs three such processes locally.
//!
//! # The model
//!
//! ```text
//! key --XXH64--> u64 --jump hash--> shard --map--> primary + replicas
//! ```
//!
//! - **Key and shard.** A key is a string. Anyone can compute a key's shard, and that shard never changes
//!   ([`Cluster::get_shard_for_key`]). Only a split changes the shard of a key. The nodes that hold a shard are *not*
//!   computed, but looked up in the map.
//! - **Map.** The map has an entry for each shard and each node. It is replicated by Raft, and changes only through committed
//!   commands. A planner spreads copies evenly across zones and racks, with the fewest moves. Anyone may cache the map, since
//!   epochs (see below) make a stale map harmless.
//! - **Copies.** A shard has one *primary*, which takes its writes, and *replicas*. The *in-sync* copies have every acknowledged
//!   write, and only they are ever promoted. A *learner copy* is a new copy that is still receiving the shard's existing data.
//! - **Epoch.** A shard's epoch rises whenever its primary changes or restarts. Data nodes reject requests that name an older
//!   epoch, so a caller with a stale map gets an error and does no harm.
//! - **Revision.** The map's revision is the Raft log index of the map's last change. Responses carry the revision, and a watch
//!   can resume from a given revision ([`Cluster::watch`]).
//! - **Lease.** Each heartbeat renews a node's lease for 0.8 times [`failure_timeout`](ClusterConfig::failure_timeout). The leader
//!   runs a slightly longer timer for each lease, and declares a silent node `down` once that timer expires. Control nodes
//!   without a quorum renew no leases.
//! - **Fencing.** A replaced primary must not serve. How that is ensured depends on how you build the data node. If you implement
//!   [`ShardHandler`], a primary serves only while its node's lease is valid, and is replaced only after the lease has expired.
//!   If you build on [`client::node`], a primary is *fenced by copies*: it needs the other in-sync copies for each write and
//!   read, and they refuse once it has been replaced. So the leader may replace such a primary without waiting for the lease.
//! - **Control node and data node.** Control nodes (the [`Cluster`] in each process, or the `ruvector-cluster` binary) hold the
//!   map, and Raft elects one of them as *leader*. The first [`max_voters`](ClusterConfig::max_voters) control nodes are voters,
//!   and further ones are learners. Data nodes hold the vectors. They register, send heartbeats, pull their assignments and
//!   report progress.
//!
//! # Where to start
//!
//! | for | look at |
//! |---|---|
//! | a cluster inside your process | [`Cluster`], [`ClusterConfig`], [`ShardHandler`] |
//! | a data node for standalone control nodes | [`client::node`] (replicates for you), [`client::handler`] (you replicate) |
//! | routing keys in a client | [`client::router`], [`client::map`]; in Python: `clients/python` |
//! | administration | [`Cluster::client`] and the HTTP API (`docs/operating/operations.md`), `ruvector-cluster --help` |
//! | how it works | `docs/internals/architecture.md` |
//!
//! # Units and errors
//!
//! The suffix `_ms` means milliseconds, `_bytes` bytes, and `_per_s` per second. Times are UTC. An error names the offending
//! field and the remedy ([`ClusterError`]). A request that timed out may have taken effect. Its retries therefore carry the same
//! idempotency key, so that the request takes effect only once.
//!
//! # What is not guaranteed
//!
//! [`Cluster::new`] creates a Cluster that serves any client that can reach its ports. Use [`Cluster::secure`] for TLS, tokens
//! and roles. If the control nodes lack a quorum for longer than a lease, the primaries of a [`ShardHandler`] stop serving.
//! Primaries that are fenced by copies keep serving if the cluster's setting `without_quorum` is `serve`, but nothing fails over.
//! Both kinds of fencing are safe only if the machines' clock rates differ by at most 5 %.

mod admin;
mod api;
mod backup;
mod cli;
pub mod cluster;
mod config;
mod driver;
mod engine;
mod gossip;
mod metrics;
mod proposer;
mod restore;
mod security;
mod server;
mod state_machine;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod unstable;

/// Compiles the manual's Rust examples.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../docs/start/embed.md")]
mod manual {}

pub use cluster::{Cluster, ClusterConfig, ClusterError, ClusterWatch, Node, NodeId, Shard};
pub use config::SecurityOptions;
pub use ruvector_cluster_client as client;
pub use ruvector_cluster_data_node::handler::ShardHandler;
pub use ruvector_cluster_protocol::ids::ShardId;
pub use ruvector_cluster_protocol::wire::{Health as ClusterHealth, HealthStatus, NodeStatus, ShardStatus};
pub use ruvector_cluster_security::CertificateFiles;
