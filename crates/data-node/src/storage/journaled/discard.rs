//! Closes a copy for good, before its collection's directory is deleted. An action, a flush or a repair may still be queued for
//! the copy, and none of them may create that directory again.

use mutants::{Mutant, is_on};

use super::copy::unpoison;
use super::{Kept, Slot};
use crate::disk;
use crate::replica::store::StoreError;
use crate::store::ShardStore;

impl<S: ShardStore> Kept<S> {
    /// Waits for the work in progress, and closes the copy without saving anything. Leaves its files. Blocks.
    pub(crate) fn discard(&self) {
        let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
        *unpoison(self.is_discarded.lock()) = !is_on(Mutant::PurgedCopyRecreated);
        let closed = std::mem::replace(&mut *unpoison(self.slot.write()), Slot::Absent);
        if let Slot::Open(copy) = &closed {
            copy.mark_deleted();
        }
        disk::wait_for_calls(&self.dir);
    }

    /// Runs `work`, unless the copy is discarded. [`Kept::discard`] waits for it.
    pub(super) fn unless_discarded<T>(&self, work: impl FnOnce() -> T) -> Result<T, StoreError> {
        let is_discarded = unpoison(self.is_discarded.lock());
        if *is_discarded { Err(StoreError::Missing) } else { Ok(work()) }
    }
}
