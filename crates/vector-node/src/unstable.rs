//! Internals for this crate's binary, its tests and the benchmarks. This module is outside the compatibility promise: anything in
//! it may change in any release.

use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::Role;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::CommandLine;
pub use crate::api::vectors::WriteResponse;
use crate::node::{self, NodeError};
pub use crate::query::Found;

/// Runs a node on an open listener. `--listen` then only determines the advertised address.
///
/// # Errors
/// [`NodeError`].
pub async fn serve(
    listener: TcpListener,
    line: CommandLine,
    shutdown: CancellationToken,
) -> Result<(), NodeError> {
    node::serve(listener, line, shutdown).await
}

/// One copy in `GET /v1/stats`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ShardStats {
    /// The shard.
    pub id: ShardId,
    /// The assigned role. Null for a copy that is on disk but not assigned.
    pub role: Option<Role>,
    /// The highest epoch known.
    pub epoch: Epoch,
    /// Vectors held.
    pub vectors: u64,
    /// Bytes of ids, vectors and metadata.
    pub size_bytes: u64,
}

/// `GET /v1/stats`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Stats {
    /// The copies on this node, in shard order.
    pub shards: Vec<ShardStats>,
}
