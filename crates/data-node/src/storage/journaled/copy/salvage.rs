//! Saves the intact rows of a copy that no longer knows its log, for example because its journal is damaged.
//!
//! The result may lack any write, so it is not full, and it [reports itself as lost](StoreState::salvaged). A
//! fill then compares it with an in-sync copy. If there is none, an operator can make it the primary, with
//! the rows that it has. It lists those that a damaged database has lost, so that they don't replicate as
//! deletes, and other copies can still supply them.

use super::manifest::Label;
use super::open::{add_unlisted, load, open_database};
use super::*;
use crate::storage::journaled::evidence;
use crate::store::stamps::Stamps;

impl<S: ShardStore> Copy<S> {
    /// Builds a copy from what is readable in `dir`. Returns `cause` if that is nothing.
    pub(super) fn salvage(
        dir: &Path,
        options: &S::Options,
        cause: OpenError,
        bad_sectors: BadSectors,
    ) -> Result<Self, OpenError> {
        // The open has already checked that the journal is readable.
        let (records, _) = journal::salvage::<Record>(&dir.join("journal"))?;
        let expected = expected_rows(dir, &records, bad_sectors)?;
        evidence::keep_copy(dir)?;
        if let Some(expected) = &expected {
            evidence::list_expected(dir, &expected.keys(""))?;
        }
        let Some(Label { mut database, cuts }) = find_label(dir, &records)? else { return Err(cause) };

        let path = dir.join(&database);
        let mut content = Content::default();
        let mut old_store = None;
        if disk::exists(&path)? {
            match open_database::<S>(&path, options) {
                Ok((store, stamps)) => {
                    if store.damage_at_open().is_some_and(|damage| damage.is_unreadable()) {
                        check_may_skip(&path, bad_sectors)?;
                    }
                    add_unlisted(&mut content, &store, &stamps)
                        .map_err(|error| OpenError::Database(path, error))?;
                    old_store = Some(store);
                }
                Err(error) if error.temporary_fault().is_some() => return Err(error),
                // The database may be intact, and open again with other options. So nothing replaces it.
                Err(OpenError::Database(_, error)) if !is_damage(&error) => return Err(cause),
                // The database is damaged, so only the journal has rows.
                Err(_) => {}
            }
        }
        for record in &records {
            apply_newer(&mut content, record);
        }
        if content.vectors() == 0 {
            return Err(cause);
        }

        if let Some(expected) = &expected {
            let is_damaged = old_store.as_ref().is_none_or(|store| store.damage_at_open().is_some());
            if is_damaged || matches!(cause, OpenError::RowsMissing { .. }) {
                content.add_missing(expected, expected.keys_in_database());
            } else {
                // An intact database lacks only rows that were deleted, in records that the journal has lost.
                content.add_missing(expected, expected.damaged_after(None).map(|(key, _)| key));
            }
        }
        let store = match old_store {
            Some(store) => store,
            None => {
                database = random_name()?;
                // This needs no sync. Without it, the copy is salvaged once more, from a journal that has all its rows.
                let (store, _) = open_database(&dir.join(&database), options)?;
                store
            }
        };
        let random = getrandom::u32().map_err(io::Error::other)?;
        content.state = StoreState::salvaged(random);
        content.cuts = cuts;
        let copy = Self::new(dir, (database, store), Journal::unwritten(dir)?, content);
        copy.rebase().map_err(|error| io::Error::other(with_causes(&error)))?;
        copy.report_salvaged(dir, &cause);
        Ok(copy)
    }

    fn report_salvaged(&self, dir: &Path, cause: &OpenError) {
        let rows = self.size().vectors;
        tracing::error!(dir = %dir.display(), %cause, rows, "the copy is damaged; it keeps its intact rows, and is reported as lost");
        *self.findings() = findings_of_file(cause.to_string());
        // The kept files are hard links, so the copy has to move out of its database.
        self.note(Event::DamageFound);
    }
}

/// Fails while a read error in the file at `path` may still pass, since the salvage would give up that part.
fn check_may_skip(path: &Path, bad_sectors: BadSectors) -> Result<(), OpenError> {
    if bad_sectors == BadSectors::Retry {
        return Err(OpenError::Unreadable(path.to_owned()));
    }
    Ok(())
}

/// Returns the name of the copy's database, and its cuts. The journal's base and the copy's label may each have them. The
/// journal takes precedence, unless only the label's database exists.
fn find_label(dir: &Path, records: &[Record]) -> io::Result<Option<Label>> {
    let of_journal = match records.first() {
        // The later bases of released builds name no database.
        Some(Record::Base(base)) if !base.database.is_empty() => {
            Some(Label { database: base.database.clone(), cuts: base.cuts.clone() })
        }
        Some(_) | None => None,
    };
    let own = match Label::read(dir) {
        Err(error) if of_journal.is_some() && disk::is_eio(&error) => None,
        read => read?,
    };
    let lacks_database = |label: &Label| matches!(disk::exists(&dir.join(&label.database)), Ok(false));
    Ok(of_journal.into_iter().chain(own).min_by_key(lacks_database))
}

/// Returns the rows that the copy should have, if its manifest is readable.
fn expected_rows(
    dir: &Path,
    records: &[Record],
    bad_sectors: BadSectors,
) -> Result<Option<Content>, OpenError> {
    let Some(Record::Base(base)) = records.first() else { return Ok(None) };
    let mut unreadable = None;
    let listed = load(dir, base, &Stamps::default(), &mut unreadable)?;
    if let Some(path) = unreadable {
        check_may_skip(&path, bad_sectors)?;
    }
    let Some(mut listed) = listed else { return Ok(None) };
    for record in records {
        match record {
            // A range also removes the keys that it omits.
            Record::FillRange { .. } => listed.apply(record.clone()),
            _ => apply_newer(&mut listed, record),
        }
    }
    Ok(Some(listed))
}

/// Applies the changes of `record` that are newer than the rows. The records before and after it may be
/// missing.
fn apply_newer(content: &mut Content, record: &Record) {
    let mut writes: Vec<Write> = record.writes().cloned().collect();
    if let Record::Base(base) = record {
        let delete = |key: &Key| Write { position: base.tail.last(), key: key.clone(), value: None };
        writes.extend(base.pending_deletes.iter().map(delete));
    }
    for mut write in writes {
        match record {
            Record::FillRange { .. } if write.is_placeholder() => continue,
            // The deletes of an alignment have no stamp.
            Record::Align(alignment) if write.value.is_none() => write.position = alignment.last,
            _ => {}
        }
        if content.entry(&write.key).is_none_or(|(_, entry)| entry.position <= write.position) {
            content.put(write);
        }
    }
}
