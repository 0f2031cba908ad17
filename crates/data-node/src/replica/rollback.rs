//! Handles a copy whose disk was rolled back to an earlier state. For example, the disk was restored from a machine snapshot or
//! from a copied directory.
//!
//! Such a copy looks intact, and the in-sync set may still include it. If the copy became primary, it would make the other copies
//! equal to its own, and so discard acknowledged writes. Two rules prevent that:
//!
//! 1. A copy counts as *rolled back* if its last position is below its shard's checkpoint. A checkpoint is a position that every
//!    in-sync copy has reached, and the node receives the checkpoint at registration. A rolled-back copy reports itself as lost.
//!    Until an assignment shows that the copy has left the in-sync set, the copy neither acts as primary nor serves requests. The
//!    copy's data is not deleted, so that the operator can still use it.
//! 2. Checkpoints lag behind writes, so rule 1 misses a rollback that loses only writes after the checkpoint. Rule 2 therefore
//!    covers a primary that has accepted no write since its process started. If another copy has a longer log, such a primary
//!    never truncates that log. Instead the primary *yields*: it stops serving, and asks the coordinator to promote the other
//!    copy. Yielding is also safe if no disk was rolled back. In that case, the longer log only adds writes that were never
//!    acknowledged, and such writes might or might not take effect.
//!
//! Caveat: once the primary has accepted a write, it no longer yields. If another copy has additional writes, the primary can't
//! tell whether they were ever acknowledged. The primary removes those writes from the other copy, whose store first
//! saves them for the operator (`storage/journaled/forks.rs`). With a minimum above 1, a primary accepts no write before it has
//! been compared with another copy (`verification.rs`).

use std::collections::BTreeSet;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};
use ruvector_cluster_protocol::wire::{InSyncMember, InSyncProposal, PEER_AHEAD, Report, Role};

use super::Replica;
use super::copy::CopyState;
use super::store::StoreState;
use super::wire::Answer;

/// A checkpoint that no copy reaches.
const UNREACHABLE: Position = Position { epoch: Epoch(u64::MAX), n: u64::MAX };

/// What a replica knows about the age of its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Age {
    /// A checkpoint that the copy is below, or that it can't be compared with until its store opens.
    unmet: Option<Position>,
    /// The last position of the full copy that the process found on disk, or that was promoted from outside the in-sync set.
    found_at: Option<Position>,
    /// The incarnations that this copy has yielded to. It yields to each only once, since the control cluster may decline.
    yielded_to: Vec<InSyncMember>,
}

/// A primary's state for yielding, in one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Yielding {
    /// The copy that should lead instead. While this is set, the primary serves nothing and sends nothing.
    pub(super) to: Option<InSyncMember>,
    /// Copies that were sent an `align` or an `open`. That request may still arrive, so their responses don't prove their state.
    pub(super) altered: BTreeSet<NodeId>,
}

impl Replica {
    /// Records that every in-sync copy must have the writes up to `checkpoint`.
    pub(super) fn on_checkpoint(&mut self, checkpoint: Position) {
        if !is_on(Mutant::CheckpointIgnored) {
            self.age.unmet = self.age.unmet.max(Some(checkpoint));
            // A cut may still create the copy, and the checkpoint then applies to it.
            if self.copy.is_none() {
                self.cutting.checkpoint = self.cutting.checkpoint.max(Some(checkpoint));
            }
        }
        // An unopened store is compared once its state is known (`found`).
        if !self.is_unread() {
            self.compare_with_checkpoint();
        }
    }

    /// Whether the copy is older than its shard's acknowledged writes, and still in the in-sync set.
    pub fn is_set_back(&self) -> bool {
        self.age.unmet.is_some() && self.copy.is_some()
    }

    /// Marks the copy as rolled back, regardless of its position.
    pub(super) fn mark_rolled_back(&mut self) {
        self.on_checkpoint(UNREACHABLE);
    }

    /// Whether the copy is rolled back, or may turn out to be once its store opens.
    pub fn may_be_set_back(&self) -> bool {
        self.age.unmet.is_some() || self.cutting.checkpoint == Some(UNREACHABLE)
    }

    /// Installs the copy that the process found on disk.
    pub(super) fn found(&mut self, copy: Option<CopyState>) {
        self.age.found_at = copy.as_ref().filter(|copy| copy.full).map(CopyState::last);
        if copy.as_ref().is_some_and(|copy| !copy.full && StoreState::is_salvaged(copy.last())) {
            // The in-sync set may still include it, and its shard may have no checkpoint yet.
            self.age.unmet = Some(UNREACHABLE);
        }
        self.copy = copy;
        self.compare_with_checkpoint();
    }

    fn compare_with_checkpoint(&mut self) {
        let Some(checkpoint) = self.age.unmet else { return };
        // A missing copy is reported as lost anyway.
        if self.copy.as_ref().is_none_or(|copy| copy.full && copy.last() >= checkpoint) {
            self.age.unmet = None;
        } else {
            self.step_down();
            self.fill = None;
        }
    }

    /// Clears the checkpoint, once the copy has left the in-sync set or an operator has accepted the loss.
    pub(super) fn forget_checkpoint(&mut self) {
        self.age.unmet = None;
        self.cutting.checkpoint = None;
    }

    /// Records that this copy was promoted from outside the in-sync set. The primary that yielded chose the first longer log,
    /// which need not be the longest, so this copy may have to yield in turn.
    pub(super) fn on_promoted_from_outside(&mut self) {
        self.age.found_at = self.copy.as_ref().filter(|copy| copy.full).map(CopyState::last);
    }

    /// Starts yielding if the response of `node` shows a longer log, and this copy has had no write since the process started.
    pub(super) fn yield_if_ahead(&mut self, node: &NodeId, answer: &Answer) {
        let (Some(lead), Some(assignment)) = (&mut self.lead, &self.assignment) else { return };
        let Answer::Adopted { epoch, last, full: true, .. } = answer else { return };
        let Some(member) = assignment.copies.get(node) else { return };
        // Only writes of earlier epochs count: this primary has assigned those of its own epoch itself.
        let is_ahead = *epoch == lead.epoch && *last > lead.assigned && last.epoch < lead.epoch;
        let is_unchanged = self.age.found_at == Some(lead.assigned) || !lead.is_verified;
        if !is_ahead || !is_unchanged || lead.in_sync.founding || lead.yielding.to.is_some() {
            return;
        }
        // The coordinator promotes no learner or retiring copy that is outside the in-sync set.
        let can_lead = member.role == Role::Replica || assignment.in_sync.contains(node);
        let to = InSyncMember { node: node.clone(), incarnation: member.incarnation };
        // An unverified primary may lack acknowledged writes, so it never stops trying.
        let has_tried = lead.is_verified && self.age.yielded_to.contains(&to);
        if can_lead && !lead.yielding.altered.contains(node) && !has_tried {
            self.age.yielded_to.retain(|earlier| earlier.node != *node);
            self.age.yielded_to.push(to.clone());
            lead.yielding.to = Some(to);
        }
    }

    /// Returns the report by which a primary yields. If it is accepted, the epoch ends.
    pub(super) fn yield_report(&self) -> Option<Report> {
        // Wait until the adoption is durable. Otherwise its completion could start the epoch again, without this state.
        // Also keep earlier promises, since the successor may be a copy that has promised nothing.
        let lead = self.lead.as_ref().filter(|lead| lead.adopted && !self.is_bound())?;
        let members = vec![lead.yielding.to.clone()?];
        Some(Report {
            error: Some(PEER_AHEAD.to_owned()),
            in_sync_set: Some(InSyncProposal { if_version: lead.in_sync.version(), members }),
            ..Report::new(self.shard, lead.epoch)
        })
    }

    /// Resumes serving after a rejected yield. `stale_epoch` is the exception, since it may be the
    /// response to a repeat of an accepted report. An unverified primary repeats the report.
    pub(super) fn on_yield_refused(&mut self, code: &str) {
        if let Some(lead) = self.lead.as_mut().filter(|lead| lead.is_verified && code != "stale_epoch") {
            lead.yielding.to = None;
        }
    }
}
