//! Deprecated wrappers that keep the coordinator's functions reachable under the names and signatures of earlier releases.

#![allow(deprecated, reason = "defines the deprecated items")]

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{FullHeartbeat, HeartbeatRequest, HeartbeatResponse};

use super::{HeartbeatError, LeaderView, Now, record_heartbeat};
use crate::liveness::Grant;
use crate::metadata::Metadata;

/// Calls [`record_heartbeat`] with a superseded request type.
///
/// # Errors
/// [`HeartbeatError`], in which case no lease is extended.
#[deprecated(note = "use `record_heartbeat` with a `FullHeartbeat`")]
pub fn observe_heartbeat(
    metadata: &Metadata,
    leader_view: &mut LeaderView,
    node: &NodeId,
    request: &HeartbeatRequest,
    received: Now,
) -> Result<(HeartbeatResponse, Grant), HeartbeatError> {
    record_heartbeat(metadata, leader_view, node, &FullHeartbeat::from(request), received)
}
