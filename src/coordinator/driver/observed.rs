//! The coordinator's methods for what heartbeats say about stored data: checkpoints, damage and collections. The
//! routine lane commits them (`routine.rs`).

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{Checkpoints, VerifyRequest};

use super::Coordinator;
use crate::coordinator::collections::CollectionReports;
use crate::coordinator::storage_reports::{StorageReport, StorageReports, copies_to_verify};
use crate::metadata::Metadata;

impl Coordinator {
    /// Records that a data node has persisted `incarnation`.
    pub(crate) fn observe_stored_incarnation(&self, node: &NodeId, incarnation: Incarnation) {
        let state = self.shared.state();
        self.shared.observed().checkpoints.observe_stored(&state, node, incarnation);
    }

    /// Records that an incarnation of a data node has declared itself fenced by copies.
    pub(crate) fn observe_fenced(&self, node: &NodeId, incarnation: Incarnation) {
        let state = self.shared.state();
        self.shared.observed().checkpoints.observe_fenced(&state, node, incarnation);
    }

    /// Returns the checkpoints that a newly registered node must have on disk, so that it can detect a
    /// rolled-back disk.
    pub(crate) fn checkpoints_of(&self, node: &NodeId) -> Checkpoints {
        // Read the state under the lock, so that a checkpoint that is being committed is seen in one of the two.
        let observed = self.shared.observed();
        observed.checkpoints.of_node(&self.shared.state(), node)
    }

    /// Records the report of an accepted heartbeat, and returns what the node should verify.
    pub(crate) fn observe_storage(
        &self,
        state: &Metadata,
        node: &NodeId,
        report: StorageReport,
    ) -> Vec<VerifyRequest> {
        self.shared.observed().damage.observe(state, node, report);
        let own = state.running_verifications().filter(|row| copies_to_verify(state, row, node) > 0);
        own.map(|row| VerifyRequest::new(row.id.0, row.shard)).collect()
    }

    /// Returns what the data nodes' current incarnations report about collections. There is nothing on a follower.
    pub(crate) fn collection_reports(&self) -> CollectionReports {
        let mut observed = self.shared.observed();
        observed.collections.retain_current(&self.shared.state());
        observed.collections.clone()
    }

    /// Returns the data nodes' current reports. There are none on a follower.
    pub(crate) fn storage_reports(&self, state: &Metadata) -> StorageReports {
        self.shared.observed().damage.current(state)
    }
}
