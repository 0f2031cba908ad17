//! Caches the diagnosis of stalled drains, which runs the placement planner several times.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::BlockedShard;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

/// The cached diagnosis of stalled drains.
#[derive(Default)]
pub(crate) struct Stalls {
    /// Locked while a result is computed.
    pub(crate) fresh_until: Arc<Mutex<Option<Instant>>>,
    pub(crate) blocked: watch::Sender<BTreeMap<NodeId, Vec<BlockedShard>>>,
}
