//! Deprecated items that keep the leader view's types and methods reachable under the names of earlier releases.

#![allow(deprecated, reason = "defines the deprecated items")]

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{FullHeartbeat, HeartbeatRequest};

use super::{LastHeartbeat, LeaderView};

/// The former name of [`LeaderView`].
#[deprecated(note = "use `LeaderView`")]
pub type Soft = LeaderView;

/// The former name of [`LastHeartbeat`].
#[deprecated(note = "use `LastHeartbeat`")]
pub type SoftNode = LastHeartbeat;

impl LeaderView {
    /// Calls [`LeaderView::may_complete_migration`] with a superseded request type.
    #[deprecated(note = "use `may_complete_migration` with a `FullHeartbeat`")]
    pub fn is_news(&self, node: &NodeId, beat: &HeartbeatRequest) -> bool {
        self.may_complete_migration(node, &FullHeartbeat::from(beat))
    }

    /// Calls [`LeaderView::record_heartbeat`] with a superseded request type.
    #[deprecated(note = "use `record_heartbeat` with a `FullHeartbeat`")]
    pub fn observe_heartbeat(
        &mut self,
        node: &NodeId,
        beat: &HeartbeatRequest,
        num_shards: u32,
        log_ms: u64,
    ) -> bool {
        self.record_heartbeat(node, &FullHeartbeat::from(beat), num_shards, log_ms)
    }
}
