//! Stops a primary that hands its role over to another copy.
//!
//! The primary starts no more requests, finishes the writes in flight, and reports that it has stopped. The control plane then
//! promotes the other copy, the *target*. If the control plane failed before that promotion, no copy would serve the shard. So if
//! fencing is enabled (see the module `fencing`), the stopped primary resumes after a timeout. That is safe even if the target is
//! promoted later, or already was, because a promoted target rejects the old primary's epoch.

use super::Replica;

/// How long a primary stays stopped for a hand-over that does not end. This is shorter than the default lease, and much longer
/// than an election.
const RESUME_AFTER_MS: u64 = 3_000;

impl Replica {
    /// Whether the primary starts no requests because of a hand-over.
    pub(super) fn is_handing_over(&self) -> bool {
        let is_assigned = self
            .assignment
            .as_ref()
            .is_some_and(|assignment| assignment.hand_over_from(&self.node).is_some());
        let since_ms =
            self.lead.as_ref().filter(|_| self.fencing.is_some()).and_then(|lead| lead.handing_since_ms);
        is_assigned
            && since_ms.is_none_or(|since_ms| self.out.now_ms < since_ms.saturating_add(RESUME_AFTER_MS))
    }

    /// Completes a hand-over once no write is in flight, or none can be acknowledged any more.
    pub(super) fn hand_over(&mut self) {
        let (now_ms, is_handing, is_fenced) =
            (self.out.now_ms, self.is_handing_over(), self.fencing.is_some());
        // The next primary's log decides the outcome of writes that the store can't complete now.
        let is_over = !self.may_serve(now_ms) || self.store_is_failing();
        let Some(lead) = &mut self.lead else { return };
        if is_handing {
            lead.handing_since_ms = lead.handing_since_ms.or(is_fenced.then_some(now_ms));
            // A new primary first makes sure that the target responds. Otherwise the role could keep returning to a failed target.
            lead.handed |= is_over || (lead.pending.is_empty() && (lead.opened || !is_fenced));
        } else if is_fenced {
            // The hand-over was aborted or has timed out, and a fenced primary may resume.
            lead.handed = false;
        }
    }
}
