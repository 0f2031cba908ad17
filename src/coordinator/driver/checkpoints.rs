//! The coordinator's methods for checkpoints that are not committed yet.
//!
//! The coordinator holds each shard's next checkpoint in memory, and raises it as data nodes report higher positions in their
//! heartbeats. The task in `server/checkpoints.rs` commits the checkpoints. When a data node registers, the response includes the
//! checkpoints of the node's shards, so that the node can detect a rolled-back disk.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::wire::Checkpoints;
use tokio::sync::Notify;

use super::Coordinator;
use crate::coordinator::checkpoints::PendingCheckpoints;
use crate::leader_view::LeaderView;
use crate::metadata::{Metadata, RaiseCheckpoints};

/// The pending checkpoints. Lock order: `Shared::leading` first.
#[derive(Default)]
pub(super) struct CheckpointQueue {
    pending: Mutex<PendingCheckpoints>,
    risen: Notify,
}

impl CheckpointQueue {
    fn pending(&self) -> MutexGuard<'_, PendingCheckpoints> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn observe_positions(&self, state: &Metadata, leader_view: &LeaderView, node: &NodeId) {
        if self.pending().observe_positions(state, leader_view, node) {
            self.risen.notify_one();
        }
    }
}

impl Coordinator {
    /// Records that a data node has persisted `incarnation`.
    pub(crate) fn observe_stored_incarnation(&self, node: &NodeId, incarnation: Incarnation) {
        let (state, queue) = (self.shared.published.borrow().clone(), &self.shared.checkpoints);
        if queue.pending().observe_stored(&state, node, incarnation) {
            queue.risen.notify_one();
        }
    }

    /// Records that an incarnation of a data node has declared itself fenced by copies.
    pub(crate) fn observe_fenced(&self, node: &NodeId, incarnation: Incarnation) {
        let (state, queue) = (self.shared.published.borrow().clone(), &self.shared.checkpoints);
        if queue.pending().observe_fenced(&state, node, incarnation) {
            queue.risen.notify_one();
        }
    }

    /// Returns the checkpoints that a newly registered node must have on disk.
    pub(crate) fn checkpoints_of(&self, node: &NodeId) -> Checkpoints {
        // Read the state under the lock, so that a checkpoint that is being committed is seen in one of the two.
        let pending = self.shared.checkpoints.pending();
        let state = self.shared.published.borrow().clone();
        pending.of_node(&state, node)
    }

    /// Waits until there are checkpoints to commit, and returns a batch of them.
    pub(crate) async fn next_checkpoints(&self) -> RaiseCheckpoints {
        loop {
            let batch = self.shared.checkpoints.pending().batch();
            if let Some(batch) = batch {
                return batch;
            }
            self.shared.checkpoints.risen.notified().await;
        }
    }

    /// Records that a batch was applied.
    pub(crate) fn observe_checkpoints_applied(&self, batch: &RaiseCheckpoints) {
        self.shared.checkpoints.pending().remove(batch);
    }
}
