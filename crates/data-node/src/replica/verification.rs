//! Keeps a restarted primary from serving before it has made sure that it has all acknowledged writes.
//!
//! A disk may have been rolled back while its node was stopped, and checkpoints lag behind writes (`rollback.rs`). So a copy is
//! *unverified* from the start of its process, until it has been compared with a *witness*: another copy that is in sync or complete.
//! If only one disk was rolled back, the longer of the two logs has every acknowledged write.
//!
//! An unverified primary contacts only witnesses. So no outdated or new copy joins, and a shard whose minimum is above 1 serves only
//! stale reads until a witness has responded. If that has a longer log, the primary yields to it.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};
use ruvector_cluster_protocol::wire::Role;

use super::Replica;
use super::wire::Answer;

/// Whether a copy is known to have every acknowledged write that it had before its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Verification {
    #[default]
    Pending,
    /// The copy is verified once it has reached this position of a primary's log.
    Reaching(Position),
    Done,
}

impl Replica {
    /// Records the end of a primary's log, from its request to adopt an epoch or to start a fill.
    pub(super) fn on_primary_position(&mut self, last: Position) {
        if self.verification != Verification::Done {
            self.verification = Verification::Reaching(last);
        }
    }

    /// Verifies this primary if the response of `node` shows a witness that is not ahead.
    pub(super) fn compare_with_witness(&mut self, node: &NodeId, answer: &Answer) {
        let (Some(lead), Some(assignment)) = (&self.lead, &self.assignment) else { return };
        // A copy that isn't full still knows how far the log went, unless it has lost its position.
        if let Answer::Adopted { epoch, last, full, .. } = answer
            && *epoch == lead.epoch
            && (*full || last.epoch > Epoch(0))
            && *last <= lead.assigned
            && assignment.is_witness(node)
        {
            self.verification = Verification::Done;
        }
    }

    /// Ends the verification if it can, and then lets a primary contact its other copies.
    pub(super) fn update_verification(&mut self) {
        if self.verification != Verification::Done && self.needs_no_comparison() {
            self.verification = Verification::Done;
        }
        if let (Some(lead), Some(assignment)) = (&mut self.lead, &self.assignment)
            && self.verification == Verification::Done
            && !lead.is_verified
        {
            lead.is_verified = true;
            lead.follow(assignment, &self.node, self.out.now_ms);
        }
    }

    fn needs_no_comparison(&self) -> bool {
        let Some(copy) = self.copy.as_ref().filter(|copy| copy.full) else { return false };
        if matches!(self.verification, Verification::Reaching(position) if copy.last() >= position) {
            return true;
        }
        let Some(assignment) = self.assignment.as_ref().filter(|assignment| assignment.role == Role::Primary)
        else {
            return false;
        };
        let acknowledged_upto = assignment.complete.as_ref().and_then(|complete| complete.acknowledged_upto);
        let equals_another =
            self.lead.as_ref().is_some_and(|lead| lead.opened && lead.in_sync.set().len() > 1);
        // With a minimum of 1, the operator has chosen writes on one disk over waiting for another.
        assignment.min_in_sync == 1
            || assignment.founding
            || assignment.witnesses().all(|witness| *witness == self.node)
            || acknowledged_upto.is_some_and(|position| copy.last() >= position)
            || equals_another
            || is_on(Mutant::RestartedPrimaryTrusted)
    }
}
