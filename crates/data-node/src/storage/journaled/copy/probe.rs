//! Checks, after a failed read, whether a copy's database can be read at all.
//!
//! A read may fail although the database works, because the query or a single stored value is bad. Such a read would fail on the
//! shard's other copies too, so the failure must not take this copy out of service. To distinguish that case from a broken
//! database, this check reads a sample of other keys.

use std::io;
use std::sync::atomic::Ordering;

use super::{Copy, Event, StoreError, unpoison};
use crate::store::ShardStore;
use crate::store::damage::{Damage, Guarded, system_fault};
use ruvector_cluster_protocol::causes::with_causes;

/// The maximum number of rows to try, spread over all keys. A working database returns the first.
const PROBED_ROWS: usize = 16;
/// A database counts as damaged once it was reopened this often in vain. With the backoff, that takes about
/// 20 s.
const MAX_FUTILE_REOPENS: usize = 8;

impl<S: ShardStore> Copy<S> {
    /// Gives up the copy if reopening keeps failing without an error of the system. Returns the error to
    /// report.
    pub(super) fn note_futile_reopen(&self, error: StoreError) -> StoreError {
        let why = with_causes(&error);
        if system_fault(&why.as_str().into()).is_some()
            || self.futile_reopens.fetch_add(1, Ordering::SeqCst) + 1 < MAX_FUTILE_REOPENS
        {
            return error;
        }
        self.note_damaged_database(&why);
        self.note(Event::Lost);
        StoreError::Damaged(why)
    }

    /// Fails if the database has several rows and returns none of the probed ones. It then has to be reopened.
    pub(in crate::storage::journaled) fn probe_database(&self) -> Result<(), StoreError> {
        let store = self.database()?;
        let content = unpoison(self.content.read());
        let mut errors = Vec::new();
        let step = usize::try_from(content.vectors()).unwrap_or(usize::MAX) / PROBED_ROWS;
        let keys: Vec<_> =
            content.keys_in_database().step_by(step.max(1)).take(PROBED_ROWS).cloned().collect();
        drop(content);
        for key in &keys {
            // A database that recognizes damage works, and reopening it would not help.
            let Some(error) = store.try_get(key).err().filter(|error| !error.is::<Damage>()) else {
                return Ok(());
            };
            errors.push(error);
        }
        let [first, _, ..] = &errors[..] else { return Ok(()) };
        self.note(Event::DatabaseFailed);
        Err(io::Error::other(format!("none of the sampled rows could be read from the database: {first}"))
            .into())
    }
}
