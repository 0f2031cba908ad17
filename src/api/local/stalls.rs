//! Caches the diagnosis of stalled drains, which runs the placement planner several times.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::BlockedShard;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::engine::placement::Excess;

/// The last diagnoses of stalled drains, and of nodes that are over a watermark.
#[derive(Default)]
pub(crate) struct Stalls {
    pub(crate) blocked: Cached<BTreeMap<NodeId, Vec<BlockedShard>>>,
    pub(crate) excesses: Cached<BTreeMap<NodeId, Excess>>,
}

/// The result of a costly computation.
#[derive(Default)]
pub(crate) struct Cached<T> {
    /// Locked while the value is computed.
    pub(crate) fresh_until: Arc<Mutex<Option<Instant>>>,
    pub(crate) value: watch::Sender<T>,
}
