//! Adds two things to the description of a health problem (a `Finding`): the affected nodes, and the admin command that fixes the
//! problem. Also bounds the findings of a response.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::ShardStatus;
use ruvector_cluster_protocol::wire::operator::Finding;

use super::code::Code;
use super::collections;
use super::targets::Targets;
use crate::engine::metadata::Metadata;
use crate::engine::metadata::collections::CollectionRow;
use crate::engine::text::MAX_NAMED;

/// The remedy's arguments for disks that are over the watermark but still have free space.
pub(super) const RAISE_WATERMARK: &str = "rebalance policy set disk_watermark=0.99";

/// The maximum number of nodes in a finding of a response.
const MAX_NODES: usize = 100;
/// The maximum number of findings with one code in a response.
const MAX_PER_CODE: usize = 16;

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
    pub(super) fn new(state: &'a Metadata, targets: &'a Targets, findings: &[Finding]) -> Self {
        let raised = findings
            .iter()
            .find(|one| Code::DiskWatermark.is_of(one) && one.remedy.ends_with(RAISE_WATERMARK));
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

/// Replaces the remedies that a suspended cluster would refuse, or would wait for in vain.
pub(super) fn defer_until_resume(state: &Metadata, findings: &mut [Finding]) {
    const NEED_RESUME: [&str; 4] = ["health --wait", "nodes drain", "nodes remove", "shards verify"];
    for finding in findings.iter_mut().filter(|_| state.is_suspended()) {
        let arguments = finding.remedy.trim_start_matches("ruvector-cluster ");
        if NEED_RESUME.iter().any(|command| arguments.starts_with(command)) {
            finding.advice +=
                &format!(" `{arguments}`, once the cluster is resumed. To see what the resume needs:");
            finding.remedy = "ruvector-cluster cluster resume --dry-run".to_owned();
        }
    }
}

/// Keeps the first findings of each code, and the first nodes of each finding. Call this last, since other steps need all nodes.
pub(super) fn bound(findings: &mut Vec<Finding>) {
    let mut counts = BTreeMap::<String, usize>::new();
    findings.retain(|finding| {
        let count = counts.entry(finding.code.clone()).or_default();
        *count += 1;
        *count <= MAX_PER_CODE
    });
    for finding in findings.iter_mut().rev() {
        finding.nodes.truncate(MAX_NODES);
        if let Some(count) = counts.remove(&finding.code).filter(|count| *count > MAX_PER_CODE) {
            finding.detail +=
                &format!("; reasons with this code that are not listed: {}", count - MAX_PER_CODE);
        }
    }
}

pub(crate) trait Remedy {
    /// Adds the affected nodes.
    fn about<'a>(self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Self;

    /// Sets the remedy `ruvector-cluster ARGUMENTS`, and the advice that introduces it.
    fn remedy(self, advice: &str, arguments: &str) -> Self;

    /// Like `remedy`, with the finding's first nodes appended as arguments.
    fn remedy_for_nodes(self, advice: &str, arguments: &str) -> Self;

    /// Sets a drain of the finding's nodes as the remedy, or else the fix for their blocker. `first` is what to try before that.
    fn drain(self, first: &str, blockers: &Blockers<'_>) -> Self;
}

impl Remedy for Finding {
    fn drain(self, first: &str, blockers: &Blockers<'_>) -> Self {
        if blockers.lacks_source(&self.nodes) {
            return self.remedy(&format!("{first}. Then"), "health --wait healthy");
        }
        match blockers.of_nodes(&self.nodes) {
            None => self.remedy_for_nodes(
                &format!("{first}. If that is not possible, move their copies to other nodes"),
                "nodes drain --wait",
            ),
            Some(Blocker::Pause) => self.remedy(
                &format!("{first}. If that is not possible, their copies must move, which requires rebalancing to be resumed"),
                "rebalance resume",
            ),
            Some(Blocker::Watermark) => self.remedy(
                &format!(
                    "{first}, or add data nodes: the others are over the disk watermark. If their free space suffices for the copies"
                ),
                RAISE_WATERMARK,
            ),
            Some(Blocker::TooFewNodes) => self.remedy(
                &format!("{first}, or add data nodes: too few other nodes can receive their copies. Then"),
                "health --wait healthy",
            ),
        }
    }

    fn about<'a>(mut self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Self {
        self.nodes.extend(nodes.into_iter().cloned());
        self
    }

    fn remedy(mut self, advice: &str, arguments: &str) -> Self {
        (self.advice, self.remedy) = (format!("{advice}:"), format!("ruvector-cluster {arguments}"));
        self
    }

    fn remedy_for_nodes(self, advice: &str, arguments: &str) -> Self {
        let names: Vec<&str> = self.nodes.iter().take(MAX_NAMED).map(NodeId::as_str).collect();
        // A node's name may look like an option.
        let guard = if names.iter().any(|name| name.starts_with('-')) { " --" } else { "" };
        let arguments = format!("{arguments}{guard} {}", names.join(" "));
        self.remedy(advice, &arguments)
    }
}
