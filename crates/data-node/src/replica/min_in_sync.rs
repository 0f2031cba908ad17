//! Keeps a primary from acknowledging a write that is on fewer copies than its shard's `min_in_sync`, and lets a *complete* copy
//! replace it safely (crates/data-node/PROTOCOL.md, "Below the minimum").
//!
//! Only the committed in-sync set counts. The set still shrinks below the minimum: reads need a confirmation from each member, and
//! must go on. The primary checks twice (`clients.rs`). A new write is refused, and has no effect. A write that was in flight when
//! the set shrank already has its position, so its outcome is reported as unknown.
//!
//! The copies that left are complete: they have every acknowledged write, and the coordinator may promote them. Meanwhile:
//!
//! 1. The primary's log doesn't grow. The coordinator ends the epoch when the set shrinks, and the primary stores nothing until it
//!    has that assignment.
//! 2. The primary opens an epoch only once the coordinator has the end of its log, its *seal*. A complete copy may lack the last,
//!    unacknowledged writes, and must not take over after clients have read them.
//! 3. The primary serves only while it has a lease, since no complete copy confirms its reads.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::wire::{CompleteCopies, Seal};

use super::Replica;

impl Replica {
    /// Returns how many in-sync copies a write needs: the higher of the collection's setting and the shard's own minimum.
    pub(super) fn minimum(&self) -> u32 {
        self.min_in_sync.max(self.assignment.as_ref().map_or(1, |assignment| assignment.min_in_sync))
    }

    /// Whether this copy is a primary with too few in-sync copies for a write.
    pub(super) fn is_below_min_in_sync(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.in_sync.set().len() < self.minimum() as usize)
    }

    fn complete(&self) -> Option<&CompleteCopies> {
        self.assignment.as_ref()?.complete.as_deref()
    }

    /// Whether an accepted proposal has left too few copies, and the assignment that says which are complete has yet to arrive.
    pub(super) fn awaits_complete_copies(&self) -> bool {
        let (Some(lead), Some(assignment)) = (&self.lead, &self.assignment) else { return false };
        lead.in_sync.set().len() < assignment.min_in_sync as usize
            && *lead.in_sync.set() != assignment.in_sync
    }

    /// Whether a copy that doesn't fence this primary can replace it.
    pub(super) fn needs_lease(&self) -> bool {
        self.complete().is_some() && !is_on(Mutant::SoleCopyIgnoresLease)
    }

    /// Whether the coordinator knows all writes that this primary would make readable, as far as it needs to.
    pub(super) fn is_sealed(&self) -> bool {
        let last = self.copy.as_ref().map(|copy| copy.last());
        !self.awaits_complete_copies() && self.complete().is_none_or(|complete| complete.read_upto >= last)
    }

    /// Returns the seal that the coordinator lacks. Every in-sync copy has reached it.
    pub(super) fn due_seal(&self) -> Option<Seal> {
        let complete = self.complete()?;
        let lead = self.lead.as_ref().filter(|lead| lead.is_reconciled(&self.node))?;
        let seal = Seal { position: self.copy.as_ref()?.last(), verified: lead.is_verified };
        let is_news = complete.read_upto < Some(seal.position)
            || (seal.verified && complete.acknowledged_upto.is_none_or(|upto| seal.position < upto));
        (is_news && self.is_below_min_in_sync()).then_some(seal)
    }

    /// Makes a primary that lacks sealed writes, or isn't full, count as rolled back.
    pub(super) fn compare_with_seal(&mut self) {
        if let Some(complete) = self.complete()
            && !is_on(Mutant::SealIgnored)
        {
            self.on_checkpoint(complete.read_upto.unwrap_or_default());
        }
    }
}
