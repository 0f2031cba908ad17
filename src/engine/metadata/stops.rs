//! The command that records graceful stops of data nodes. [`Change::Down`] is frozen, and has no cause.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::command::{Change, Command};
use super::entry::Op;

/// The first command version that distinguishes a graceful stop from an expired lease.
pub(super) const RECORDS_STOPS: u32 = 8;

/// A [`Command::Coordinate`] that declares nodes down which have announced their shutdown. Only its events
/// differ. It carries the whole batch, so that the failovers need no second commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CoordinateStops {
    pub(crate) changes: Vec<Change>,
    pub(super) stopped: BTreeSet<NodeId>,
}

impl CoordinateStops {
    /// Returns the operation for a batch of changes. It is a plain `Coordinate`, unless the batch declares a
    /// node in `stopped` down.
    pub(crate) fn batch<'a>(
        changes: Vec<Change>,
        stopped: impl Iterator<Item = (&'a NodeId, Incarnation)>,
    ) -> Op {
        // Checked first, since `stopped` visits every node.
        let has_verdict = changes.iter().any(|change| matches!(change, Change::Down { .. }));
        if has_verdict {
            let is_declared = |&(node, incarnation): &(&NodeId, Incarnation)| {
                changes.contains(&Change::Down { node: node.clone(), incarnation })
            };
            let stopped: BTreeSet<NodeId> =
                stopped.filter(is_declared).map(|(node, _)| node.clone()).collect();
            if !stopped.is_empty() {
                return Op::CoordinateStops(Self { changes, stopped });
            }
        }
        Command::Coordinate { changes }.into()
    }
}
