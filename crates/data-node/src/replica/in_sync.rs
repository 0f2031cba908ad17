//! Tracks a shard's in-sync set for the shard's primary. The primary sends the coordinator proposals to change the set, and
//! doesn't always learn the outcome. So the primary tracks the committed set, the proposed sets that may have been committed, and
//! the next proposal.
//!
//! Invariant: [`InSync::required`] contains the members of every set that the coordinator may have committed. So a write that is
//! on all those copies is on every in-sync copy. Each proposal carries the version of the committed set that the proposal would
//! replace. If a proposal's outcome is unknown, the proposed members stay required until the committed set has a higher version.
//! From then on, the proposal can no longer be committed.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;

use super::ReportId;
use super::assignment::CurrentAssignment;

/// A proposal whose outcome is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    members: BTreeSet<NodeId>,
    report: ReportId,
    has_seal: bool,
}

/// The sets of one primary in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct InSync {
    set: BTreeSet<NodeId>,
    version: u64,
    /// Nothing is proposed before an assignment with this version arrives.
    awaited: u64,
    /// Members of earlier proposals for `version` whose outcome is unknown: they may still be committed.
    doubtful: BTreeSet<NodeId>,
    proposal: Option<Proposal>,
    /// Copies that are about to be proposed. Writes already wait for them.
    pub(super) joining: BTreeSet<NodeId>,
    /// The shard is still being initialized, and is not open yet.
    pub(super) founding: bool,
    not_before_ms: u64,
}

impl InSync {
    pub(super) fn new(assignment: &CurrentAssignment) -> Self {
        Self {
            set: assignment.in_sync.clone(),
            version: assignment.version,
            awaited: assignment.version,
            doubtful: BTreeSet::new(),
            proposal: None,
            joining: BTreeSet::new(),
            founding: assignment.founding,
            not_before_ms: 0,
        }
    }

    /// Takes the committed set from an assignment of the same epoch, unless that is older than the known one.
    pub(super) fn learn(&mut self, assignment: &CurrentAssignment) {
        self.founding &= assignment.founding;
        if assignment.version <= self.version {
            return;
        }
        self.set.clone_from(&assignment.in_sync);
        self.version = assignment.version;
        self.awaited = assignment.version;
        // Proposals for an older version can't be committed any more, so nothing is in doubt.
        self.doubtful.clear();
        self.proposal = None;
    }

    pub(super) fn set(&self) -> &BTreeSet<NodeId> {
        &self.set
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// All copies that must have a write before it is acknowledged, the primary included. A copy may appear more than once.
    pub(super) fn required(&self) -> impl Iterator<Item = &NodeId> {
        let proposed = self.proposal.iter().flat_map(|proposal| &proposal.members);
        self.set.iter().chain(&self.doubtful).chain(proposed).chain(&self.joining)
    }

    pub(super) fn requires(&self, node: &NodeId) -> bool {
        let proposed = self.proposal.as_ref().is_some_and(|proposal| proposal.members.contains(node));
        self.set.contains(node) || self.doubtful.contains(node) || proposed || self.joining.contains(node)
    }

    /// Whether `desired` should be proposed now.
    pub(super) fn wants(&self, desired: &BTreeSet<NodeId>, now_ms: u64) -> bool {
        // An unchanged set is proposed too, to settle a proposal in doubt or to initialize the shard.
        let differs = *desired != self.set || !self.doubtful.is_subset(desired) || self.founding;
        differs && self.may_propose(now_ms)
    }

    /// Whether no earlier proposal keeps the primary from making one now.
    pub(super) fn may_propose(&self, now_ms: u64) -> bool {
        self.proposal.is_none() && self.version >= self.awaited && now_ms >= self.not_before_ms
    }

    /// Records a proposal before it is sent. From now on, writes also require its members.
    pub(super) fn propose(&mut self, members: BTreeSet<NodeId>, report: ReportId) {
        self.proposal = Some(Proposal { members, report, has_seal: false });
    }

    /// Records a proposal of the unchanged set that carries a seal.
    pub(super) fn propose_seal(&mut self, report: ReportId) {
        self.proposal = Some(Proposal { members: self.set.clone(), report, has_seal: true });
    }

    /// Records that the coordinator committed the proposal of `report`. Returns false if that is not the current proposal.
    pub(super) fn accepted(&mut self, report: ReportId, retry_at_ms: u64) -> bool {
        let Some(proposal) = self.proposal.take_if(|proposal| proposal.report == report) else {
            return false;
        };
        self.founding = false;
        if proposal.members == self.set {
            // The next assignment has the seal, which would otherwise be proposed again.
            if proposal.has_seal {
                self.awaited = self.version + 1;
            }
            // The next assignment shows whether this raised the version. Until then earlier proposals stay in doubt.
            if !self.doubtful.is_empty() {
                self.not_before_ms = retry_at_ms;
            }
            return true;
        }
        self.set = proposal.members;
        self.doubtful.clear();
        // The next proposal needs the new version, which only an assignment brings.
        self.awaited = self.version + 1;
        true
    }

    /// Records that the coordinator rejected the proposal of `report`.
    pub(super) fn refused(&mut self, report: ReportId, code: &str, retry_at_ms: u64) {
        if self.proposal.take_if(|proposal| proposal.report == report).is_some() {
            self.not_before_ms = retry_at_ms;
            // The committed set has changed, so every proposal fails until its assignment arrives.
            if code == "stale_version" {
                self.awaited = self.version + 1;
            }
        }
    }

    /// Records that the proposal of `report` has an unknown outcome. Writes require its members until the version rises.
    pub(super) fn unknown(&mut self, report: ReportId, retry_at_ms: u64) {
        if let Some(proposal) = self.proposal.take_if(|proposal| proposal.report == report) {
            self.doubtful.extend(proposal.members);
            self.not_before_ms = retry_at_ms;
        }
    }
}
