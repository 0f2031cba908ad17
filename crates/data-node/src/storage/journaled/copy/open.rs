//! Opens a copy, and checks its files against each other.
//!
//! The manifest and the journal say which rows the copy has. A row that the database lacks is damaged, and is
//! repaired later. Without a manifest, the rows come from the database, if the journal vouches for them.
//! Otherwise the copy is salvaged.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::Epoch;

use super::manifest::Label;
use super::*;
use crate::storage::journaled::journal::JournalError;
use crate::store::content::{Listed, Listing, Manifest, Stage, checksum};
use crate::store::row::Stamp;

pub(super) type Stamps = BTreeMap<Key, Stamp>;

/// Below the stamp of any write.
const UNKNOWN_STAMP: Position = Position { epoch: Epoch(0), n: 1 };

/// Why a copy can't be opened.
#[derive(Debug, thiserror::Error)]
pub(in crate::storage::journaled) enum OpenError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("cannot open the database {0}: {1}")]
    Database(PathBuf, #[source] StoreFault),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0} {1}")]
    File(PathBuf, &'static str),
    #[error("the database {database} has lost rows: it has {found}, and should have at least {expected}")]
    RowsMissing { database: PathBuf, found: u64, expected: u64 },
}

impl OpenError {
    /// Returns the temporary fault behind the error, or `None` if the copy is damaged.
    pub(in crate::storage::journaled) fn temporary_fault(&self) -> Option<Failing> {
        match self {
            Self::Journal(JournalError::Io(error)) | Self::Io(error) => Failing::told_by(&error.to_string()),
            Self::Database(_, error) => system_fault(error),
            Self::Journal(JournalError::Damaged { .. }) | Self::File(..) | Self::RowsMissing { .. } => None,
        }
    }
}

impl<S: ShardStore> Copy<S> {
    /// Opens the copy in `dir`, if there is one.
    pub(in crate::storage::journaled) fn open(
        dir: &Path,
        options: &S::Options,
    ) -> Result<Option<Self>, OpenError> {
        // If the file can't be accessed, that is an error, and doesn't mean that there is no copy.
        let opened = if dir.join("journal").try_exists()? {
            Self::replay(dir, options)
        } else if Label::read(dir).is_some() {
            Err(OpenError::File(dir.join("journal"), "is missing"))
        } else {
            // A crash interrupted the copy's creation. Nothing in it was acknowledged.
            remove_dir(dir)?;
            return Ok(None);
        };
        let copy = match opened {
            Err(error) if error.temporary_fault().is_none() => Self::salvage(dir, options, error)?,
            opened => opened?,
        };
        compaction::remove_others(dir, &unpoison(copy.database.read()).name)?;
        copy.remove_other_manifests()?;
        copy.write_label();
        Ok(Some(copy))
    }

    fn replay(dir: &Path, options: &S::Options) -> Result<Self, OpenError> {
        sync_parent(dir)?;
        let path = dir.join("journal");
        let (journal, frames) = Journal::open::<Vec<Record>>(&path)?;
        let mut records = frames.into_iter().flatten();
        let Some(Record::Base(base)) = records.next() else {
            return Err(OpenError::File(path, "does not start with a base record"));
        };
        let (records, name) = (Vec::from_iter(records), base.database.clone());
        let database = dir.join(&name);
        if !database.try_exists()? {
            return Err(OpenError::File(database, "is missing"));
        }
        let (store, stamps) = open_database::<S>(&database, options)?;
        let listed =
            base.manifest.as_ref().map(|manifest| load(dir, manifest, &stamps)).transpose()?.flatten();
        let (has_manifest, is_full) = (listed.is_some(), base.is_full_after(&records));
        let bad_manifest =
            base.manifest.as_ref().filter(|_| !has_manifest).and_then(|manifest| manifest.file.clone());
        let mut content = listed.unwrap_or_default();
        // The ranges of a fill may have bypassed the journal.
        let has_unlisted_rows = !has_manifest || !is_full;
        if has_unlisted_rows {
            add_unlisted(&mut content, &store, &stamps)
                .map_err(|error| OpenError::Database(database.clone(), error))?;
        }
        let (sum, min_rows) = (base.sum_after(&records), base.min_rows(&records));
        let newest = records
            .iter()
            .flat_map(Record::writes)
            .map(|write| write.position)
            .fold(base.tail.last(), Ord::max);
        let is_released = base.superseded.is_none();
        content.start(base);
        records.into_iter().for_each(|record| content.apply(record));
        if is_released {
            content.accept_pending(&stamps);
        }

        let (found, has_damage) = (stamps.len() as u64, store.damage_at_open().is_some());
        let expected = if has_manifest { content.stored_rows() } else { min_rows };
        // An empty database is refilled as a whole, so that another copy serves meanwhile. One damaged row is
        // no reason for that.
        let is_emptied = found == 0 && expected > u64::from(has_damage);
        if is_emptied || (!has_manifest && found < expected) {
            return Err(OpenError::RowsMissing { database, found, expected });
        }
        let is_current =
            || sum.map_or_else(|| !has_damage && content.has_tail_writes(), |sum| content.has_sum(sum));
        if is_full && !has_manifest && !is_current() {
            return Err(OpenError::File(database, "is damaged or outdated, and no manifest lists its rows"));
        }
        if is_full && content.is_behind(&stamps, newest) {
            return Err(OpenError::File(path, "has lost records: the database has later writes"));
        }
        let unreadable = if has_manifest { 0 } else { content.awaited_rows() };
        let copy = Self::new(dir, (name, store), journal, content);
        copy.has_unlisted_rows.store(has_unlisted_rows, Ordering::SeqCst);
        if unreadable > 0 {
            copy.findings().found_rows += unreadable;
            copy.note_damaged_database("it has unreadable rows");
        }
        copy.check_opened(stamps).map_err(|error| io::Error::other(with_causes(&error)))?;
        if let Some(file) = bad_manifest {
            copy.note_file(&dir.join(file.name), "the manifest is damaged or missing");
            // Maintenance retries after a failure.
            copy.findings().repaired_files += u64::from(copy.rebase().is_ok());
        } else if !is_full {
            // This saves the end of the fill a wait for maintenance. After a failure, it is done then.
            copy.rebase().ok();
        }
        Ok(copy)
    }
}

/// Opens a database and lists its rows.
pub(super) fn open_database<S: ShardStore>(
    path: &Path,
    options: &S::Options,
) -> Result<(S, Stamps), OpenError> {
    let open = || -> Result<_, StoreFault> {
        let store = S::open(path, options)?;
        let stamps = store.stamps()?.into_iter().map(|stamp| (stamp.key.clone(), stamp)).collect();
        Ok((store, stamps))
    };
    guard_file(open).map_err(|error| OpenError::Database(path.to_owned(), error))
}

/// Returns the rows that `manifest` lists, or `None` if it is damaged. Their keys share the memory of those
/// in `stamps`.
pub(super) fn load(dir: &Path, manifest: &Manifest, stamps: &Stamps) -> io::Result<Option<Content>> {
    let stored = manifest.file.as_ref().map_or(Ok(Some(Vec::new())), |file| manifest::read(dir, file))?;
    let Some(mut bytes) = stored else { return Ok(None) };
    let latest = manifest.latest.as_deref().unwrap_or_default().to_vec();
    bytes.extend_from_slice(&latest);
    let Some((rows, changes)) = Listing::decode(&bytes) else { return Ok(None) };
    let mut content = Content::default();
    for (key, listed) in rows {
        content.put_listed(stamps.get(key).map_or_else(|| key.into(), |stamp| stamp.key.clone()), listed);
    }
    content.listing = Listing { file: manifest.file.clone(), latest, changes };
    Ok(Some(content))
}

/// Adds the database's rows that `content` lacks. Reads them to compute their checksums.
pub(super) fn add_unlisted<S: ShardStore>(
    content: &mut Content,
    store: &S,
    stamps: &Stamps,
) -> Result<(), StoreFault> {
    let mut is_unstable = false;
    for Stamp { key, position, bytes } in stamps.values() {
        if content.entry(key).is_some() {
            continue;
        }
        let value = match store.try_get(key) {
            Err(error) if system_fault(&error).is_some() => return Err(error),
            read => read.or_else(|_| store.try_get(key)).ok().flatten(),
        };
        is_unstable |=
            !S::VERIFIES_ROWS && value.is_some() && store.try_get(key).is_ok_and(|again| again != value);
        let checksum = value.map(|value| checksum(key, *position, &value));
        let (bytes, stage) = (key.len() as u64 + bytes, checksum.is_none().then_some(Stage::Found));
        // The stamp may be unreadable too. Without one, the row's placeholder would be a delete.
        let position = if stage.is_some() { UNKNOWN_STAMP.max(*position) } else { *position };
        content.put_listed(key.clone(), Listed { position, bytes, checksum, stage });
    }
    if is_unstable {
        content.stop_checking();
    }
    Ok(())
}
