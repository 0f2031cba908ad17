//! Lets a data node use what it has saved about its cluster. The methods of `ControlClient` in this module serve two purposes:
//!
//! - The node saves the addresses of the control nodes. After a restart, the node passes those addresses to its `ControlClient`,
//!   since the configured control nodes may be gone.
//! - After the cluster is restored from a backup, the node sends its *history* to the control nodes, because the node may know of
//!   changes that the backup lacks. The history includes the node's stored cluster id and generation, an epoch that the node was
//!   assigned, and the node's peers. A peer is a data node with which the node has shared a shard.

use http::{HeaderName, Method};

use super::{Call, ControlClient, ControlError};
use crate::ids::NodeId;
use crate::wire::{CurrentGeneration, NodeHistory};

/// A header of heartbeat responses: the base URLs of all control nodes, separated by commas.
pub const CONTROL_NODES: HeaderName = HeaderName::from_static("x-control-nodes");

impl ControlClient {
    /// Returns the base URLs of the configured control nodes.
    pub fn seeds(&self) -> Vec<String> {
        self.inner.endpoints.seeds_and_members().0
    }

    /// Returns the base URLs of the other control nodes that the client has discovered. Persist them, and pass them to
    /// [`ControlClient::set_members`] after a restart, since the seeds may be gone by then.
    pub fn members(&self) -> Vec<String> {
        self.inner.endpoints.seeds_and_members().1
    }

    /// Sets the control nodes to try in addition to the seeds, until the cluster reports its members.
    pub fn set_members(&self, urls: &[String]) {
        self.inner.endpoints.set_member_urls(urls.iter().map(String::as_str));
    }

    /// Sends `POST /v1/nodes/{id}/history`. Returns the cluster's generation, or `None` if the control nodes reject the content.
    ///
    /// # Errors
    /// [`ControlError`].
    pub async fn send_history(
        &self,
        node: &NodeId,
        history: &NodeHistory,
    ) -> Result<Option<u64>, ControlError> {
        let call =
            Call::write(Method::POST, format!("/v1/nodes/{node}/history"), history)?.unkeyed().urgent();
        match self.send::<CurrentGeneration>(&call).await {
            Ok(answered) => Ok(Some(answered.body.generation)),
            // A retry would be rejected too, and it is better for the node to serve its copies than to stay out.
            Err(error) if matches!(error.status(), Some(400 | 413 | 422)) => {
                tracing::warn!(%node, %error, "the control nodes rejected this node's history (its stored cluster id, generation, epoch and peers); the node continues anyway, and drops no data");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
