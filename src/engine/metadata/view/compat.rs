//! The deprecated functions that return a data node's assignments in their released form.

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{AssignmentsResponse, FullAssignments};

use super::assignments::{Compacted, changed_assignments, complete, full_assignments};
use crate::engine::metadata::Metadata;

/// Returns all of the node's assignments, which are empty while the cluster is suspended. Returns `None` for an unknown node.
#[deprecated(note = "use `ControlClient::full_assignments`")]
pub fn assignments(state: &Metadata, node: &NodeId) -> Option<AssignmentsResponse> {
    full_assignments(state, node).map(|full| full.assigned)
}

/// Returns the changes in the node's assignments after `since`, or `None` for an unknown node.
///
/// # Errors
/// [`Compacted`] if those changes are no longer retained.
#[deprecated(note = "use `ControlClient::full_assignments`")]
pub fn assignments_since(
    state: &Metadata,
    node: &NodeId,
    since: Revision,
) -> Result<Option<AssignmentsResponse>, Compacted> {
    Ok(changed_assignments(state, node, since)?.map(|full| full.assigned))
}

/// Adds the cuts and splits of the assigned shards, and `min_in_sync`.
#[deprecated(note = "use `ControlClient::full_assignments`")]
pub fn with_splits(state: &Metadata, assigned: AssignmentsResponse) -> FullAssignments {
    let mut full = complete(state, assigned);
    // `assigned` may come from another state.
    full.state_id = None;
    full
}
