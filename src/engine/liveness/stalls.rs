//! Tracks the data nodes whose disks are *stalled*: they hang, or are far slower than those of the other data nodes.
//!
//! A node declares the stall itself, after it has watched its disk for seconds. So the leader needs no confirmation, and
//! a stall counts from the first heartbeat that reports it. Unlike a failing copy, a stall concerns the whole node,
//! including the copies that it doesn't have yet.
//!
//! The node stays *doubtful* for [`FORGOTTEN_INTERVALS`] after the stall. A stall that recurs within that time keeps its
//! age, so a disk that stutters loses its copies like one that hangs.
//!
//! Caveat: a new leader counts the age from 0.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{CopyFault, DiskReport};
use serde::{Deserialize, Serialize};

use super::reach::FORGOTTEN_INTERVALS;
use super::trouble::Failing;
use crate::engine::metadata::Metadata;

/// A disk that is stalled, or recently was.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Stall {
    incarnation: Incarnation,
    since_ms: u64,
    /// The age of the first report at the last evaluation.
    pub(crate) age_ms: u64,
    /// The fault of each copy on the node.
    pub(crate) failing: Failing,
}

impl Stall {
    /// Returns whether the disk is stalled now, and not only doubtful.
    pub(super) fn is_certain(&self) -> bool {
        self.failing.is_certain()
    }
}

/// The stalls of all data nodes. Nothing is stored for a node with a working disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Stalls(BTreeMap<NodeId, Stall>);

impl Stalls {
    pub(super) fn get(&self, node: &NodeId) -> Option<&Stall> {
        self.0.get(node)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.0.keys()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the disk of the node's current incarnation. Returns whether a stall has begun or ended.
    pub(super) fn record(
        &mut self,
        (node, incarnation): (&NodeId, Incarnation),
        disk: Option<&DiskReport>,
        boot_ms: u64,
    ) -> bool {
        let known = self.0.get_mut(node).filter(|stall| stall.incarnation == incarnation);
        let was_stalled = known.as_ref().is_some_and(|stall| stall.is_certain());
        let Some(disk) = disk.filter(|disk| disk.stalled) else {
            if let Some(stall) = known {
                stall.failing.ended_ms.get_or_insert(boot_ms);
            }
            return was_stalled;
        };
        let (since_ms, age_ms) = known.map_or((boot_ms, 0), |stall| (stall.since_ms, stall.age_ms));
        let failing = Failing {
            cause: CopyFault::Stalled,
            detail: disk.detail.clone(),
            row_hash: None,
            ended_ms: None,
        };
        self.0.insert(node.clone(), Stall { incarnation, since_ms, age_ms, failing });
        !was_stalled
    }

    /// Forgets the stalls that are over, and those of earlier incarnations. Updates the ages of the others.
    pub(super) fn observe(&mut self, metadata: &Metadata, (boot_ms, interval_ms): (u64, u64)) {
        let forgotten_ms = interval_ms.saturating_mul(FORGOTTEN_INTERVALS);
        self.0.retain(|node, stall| {
            stall.age_ms = boot_ms.saturating_sub(stall.since_ms);
            metadata.node(node).is_some_and(|row| row.incarnation == stall.incarnation)
                && stall
                    .failing
                    .ended_ms
                    .is_none_or(|ended_ms| boot_ms < ended_ms.saturating_add(forgotten_ms))
        });
    }
}
