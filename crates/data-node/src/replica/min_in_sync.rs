//! Keeps a primary from acknowledging a write that is on fewer copies than the setting `min_in_sync`.
//!
//! Only the committed in-sync set counts, because no other copy can be promoted. The set still shrinks below
//! the minimum: reads need a confirmation from each member, and must go on.
//!
//! The primary checks twice (`clients.rs`). A new write is refused, and has no effect. A write that was in
//! flight when the set shrank already has its position in the log, so its outcome is reported as unknown.

use super::Replica;

impl Replica {
    /// Whether this copy is a primary with too few in-sync copies for a write.
    pub(super) fn is_below_min_in_sync(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.in_sync.set().len() < self.min_in_sync as usize)
    }
}
