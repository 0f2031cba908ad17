//! The library for data nodes and clients of a ruvector cluster.
//!
//! For every program:
//! - [`ids`], [`wire`]: the identifiers and JSON types of the control nodes' API.
//! - [`control`]: the HTTP client for the control nodes.
//! - [`security`]: access files, tokens and TLS.
//! - [`map`], [`watch`], [`router`], [`hashing`]: the cached shard map, its updates, and key routing.
//! - [`causes`], [`recurring`]: formatting of error chains, and rate-limited logging of recurring errors.
//! - [`origin`], [`resolve`]: a check against cross-origin browser requests, and name resolution that survives DNS outages.
//! - [`decode_json_body`]: decodes compressed or UTF-16 request bodies to plain UTF-8, for servers.
//!
//! For data nodes (feature `data-node`, on by default):
//! - [`data_node`]: [`node`] is a complete data node except for its database and its HTTP server. [`agent`], [`replica`],
//!   [`copies`] and [`handler`] are its components.
//! - [`gossip`]: node discovery and failure detection over UDP.
//! - [`metrics`]: the metrics that all nodes expose at `/metrics`.
//! - `testing` (feature): an in-memory coordinator for tests of data nodes.
//!
//! The crate does not depend on openraft, sled or axum.

mod body;
pub mod causes;
pub mod chance;
pub mod clock;
pub mod control;
#[cfg(feature = "data-node")]
pub mod data_node;
pub mod fail_point;
#[cfg(feature = "data-node")]
pub mod gossip;
pub mod hashing;
pub mod ids;
pub mod map;
#[cfg(feature = "data-node")]
pub mod metrics;
pub mod origin;
pub mod recurring;
pub mod resolve;
pub mod router;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod watch;
pub mod wire;

pub use body::{BodyError, decode_json_body};
pub use ruvector_cluster_security as security;

#[cfg(feature = "data-node")]
pub use data_node::{agent, copies, handler, node, replica};
