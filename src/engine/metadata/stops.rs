//! Builds the batches of the leader's decisions that record graceful stops of data nodes. [`Change::Down`] has no cause.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use super::command::{Change, Command};

impl Command {
    /// Returns the command for a batch of changes. It names those of the `stopped` nodes that the batch declares down.
    pub(crate) fn coordinate_with_stops<'a>(
        changes: Vec<Change>,
        stopped: impl Iterator<Item = (&'a NodeId, Incarnation)>,
    ) -> Self {
        // Checked first, since `stopped` visits every node.
        let has_verdict = changes.iter().any(|change| matches!(change, Change::Down { .. }));
        if !has_verdict {
            return Self::coordinate(changes);
        }
        let is_declared = |&(node, incarnation): &(&NodeId, Incarnation)| {
            changes.contains(&Change::Down { node: node.clone(), incarnation })
        };
        let stopped: BTreeSet<NodeId> = stopped.filter(is_declared).map(|(node, _)| node.clone()).collect();
        Self::Coordinate { changes, stopped }
    }
}
