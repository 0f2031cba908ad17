//! The deprecated methods that send or return a released form. Each adapts the method for the type with all fields.

#![allow(deprecated, reason = "defines the deprecated calls")]

use crate::control::{Answered, Call, Changed, ControlClient, ControlError, StaleReads};
use crate::ids::{NodeId, Revision};
use crate::wire::{
    AssignmentsResponse, FullRegistration, Heartbeat, HeartbeatRequest, HeartbeatResponse, RegisterRequest,
    ShardMap, Trouble,
};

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
        let Answered { body, by } =
            self.send_heartbeat(node, &heartbeat.clone().into(), attempt_timeout_ms, deadline_ms).await?;
        Ok(Answered { body: body.lease, by })
    }

    /// Like [`ControlClient::full_registration`], for a node that can't split its copies.
    ///
    /// # Errors
    /// [`ControlError::Malformed`].
    #[deprecated(note = "use `full_registration`")]
    pub fn registration(node: &NodeId, request: &RegisterRequest) -> Result<Call, ControlError> {
        // Not converted, since an older control node would list `splits` among the ignored fields.
        super::registration_call(node, request)
    }

    /// Like [`ControlClient::full_registration`], for a node that can split its copies.
    ///
    /// # Errors
    /// [`ControlError::Malformed`].
    #[deprecated(note = "use `full_registration` with `splits` set")]
    pub fn registration_with_splits(node: &NodeId, request: &RegisterRequest) -> Result<Call, ControlError> {
        Self::full_registration(node, &FullRegistration { splits: true, ..request.clone().into() })
    }

    /// Like [`ControlClient::full_assignments`], without the cuts of the shards and the later fields.
    ///
    /// # Errors
    /// The same as `full_assignments`.
    #[deprecated(note = "use `full_assignments`")]
    pub async fn assignments(
        &self,
        node: &NodeId,
        since: Revision,
        wait_ms: u64,
        at: Option<usize>,
    ) -> Result<Answered<AssignmentsResponse>, ControlError> {
        let Answered { body, by } = self.full_assignments(node, since, wait_ms, at).await?;
        Ok(Answered { body: body.assigned, by })
    }

    /// Like [`ControlClient::full_map`], without the split-off shards.
    ///
    /// # Errors
    /// [`ControlError`].
    #[deprecated(note = "use `full_map`")]
    pub async fn map(&self, stale: StaleReads) -> Result<ShardMap, ControlError> {
        Ok(self.full_map(stale).await?.map)
    }

    /// Like [`ControlClient::full_map_unless`], without the split-off shards.
    ///
    /// # Errors
    /// [`ControlError`].
    #[deprecated(note = "use `full_map_unless`")]
    pub async fn map_unless(&self, tag: Option<String>) -> Result<Changed<ShardMap>, ControlError> {
        Ok(match self.full_map_unless(tag).await? {
            Changed::No => Changed::No,
            Changed::Yes { body, tag } => Changed::Yes { body: body.map, tag },
        })
    }
}
