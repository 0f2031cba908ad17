//! The command that records graceful stops of data nodes. [`Change::Down`] is frozen, and has no cause.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use super::command::{Change, Command};
use super::state::Metadata;

/// The first command version that distinguishes a graceful stop from an expired lease.
pub(super) const RECORDS_STOPS: u32 = 8;

/// A [`Command::Coordinate`] that declares nodes down which have announced their shutdown. Only its events
/// differ. It carries the whole batch, so that the failovers need no second commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CoordinateStops {
    pub(super) changes: Vec<Change>,
    pub(super) stopped: BTreeSet<NodeId>,
}

impl CoordinateStops {
    /// Returns the replacement for `command`, if it needs one and the cluster's version supports that.
    pub(crate) fn replacing<'a>(
        command: &Command,
        state: &Metadata,
        stopped: impl Iterator<Item = (&'a NodeId, Incarnation)>,
    ) -> Option<Self> {
        let Command::Coordinate { changes } = command else { return None };
        let has_verdict = changes.iter().any(|change| matches!(change, Change::Down { .. }));
        if !has_verdict || state.command_version() < RECORDS_STOPS {
            return None;
        }
        let stopped: BTreeSet<NodeId> = stopped
            .filter(|&(node, incarnation)| {
                changes.contains(&Change::Down { node: node.clone(), incarnation })
            })
            .map(|(node, _)| node.clone())
            .collect();
        (!stopped.is_empty()).then(|| Self { changes: changes.clone(), stopped })
    }
}
