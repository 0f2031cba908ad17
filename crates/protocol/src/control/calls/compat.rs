//! The two deprecated methods for sending a data node's heartbeat. [`ControlClient::send_heartbeat`] replaces both.

#![allow(deprecated, reason = "defines the deprecated calls")]

use crate::control::{Answered, ControlClient, ControlError};
use crate::ids::NodeId;
use crate::wire::{Heartbeat, HeartbeatRequest, HeartbeatResponse, Trouble};

impl ControlClient {
    /// Sends `POST /v1/nodes/{id}/heartbeat` with the given timeouts.
    ///
    /// # Errors
    /// [`ControlError`]. After 404 or 409 `stale_incarnation`, the node must register again.
    #[deprecated(note = "use `send_heartbeat` with a `FullHeartbeat`")]
    pub async fn heartbeat(
        &self,
        node: &NodeId,
        request: &HeartbeatRequest,
        attempt_timeout_ms: u64,
        deadline_ms: u64,
    ) -> Result<Answered<HeartbeatResponse>, ControlError> {
        let heartbeat = Heartbeat::new(request.clone(), Trouble::default());
        self.report_heartbeat(node, &heartbeat, attempt_timeout_ms, deadline_ms).await
    }

    /// Like [`ControlClient::heartbeat`], but also reports the node's problems.
    ///
    /// # Errors
    /// The same as `heartbeat`.
    #[deprecated(note = "use `send_heartbeat` with a `FullHeartbeat`")]
    pub async fn report_heartbeat(
        &self,
        node: &NodeId,
        heartbeat: &Heartbeat,
        attempt_timeout_ms: u64,
        deadline_ms: u64,
    ) -> Result<Answered<HeartbeatResponse>, ControlError> {
        let call = super::heartbeat_call(node, &heartbeat.clone().into())?;
        self.send(&call.within(attempt_timeout_ms, deadline_ms)).await
    }
}
