//! Finds what keeps copies from moving, so that no remedy is a drain that can't work.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::ShardStatus;

use super::code::Code;
use super::issue::Issue;
use super::targets::Targets;
use super::{Remedy, collections};
use crate::engine::metadata::Metadata;
use crate::engine::metadata::collections::CollectionRow;

/// What keeps copies from moving to other nodes. It must be fixed first, since a remedy that moves copies can't work until then.
/// Later variants are harder to fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Blocker {
    Pause,
    /// Enough nodes could take copies under a higher watermark.
    Watermark,
    TooFewNodes,
}

/// Finds the [`Blocker`] for some copies. Each collection has its own replication factor and eligible nodes.
pub(crate) struct Blockers<'a> {
    state: &'a Metadata,
    targets: &'a Targets,
    /// The nodes that a higher watermark would open.
    over_watermark: Vec<NodeId>,
}

impl<'a> Blockers<'a> {
    /// `findings` must include the watermark finding, if there is one.
    pub(super) fn new(state: &'a Metadata, targets: &'a Targets, findings: &[Issue]) -> Self {
        let raised = findings
            .iter()
            .find(|one| one.code == Code::DiskWatermark && one.remedy == Remedy::RaiseWatermark);
        Self { state, targets, over_watermark: raised.map(|full| full.nodes.clone()).unwrap_or_default() }
    }

    pub(super) fn of_collection(&self, row: &CollectionRow) -> Option<Blocker> {
        let full = self.over_watermark.iter().filter_map(|node| self.state.node(node));
        let opened = full.filter(|node| self.state.exclusion(row.id, node).is_none());
        match self.targets.missing(row) {
            _ if self.state.paused() => Some(Blocker::Pause),
            0 => None,
            missing if opened.count() >= missing => Some(Blocker::Watermark),
            _ => Some(Blocker::TooFewNodes),
        }
    }

    /// Whether a shard on `nodes` has no in-sync copy to copy from. A drain is then refused.
    fn lacks_source(&self, nodes: &[NodeId]) -> bool {
        let state = self.state;
        let mut rows =
            nodes.iter().flat_map(|node| state.shards_of(node)).filter_map(|shard| state.shard(shard));
        state.shard_counts().unavailable > 0
            && rows.any(|row| state.shard_status(row) == ShardStatus::Unavailable)
    }

    /// Returns the worst blocker among the collections on `nodes`.
    fn of_nodes(&self, nodes: &[NodeId]) -> Option<Blocker> {
        let rows =
            collections::on_nodes(self.state, nodes).into_iter().filter_map(|id| self.state.collection(id));
        rows.filter_map(|row| self.of_collection(&row)).max()
    }
}

impl Issue {
    /// Sets a drain of the finding's nodes as the remedy, or else the fix for their blocker. `first` is what to try before that.
    pub(super) fn drain(self, first: &str, blockers: &Blockers<'_>) -> Self {
        if blockers.lacks_source(&self.nodes) {
            return self.remedy(&format!("{first}. Then"), Remedy::WaitUntilHealthy);
        }
        match blockers.of_nodes(&self.nodes) {
            None => self.remedy_for_nodes(
                &format!("{first}. If that is not possible, move their copies to other nodes"),
                Remedy::Drain,
            ),
            Some(Blocker::Pause) => self.remedy(
                &format!("{first}. If that is not possible, their copies must move, which requires rebalancing to be resumed"),
                Remedy::ResumeRebalancing,
            ),
            Some(Blocker::Watermark) => self.remedy(
                &format!(
                    "{first}, or add data nodes: the others are over the disk watermark. If their free space suffices for the copies"
                ),
                Remedy::RaiseWatermark,
            ),
            Some(Blocker::TooFewNodes) => self.remedy(
                &format!("{first}, or add data nodes: too few other nodes can receive their copies. Then"),
                Remedy::WaitUntilHealthy,
            ),
        }
    }
}
