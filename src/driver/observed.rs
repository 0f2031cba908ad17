//! The coordinator's methods that read what heartbeats have said about checkpoints, damage and collections.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Checkpoints;

use super::Coordinator;
use crate::engine::coordinator::collections::CollectionReports;
use crate::engine::coordinator::storage_reports::StorageReports;
use crate::engine::metadata::Metadata;

impl Coordinator {
    /// Returns the checkpoints that a newly registered node must have on disk, so that it can detect a
    /// rolled-back disk.
    pub(crate) fn checkpoints_of(&self, node: &NodeId) -> Checkpoints {
        // Read the state under the lock, so that a checkpoint that is being committed is seen in one of the two.
        let observed = self.shared.observed();
        observed.checkpoints.of_node(&self.shared.state(), node)
    }

    /// Returns what the data nodes' current incarnations report about collections. There is nothing on a follower.
    pub(crate) fn collection_reports(&self) -> CollectionReports {
        self.with_leader_view(|view| CollectionReports::new(&self.shared.state(), view)).unwrap_or_default()
    }

    /// Returns the data nodes' current reports. There are none on a follower.
    pub(crate) fn storage_reports(&self, state: &Metadata) -> StorageReports {
        self.with_leader_view(|view| StorageReports::new(state, view)).unwrap_or_default()
    }
}
