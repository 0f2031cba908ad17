//! Determines whether a copy on a live data node can serve requests (the copy's *fitness*). If the copy can't serve, this module
//! gives the reason.
//!
//! A copy can't serve if its storage or its index fails, if its node's disk is stalled, or if other nodes can't reach its node. All
//! code that chooses a primary consults this module. A copy is:
//! - *unfit* while such a fault is confirmed. If an unfit copy is the primary, the leader at once hands the primary role over to
//!   a fit in-sync copy, if there is one.
//! - *doubtful* while a fault is unconfirmed or has just ended. A copy is also doubtful while the leader suspects that its node
//!   has failed, and for a *cooldown* period after that node has recovered (`liveness/suspicion.rs`). A doubtful copy is not
//!   given a new role. If a cooldown is the only reason for the doubt, the copy may still be promoted to repair a shard.
//! - *fit* otherwise, as far as the leader knows.
//!
//! `src/liveness/` stores the faults that data nodes report, and decides when a fault is confirmed. These faults are not
//! replicated, so they are forgotten when the leader changes.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{CopyFault, NodeAddr};

use super::LeaderView;
use crate::liveness::{Complaint, Failing, Suspicion, Unreached};
use crate::metadata::{Metadata, NodeRow, ShardRow};

/// How well a copy can serve. Better values sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    /// Nothing is wrong.
    Fit,
    /// A fault is not confirmed yet, or has only just ended.
    Doubtful,
    /// It can't serve.
    Unfit,
}

/// A confirmed or suspected fault that keeps a copy from serving.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault<'a> {
    /// Others can't reach its node.
    Unreached(&'a Unreached),
    /// Its store fails.
    Failing(&'a Failing),
    /// Its node is suspected of having failed, or is in its cooldown.
    Suspected(&'a Suspicion),
}

impl Fault<'_> {
    fn fitness(self) -> Fitness {
        let is_certain = match self {
            Self::Unreached(unreached) => unreached.is_certain(),
            Self::Failing(failing) => failing.is_certain(),
            // A failover replaces a suspected primary, so it needs no hand-over.
            Self::Suspected(_) => false,
        };
        if is_certain { Fitness::Unfit } else { Fitness::Doubtful }
    }

    /// Returns the machine-readable code.
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::Unreached(_) => "unreachable",
            Self::Failing(_) => "failing",
            Self::Suspected(suspicion) if suspicion.is_current() => "unreachable",
            Self::Suspected(_) => "recently_failed",
        }
    }

    /// Describes the fault as a phrase that follows the node's name.
    pub(crate) fn sentence(self) -> String {
        let is_certain = self.fitness() == Fitness::Unfit;
        match self {
            Self::Unreached(unreached) => {
                let whether = if is_certain { "is" } else { "may be" };
                format!(
                    "{whether} unreachable from other data nodes ({})",
                    list_complaints(&unreached.complaints)
                )
            }
            Self::Failing(failing) => {
                let what = match (failing.cause, is_certain) {
                    (CopyFault::DiskFull, true) => "has a full disk",
                    (CopyFault::DiskFull, false) => "recently had a full disk",
                    (CopyFault::OpenFiles, true) => "has run out of file descriptors",
                    (CopyFault::OpenFiles, false) => "recently ran out of file descriptors",
                    (CopyFault::Index, true) => "has an index that can't answer queries",
                    (CopyFault::Index, false) => "recently had an index that couldn't answer queries",
                    (CopyFault::Stalled, true) => "has a stalled disk",
                    (CopyFault::Stalled, false) => "recently had a stalled disk",
                    (_, true) => "can't read or write its copy",
                    (_, false) => "recently failed to read or write its copy",
                };
                let detail = Some(&failing.detail).filter(|detail| !detail.is_empty());
                format!("{what}{}", detail.map_or(String::new(), |detail| format!(" ({detail})")))
            }
            Self::Suspected(suspicion) if suspicion.is_current() => {
                let reporters: Vec<&str> =
                    suspicion.reporters.iter().take(MAX_QUOTED).map(NodeId::as_str).collect();
                let fails = if suspicion.is_cut_off { "cannot reach" } else { "does not respond to" };
                format!("{fails} {}", reporters.join(", "))
            }
            Self::Suspected(Suspicion { failures, cooldown_ms, .. }) => {
                let how_often = if *failures > 1 { format!("{failures} times ") } else { String::new() };
                format!(
                    "failed {how_often}recently, and has {} s of its cooldown left",
                    cooldown_ms.div_ceil(1_000)
                )
            }
        }
    }
}

/// The maximum number of reports that a description quotes.
const MAX_QUOTED: usize = 3;

/// Formats reports like `d1: connection refused`.
fn list_complaints(complaints: &[Complaint]) -> String {
    let entry = |complaint: &Complaint| match complaint.detail.as_str() {
        "" => complaint.by.to_string(),
        detail => format!("{}: {detail}", complaint.by),
    };
    let mut entry: Vec<String> = complaints.iter().take(MAX_QUOTED).map(entry).collect();
    if complaints.len() > MAX_QUOTED {
        entry.push(format!("and {} more", complaints.len() - MAX_QUOTED));
    }
    entry.join(", ")
}

impl LeaderView {
    /// Returns the fault of the node's copy of `shard`, if any. A confirmed fault takes precedence.
    pub(crate) fn fault(&self, node: &NodeId, shard: ShardId) -> Option<Fault<'_>> {
        let troubles = self.liveness.troubles();
        let unreached = troubles.reach().get(node).map(Fault::Unreached);
        let failing = troubles.copy(node, shard).map(Fault::Failing);
        let suspected = self.liveness.suspicions().get(node).map(Fault::Suspected);
        let faults = suspected.into_iter().chain(unreached).chain(failing).chain(self.stall(node));
        faults.max_by_key(|fault| fault.fitness())
    }

    /// Returns the fault of all copies on the node, if its disk is stalled or recently was.
    pub(crate) fn stall(&self, node: &NodeId) -> Option<Fault<'_>> {
        self.liveness.stalls().get(node).map(|stall| Fault::Failing(&stall.failing))
    }

    /// Returns how long this leader has known of the node's stall, if its disk is stalled now.
    pub(crate) fn stalled_for_ms(&self, node: &NodeId) -> Option<u64> {
        self.liveness.stalls().get(node).filter(|stall| stall.is_certain()).map(|stall| stall.age_ms)
    }

    /// Returns whether the node's disk is stalled now.
    pub(crate) fn is_stalled(&self, node: &NodeId) -> bool {
        self.stalled_for_ms(node).is_some()
    }

    /// Returns the live nodes whose disks are stalled now.
    pub(crate) fn stalled<'a>(&'a self, metadata: &'a Metadata) -> impl Iterator<Item = &'a NodeId> {
        let stalls = self.liveness.stalls().nodes();
        stalls.filter(|(node, stall)| stall.is_certain() && metadata.is_alive(node)).map(|(node, _)| node)
    }

    /// Returns how well the node's copy of `shard` can serve.
    pub(crate) fn fitness(&self, node: &NodeId, shard: ShardId) -> Fitness {
        self.fault(node, shard).map_or(Fitness::Fit, Fault::fitness)
    }

    /// Returns the promotion candidates that can repair a shard: their copies are fit, or only in a cooldown.
    pub(crate) fn fit_heirs<'a>(
        &'a self,
        shard: &'a ShardRow,
        is_alive: impl Fn(&NodeId) -> bool + 'a,
    ) -> impl Iterator<Item = &'a NodeId> + 'a {
        shard.heirs(is_alive).filter(|node| self.works(node, shard.id))
    }

    /// Returns whether the node's copy of `shard` is fit, or only in a cooldown. A cooldown delays no repair.
    pub(crate) fn works(&self, node: &NodeId, shard: ShardId) -> bool {
        self.fault(node, shard)
            .is_none_or(|fault| matches!(fault, Fault::Suspected(suspicion) if !suspicion.is_current()))
    }

    /// Returns the reports about the node if it is, or may be, unreachable.
    pub(crate) fn unreached(&self, node: &NodeId) -> Option<&Unreached> {
        self.liveness.troubles().reach().get(node)
    }

    /// Returns the nodes whose link with the shard's primary is broken, although neither end is unreachable.
    pub(crate) fn apart_from_primary<'a>(&'a self, shard: &'a ShardRow) -> impl Iterator<Item = &'a NodeId> {
        let ends = self.liveness.troubles().reach().disputed_ends();
        shard.primary.iter().filter_map(|primary| ends.get(primary)).flatten()
    }

    /// Returns the nodes that have probably failed, with their addresses. A node that is cut off may still be reachable.
    pub(crate) fn suspected<'a>(&'a self, metadata: &'a Metadata) -> impl Iterator<Item = NodeAddr> + 'a {
        let suspicions = self.liveness.suspicions();
        let rows = suspicions
            .nodes()
            .filter(|node| suspicions.has_failed(node))
            .filter_map(|node| metadata.node(node));
        rows.map(|row| NodeAddr { node: row.id.clone(), addr: row.addr.clone() })
    }

    /// Returns the resource shortage that keeps the node from taking any copy: disk space or file descriptors.
    pub(crate) fn shortage(&self, node: &NodeId) -> Option<&Failing> {
        self.liveness
            .troubles()
            .failing(node)
            .map(|(_, failing)| failing)
            .find(|failing| failing.is_shortage())
    }

    /// Returns whether a fault keeps the node from taking new copies.
    pub(crate) fn is_unfit(&self, node: &NodeId) -> bool {
        self.unreached(node).is_some() || self.shortage(node).is_some() || self.stall(node).is_some()
    }

    /// Returns the shards with a copy that is not fit, or is at an end of a broken link. The cost grows with the number of faults.
    pub(crate) fn ailing(&self, metadata: &Metadata) -> BTreeSet<ShardId> {
        let troubles = self.liveness.troubles();
        let nodes = troubles.reach().nodes().map(|(node, _)| node).chain(self.liveness.suspicions().nodes());
        let ends = troubles.reach().disputed_ends().keys();
        let stalled = self.liveness.stalls().nodes().map(|(node, _)| node);
        let whole_nodes = nodes.chain(ends).chain(stalled).flat_map(|node| metadata.shards_of(node));
        let failing = troubles.nodes().flat_map(|node| troubles.failing(node)).map(|(shard, _)| shard);
        whole_nodes.chain(failing).collect()
    }

    /// Returns the initialized shards whose primary is alive but unfit. The cost grows with the number of faults.
    pub(crate) fn badly_led<'a>(&self, metadata: &'a Metadata) -> impl Iterator<Item = &'a ShardRow> {
        let is_badly_led = |row: &&ShardRow| {
            let is_unfit = |primary: &NodeId| {
                metadata.is_alive(primary) && self.fitness(primary, row.id) == Fitness::Unfit
            };
            !row.founding && !row.lost && row.primary.as_ref().is_some_and(is_unfit)
        };
        let shards = self.ailing(metadata);
        let rows = shards.into_iter().filter_map(|shard| metadata.shard(shard));
        rows.filter(is_badly_led).collect::<Vec<_>>().into_iter()
    }

    /// Returns whether every live node with copies has sent this leader a heartbeat, and so has reported its faults.
    pub(crate) fn all_holders_reported(&self, metadata: &Metadata) -> bool {
        let has_reported =
            |row: &NodeRow| self.nodes.get(&row.id).is_some_and(|entry| entry.incarnation == row.incarnation);
        let holds = |row: &&NodeRow| !row.is_down() && metadata.copies_of(&row.id) > 0;
        metadata.nodes().filter(holds).all(has_reported)
    }
}
