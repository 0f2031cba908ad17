//! Tracks which data nodes have registered since the cluster was restored from a backup, and which were rejected because the
//! backup lacks their public key. These records are held only in the memory of this control node.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use tokio::time::Instant;

use crate::engine::metadata::Metadata;

/// Bounds each map.
const MAX_NODES: usize = 10_000;

/// A data node that registers this many times without a heartbeat is assumed to reject the cluster's generation.
const REFUSING_AFTER: u32 = 3;

/// What this control node has seen of data nodes since the restore.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    registrations: BTreeMap<NodeId, Registration>,
    /// Nodes with a certificate of the cluster's CA whose key is not recorded, and the revision at their last refusal.
    refused: BTreeMap<NodeId, Revision>,
}

#[derive(Debug)]
struct Registration {
    incarnation: Incarnation,
    at: Instant,
    /// Registrations since the node's last heartbeat.
    consecutive: u32,
}

impl Arrivals {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a registration. `had_heartbeat` says whether the previous incarnation sent a heartbeat. Returns whether the node seems
    /// to reject the cluster's generation. A node that doesn't report its own generation just keeps registering.
    pub(crate) fn observe_registration(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        had_heartbeat: bool,
    ) -> bool {
        let registrations = &mut self.state().registrations;
        let consecutive = match registrations.get(node) {
            Some(last) if last.incarnation >= incarnation => return false,
            Some(last) if !had_heartbeat => last.consecutive.saturating_add(1),
            None if registrations.len() >= MAX_NODES => return false,
            Some(_) | None => 1,
        };
        registrations.insert(node.clone(), Registration { incarnation, at: Instant::now(), consecutive });
        consecutive >= REFUSING_AFTER
    }

    /// Returns the time since the node last registered here.
    pub(crate) fn registered_for(&self, node: &NodeId) -> Option<Duration> {
        self.state().registrations.get(node).map(|last| last.at.elapsed())
    }

    /// Records that the suspended cluster has rejected the node's key.
    pub(crate) fn observe_rejection(&self, node: NodeId, revision: Revision) {
        let refused = &mut self.state().refused;
        if refused.len() < MAX_NODES {
            refused.insert(node, revision);
        }
    }

    /// Returns the rejected nodes that have not registered since. Empty after the resume.
    pub(crate) fn refused(&self, state: &Metadata) -> Vec<NodeId> {
        let refused = &mut self.state().refused;
        refused.retain(|node, at| {
            state.is_suspended() && state.node(node).is_none_or(|row| row.revision <= *at)
        });
        refused.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_registrations_without_a_heartbeat_count_as_refusal() {
        let (arrivals, node) = (Arrivals::default(), "d1".parse().unwrap());
        let note = |incarnation, had_heartbeat| {
            arrivals.observe_registration(&node, Incarnation(incarnation), had_heartbeat)
        };
        assert!(!note(1, false) && !note(2, true) && !note(3, false));
        assert!(!note(3, false), "a retry under the same key");
        assert!(note(4, false) && note(5, false));
        assert!(!note(6, true));
    }
}
