//! Stores the faults that a data node reports in its heartbeats. There are two kinds: the storage of a copy fails, or the node
//! can't reach another data node ([`super::reach`]).
//!
//! A copy counts as failing from the first heartbeat that lists it as failing until the first heartbeat that doesn't. The copy
//! then stays *doubtful* for [`FORGOTTEN_INTERVALS`] heartbeat intervals, during which it can't become primary by a handover. So
//! a copy that fails repeatedly doesn't regain the primary role between failures.
//!
//! Nothing is stored for healthy nodes. The stored faults are discarded when the leader steps down, and the next leader learns
//! them from heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{CopyFault, FailingCopy, Trouble, UnreachableNode};
use serde::{Deserialize, Serialize};

use super::reach::{Complaint, FORGOTTEN_INTERVALS, LastContact, Reach};
use crate::engine::metadata::Metadata;

/// A copy whose store fails, or recently failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Failing {
    /// The machine-readable cause.
    pub(crate) cause: CopyFault,
    /// The store's error message.
    pub(crate) detail: String,
    /// The hash of the key of the row that the index fails on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) row_hash: Option<u64>,
    /// When the node stopped reporting the fault.
    pub(super) ended_ms: Option<u64>,
}

impl Failing {
    /// Returns whether the copy is failing now, and not only doubtful.
    pub(super) fn is_certain(&self) -> bool {
        self.ended_ms.is_none()
    }

    /// Returns whether the cause is a resource shortage that would affect any copy on the node.
    pub(super) fn is_shortage(&self) -> bool {
        matches!(self.cause, CopyFault::DiskFull | CopyFault::OpenFiles)
    }
}

/// One node's reported faults.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct NodeTrouble {
    incarnation: Incarnation,
    failing: Arc<BTreeMap<ShardId, Failing>>,
    unreachable: Vec<UnreachableNode>,
}

/// All data nodes' reported faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Troubles {
    by_node: BTreeMap<NodeId, NodeTrouble>,
    pub(super) reach: Reach,
}

impl Troubles {
    /// Returns the copies on `node` that fail or recently failed.
    pub(super) fn failing(&self, node: &NodeId) -> impl Iterator<Item = (ShardId, &Failing)> + use<'_> {
        let trouble = self.by_node.get(node).into_iter();
        trouble.flat_map(|trouble| trouble.failing.iter()).map(|(shard, failing)| (*shard, failing))
    }

    /// Returns the nodes that have such copies.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.by_node.iter().filter(|(_, trouble)| !trouble.failing.is_empty()).map(|(node, _)| node)
    }

    pub(super) fn copy(&self, node: &NodeId, shard: ShardId) -> Option<&Failing> {
        self.by_node.get(node)?.failing.get(&shard)
    }

    /// Returns each reporter with each node that it can't reach, whether or not the report is confirmed.
    pub(super) fn failing_links(&self) -> impl Iterator<Item = (&NodeId, &NodeId)> {
        self.by_node.iter().flat_map(|(by, trouble)| trouble.unreachable.iter().map(move |of| (by, &of.node)))
    }

    /// Records the faults that the node's incarnation reports now. Returns whether they changed.
    pub(super) fn record(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        trouble: Trouble,
        boot_ms: u64,
    ) -> bool {
        let before = self.by_node.remove(node).filter(|trouble| trouble.incarnation == incarnation);
        if before.is_none() && trouble.is_none() {
            return false;
        }
        let (known, unreachable) =
            before.map(|node_trouble| (node_trouble.failing, node_trouble.unreachable)).unwrap_or_default();
        let failing = merged(&known, trouble.failing, &trouble.failing_rows, boot_ms);
        let is_new = failing != *known || unreachable != trouble.unreachable;
        let failing = if failing == *known { known } else { Arc::new(failing) };
        if !failing.is_empty() || !trouble.unreachable.is_empty() {
            let node_trouble = NodeTrouble { incarnation, failing, unreachable: trouble.unreachable };
            self.by_node.insert(node.clone(), node_trouble);
        }
        is_new
    }

    /// Forgets expired faults, and evaluates the reports of unreachable nodes. `last_contact` returns a registered node's last
    /// contact, and `is_late` whether its heartbeats are late.
    pub(super) fn observe(
        &mut self,
        metadata: &Metadata,
        last_contact: impl Fn(&NodeId) -> Option<LastContact>,
        is_late: impl Fn(&NodeId) -> bool,
        (boot_ms, interval_ms): (u64, u64),
    ) {
        if self.by_node.is_empty() && self.reach.is_empty() {
            return;
        }
        let forgotten_ms = interval_ms.saturating_mul(FORGOTTEN_INTERVALS);
        let is_over = |failing: &Failing| {
            failing.ended_ms.is_some_and(|ended_ms| boot_ms >= ended_ms.saturating_add(forgotten_ms))
        };
        self.by_node.retain(|node, node_trouble| {
            if node_trouble.failing.values().any(is_over) {
                Arc::make_mut(&mut node_trouble.failing).retain(|_, failing| !is_over(failing));
            }
            let is_present =
                metadata.node(node).is_some_and(|row| row.incarnation == node_trouble.incarnation);
            is_present && (!node_trouble.failing.is_empty() || !node_trouble.unreachable.is_empty())
        });
        let counts = |by: &NodeId, report: &UnreachableNode| {
            let is_there = |row: &crate::engine::metadata::NodeRow| !row.is_down() && row.addr == report.addr;
            metadata.is_alive(by) && !is_late(by) && metadata.node(&report.node).is_some_and(is_there)
        };
        let reports = self
            .by_node
            .iter()
            .flat_map(|(by, node_trouble)| node_trouble.unreachable.iter().map(move |of| (by, of)));
        let complaints =
            reports.filter(|(by, report)| *by != &report.node && counts(by, report)).map(|(by, report)| {
                Complaint { of: report.node.clone(), by: by.clone(), detail: report.detail.clone() }
            });
        let complaints = complaints.collect();
        let last_contact = |node: &NodeId| last_contact(node).filter(|_| metadata.is_alive(node));
        self.reach.observe(complaints, last_contact, (boot_ms, interval_ms));
    }
}

/// Merges the current faults with the known ones, and marks those that are no longer reported as ended.
fn merged(
    known: &BTreeMap<ShardId, Failing>,
    now: Vec<FailingCopy>,
    rows: &[(ShardId, u64)],
    boot_ms: u64,
) -> BTreeMap<ShardId, Failing> {
    let ended = known.iter().map(|(shard, failing)| {
        let ended_ms = Some(failing.ended_ms.unwrap_or(boot_ms));
        (*shard, Failing { ended_ms, ..failing.clone() })
    });
    let mut failing: BTreeMap<ShardId, Failing> = ended.collect();
    let rows: BTreeMap<ShardId, u64> = rows.iter().copied().collect();
    for FailingCopy { shard, cause, detail } in now {
        let row_hash = rows.get(&shard).copied();
        failing.insert(shard, Failing { cause, detail, row_hash, ended_ms: None });
    }
    failing
}
