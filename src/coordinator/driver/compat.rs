//! Deprecated wrappers that keep the methods of [`Coordinator`] reachable under the names and signatures of earlier releases.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{FullHeartbeat, HeartbeatRequest, HeartbeatResponse};

use crate::coordinator::{Coordinator, HeartbeatError, LeaderView};

impl Coordinator {
    /// The former name of [`Coordinator::leader_view`].
    #[deprecated(note = "use `leader_view`")]
    pub fn soft(&self) -> Option<Arc<LeaderView>> {
        self.leader_view()
    }

    /// Calls [`Coordinator::renew_lease`] with a superseded request type.
    ///
    /// # Errors
    /// [`HeartbeatError`], in which case no lease is extended.
    #[deprecated(note = "use `renew_lease` with a `FullHeartbeat`")]
    pub async fn heartbeat(
        &self,
        node: &NodeId,
        request: &HeartbeatRequest,
    ) -> Result<HeartbeatResponse, HeartbeatError> {
        self.renew_lease(node, &FullHeartbeat::from(request)).await
    }
}
