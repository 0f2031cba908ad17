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
        let check_readable = |unreadable: Option<PathBuf>| {
            unreadable
                .filter(|_| bad_sectors == BadSectors::Retry)
                .map_or(Ok(()), |path| Err(OpenError::Unreadable(path)))
        };
        // The open has already checked that the journal is readable.
        let ((records, _), mut unreadable) = (journal::salvage::<Record>(&dir.join("journal"))?, None);
        let expected = expected_rows(dir, &records, &mut unreadable)?;
        check_readable(unreadable)?;
        evidence::keep_copy(dir)?;
        expected.iter().try_for_each(|expected| evidence::list_expected(dir, &expected.keys("")))?;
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
        let labels = of_journal.into_iter().chain(own);
        let Some(Label { mut database, cuts }) =
            labels.min_by_key(|label| matches!(disk::exists(&dir.join(&label.database)), Ok(false)))
        else {
            return Err(cause);
        };
        let (mut content, path) = (Content::default(), dir.join(&database));
        let opened = match disk::exists(&path)?.then(|| open_database::<S>(&path, options)) {
            Some(Err(error)) if error.temporary_fault().is_some() => return Err(error),
            // The database may be intact, and open again with other options. So nothing replaces it.
            Some(Err(OpenError::Database(_, error))) if !is_damage(&error) => return Err(cause),
            opened => opened.and_then(Result::ok),
        };
        if let Some((store, stamps)) = &opened {
            check_readable(store.damage_at_open().filter(Damage::is_unreadable).map(|_| path.clone()))?;
            add_unlisted(&mut content, store, stamps).map_err(|error| OpenError::Database(path, error))?;
        }
        records.iter().for_each(|record| apply_newer(&mut content, record));
        if content.vectors() == 0 {
            return Err(cause);
        }
        if let Some(expected) = &expected {
            // An intact database lacks only rows that were deleted, in records that the journal has lost.
            if matches!(cause, OpenError::RowsMissing { .. })
                || opened.as_ref().is_none_or(|(store, _)| store.damage_at_open().is_some())
            {
                content.add_missing(expected, expected.keys_in_database());
            } else {
                content.add_missing(expected, expected.damaged_after(None).map(|(key, _)| key));
            }
        }
        let (store, _) = match opened {
            Some(opened) => opened,
            None => {
                database = random_name()?;
                // This needs no sync. Without it, the copy is salvaged once more, from a journal that has all its rows.
                open_database(&dir.join(&database), options)?
            }
        };
        (content.state, content.cuts) =
            (StoreState::salvaged(getrandom::u32().map_err(io::Error::other)?), cuts);
        let copy = Self::new(dir, (database, store), Journal::unwritten(dir)?, content);
        copy.rebase().map_err(|error| io::Error::other(with_causes(&error)))?;
        tracing::error!(dir = %dir.display(), %cause, rows = copy.size().vectors, "the copy is damaged; it keeps its intact rows, and is reported as lost");
        *copy.findings() = findings_of_file(cause.to_string());
        // The kept files are hard links, so the copy has to move out of its database.
        copy.note(Event::DamageFound);
        Ok(copy)
    }
}

/// Returns the rows that the copy should have, if its manifest is readable.
fn expected_rows(
    dir: &Path,
    records: &[Record],
    unreadable: &mut Option<PathBuf>,
) -> io::Result<Option<Content>> {
    let Some(Record::Base(base)) = records.first() else { return Ok(None) };
    let Some(mut listed) = load(dir, base, &Stamps::default(), unreadable)? else { return Ok(None) };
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
    let mut writes = record.writes().to_vec();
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
