//! Flushes changes from a copy's write-ahead journal to the copy's database. If the database rejects a batch, this module finds
//! out which values caused the rejection, and keeps those values in memory and in the journal.

use super::*;

/// The maximum number of values that the database may reject. They stay in memory and in the journal.
const MAX_REFUSED: usize = 10_000;
/// The maximum number of rejected keys that one log line lists.
const MAX_NAMED: usize = 5;

impl<S: ShardStore> Copy<S> {
    /// Flushes a bounded number of changes. Returns whether there were any.
    pub(in crate::storage::journaled) fn flush(&self) -> Result<bool, StoreError> {
        if !self.remove_retired() {
            return Ok(false);
        }
        let (fresh, pending_deletes) = unpoison(self.content.write())
            .begin_flush(S::ROWS_PER_WRITE.max(1), S::REMOVALS_PER_WRITE.max(1));
        if fresh.is_empty() && pending_deletes.is_empty() {
            return Ok(false);
        }
        let _changing = unpoison(self.database_changes.write());
        let store = self.database()?;
        let (taken, refused) =
            match store.try_write(&fresh, &pending_deletes).map_err(|error| self.database_failed(error)) {
                Ok(()) => (fresh, Vec::new()),
                // The rows stay in the journal until the database is replaced.
                Err(StoreError::Damaged(why)) if self.needs_rewrite() => {
                    return Err(io::Error::other(why).into());
                }
                Err(StoreError::Damaged(why)) => {
                    let apart = self.write_individually(&store, fresh, &pending_deletes, &why);
                    // A retry would be rejected again.
                    if matches!(apart, Err(StoreError::Damaged(_))) {
                        self.note(Event::Lost);
                    }
                    apart?
                }
                Err(error) => return Err(error),
            };
        self.read_back(&store, &taken);
        let mut content = unpoison(self.content.write());
        content.end_flush(&taken, &pending_deletes);
        self.rows_deleted.fetch_add(pending_deletes.len() as u64, Ordering::SeqCst);
        if content.refuse(&refused) > MAX_REFUSED {
            self.note(Event::Lost);
            return Err(StoreError::Damaged(format!("the database rejected more than {MAX_REFUSED} values")));
        }
        Ok(true)
    }

    /// Finds out whether the database returns the rows just written in another form, for example because it
    /// reorders JSON.
    pub(super) fn read_back(&self, store: &S, rows: &[Row]) {
        let differs = |row: &Row| matches!(store.try_get(&row.key), Ok(Some(stored)) if stored != row.value);
        if !S::VERIFIES_ROWS && rows.iter().any(differs) {
            unpoison(self.content.write()).stop_checking();
        }
    }

    /// Writes rows one by one after the database rejected them as a batch. Returns the accepted and the rejected rows.
    ///
    /// This distinguishes individual bad values from a database that accepts nothing. Bad values must not make the copy count as
    /// lost, since all other copies have them too.
    fn write_individually(
        &self,
        store: &S,
        fresh: Vec<Row>,
        pending_deletes: &[Key],
        why: &str,
    ) -> Result<(Vec<Row>, Vec<Row>), StoreError> {
        let write = |put: &[Row], remove: &[Key]| {
            store.try_write(put, remove).map_err(|error| self.database_failed(error))
        };
        write(&[], pending_deletes)?;
        let (mut taken, mut refused) = (Vec::new(), Vec::new());
        for row in fresh {
            match write(std::slice::from_ref(&row), &[]) {
                Ok(()) => taken.push(row),
                Err(StoreError::Damaged(_)) => refused.push(row),
                Err(error) => return Err(error),
            }
        }
        if taken.is_empty() {
            // A working database accepts a row that it has already.
            let content = unpoison(self.content.read());
            let intact = content.keys_in_database().find(|key| content.stage(key).is_none()).cloned();
            drop(content);
            let stored =
                intact.and_then(|key| read_row(&self.content, store, &key)).map(|(_, row)| row).transpose();
            if let Some(row) = stored.map_err(|error| self.database_failed(error))?.flatten() {
                write(&[row], &[])?;
            }
        }
        let keys: Vec<&str> = refused.iter().map(|row| &*row.key).take(MAX_NAMED).collect();
        tracing::error!(dir = %self.dir.display(), why, values = refused.len(), ?keys, "the database rejected some values; they stay in the journal, but are missing from the database's index");
        Ok((taken, refused))
    }
}
