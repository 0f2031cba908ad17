//! Opens a copy, and checks its files against each other.
//!
//! The manifest and the journal say which rows the copy has. A row that the database lacks is damaged, and is
//! repaired later. Without a manifest, the rows come from the database, if the journal vouches for them.
//! Otherwise the copy is salvaged, unless read errors may be the cause. A salvage can't be undone, but those may pass.

use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_protocol::wire::CopyFault;

use super::manifest::Label;
use super::*;
use crate::storage::journaled::journal::JournalError;
use crate::store::content::{Listed, ManifestFile, Stage, checksum};
use crate::store::row::Stamp;
use crate::store::stamps::Stamps;

/// Below the stamp of any write.
const UNKNOWN_STAMP: Position = Position { epoch: Epoch(0), n: 1 };

/// What to do with a copy that can't be opened, since the disk fails to read a part of its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage::journaled) enum BadSectors {
    /// Leave the files as they are, and fail with [`OpenError::Unreadable`].
    Retry,
    /// Salvage what is readable.
    Skip,
}

/// Why a copy can't be opened.
#[derive(Debug, thiserror::Error)]
pub(in crate::storage::journaled) enum OpenError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("cannot open the database {0}: {1}")]
    Database(PathBuf, #[source] StoreFault),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a part of {0} can't be read: input/output error")]
    Unreadable(PathBuf),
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
            Self::Unreadable(_) => Some(Failing::new(CopyFault::Store, self.to_string())),
            Self::Journal(JournalError::Damaged { .. } | JournalError::Unreadable(_))
            | Self::File(..)
            | Self::RowsMissing { .. } => None,
        }
    }
}

impl<S: ShardStore> Copy<S> {
    /// Opens the copy in `dir`, if there is one.
    pub(in crate::storage::journaled) fn open(
        dir: &Path,
        options: &S::Options,
        bad_sectors: BadSectors,
    ) -> Result<Option<Self>, OpenError> {
        let mut unreadable = None;
        // If the file can't be accessed, that is an error, and doesn't mean that there is no copy.
        let opened = if disk::exists(&dir.join("journal"))? {
            Self::replay(dir, options, &mut unreadable)
        } else if Label::read(dir)?.is_some() {
            Err(OpenError::File(dir.join("journal"), "is missing"))
        } else {
            // A crash interrupted the copy's creation. Nothing in it was acknowledged.
            disk::remove(dir)?;
            return Ok(None);
        };
        let copy = match opened {
            Err(error) if error.temporary_fault().is_none() => match (unreadable, bad_sectors) {
                (Some(path), BadSectors::Retry) => return Err(OpenError::Unreadable(path)),
                _ => Self::salvage(dir, options, error, bad_sectors)?,
            },
            opened => opened?,
        };
        compaction::remove_others(dir, &unpoison(copy.database.read()).name)?;
        copy.remove_other_manifests()?;
        copy.write_label();
        Ok(Some(copy))
    }

    /// Sets `unreadable` to a file with read errors, if there is one.
    fn replay(dir: &Path, options: &S::Options, unreadable: &mut Option<PathBuf>) -> Result<Self, OpenError> {
        disk::sync_parent(dir)?;
        let path = dir.join("journal");
        let (journal, frames) = Journal::open::<Vec<Record>>(&path).inspect_err(|error| {
            *unreadable = matches!(error, JournalError::Unreadable(_)).then(|| path.clone());
        })?;
        let mut records = frames.into_iter().flatten();
        let Some(Record::Base(base)) = records.next() else {
            return Err(OpenError::File(path, "does not start with a base record"));
        };
        let (records, name) = (Vec::from_iter(records), base.database.clone());
        let database = dir.join(&name);
        if !disk::exists(&database)? {
            return Err(OpenError::File(database, "is missing"));
        }
        let (store, stamps) = open_database::<S>(&database, options).inspect_err(|error| {
            let is_unreadable = matches!(error, OpenError::Database(_, fault) if fault.downcast_ref().is_some_and(Damage::is_unreadable));
            *unreadable = is_unreadable.then(|| database.clone());
        })?;
        *unreadable = store.damage_at_open().filter(Damage::is_unreadable).map(|_| database.clone());
        let listed = load(dir, &base, &stamps, unreadable)?;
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

        let (found, has_damage) = (stamps.iter().len() as u64, store.damage_at_open().is_some());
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
        let damaged_rows = if has_manifest { 0 } else { content.awaited_rows() };
        let copy = Self::new(dir, (name, store), journal, content);
        copy.has_unlisted_rows.store(has_unlisted_rows, Ordering::SeqCst);
        if damaged_rows > 0 {
            copy.findings().found_rows += damaged_rows;
            copy.note_damaged_database("it has unreadable rows");
        }
        copy.finish_open(stamps, bad_manifest)
    }

    /// Verifies the rows of a replayed copy, and writes its manifest again if that is due.
    fn finish_open(self, stamps: Stamps, bad_manifest: Option<ManifestFile>) -> Result<Self, OpenError> {
        self.check_opened(stamps).map_err(|error| io::Error::other(with_causes(&error)))?;
        if let Some(file) = bad_manifest {
            self.note_damaged_log(&self.dir.join(file.name), "the manifest is damaged or missing");
            // Maintenance retries after a failure.
            self.rebase().ok();
        } else if !self.state().full {
            // This saves the end of the fill a wait for maintenance. After a failure, it is done then.
            self.rebase().ok();
        }
        Ok(self)
    }
}

/// Opens a database and lists its rows.
pub(super) fn open_database<S: ShardStore>(
    path: &Path,
    options: &S::Options,
) -> Result<(S, Stamps), OpenError> {
    let open = || -> Result<_, StoreFault> {
        let store = S::open(path, options)?;
        let stamps = Stamps::new(store.stamps()?);
        Ok((store, stamps))
    };
    guard_file(open).map_err(|error| OpenError::Database(path.to_owned(), error))
}

/// Returns the rows that the manifest of `base` lists, or `None` if there is no usable one. Their keys share the memory of those
/// in `stamps`. Sets `unreadable` if the disk fails to read the manifest.
pub(super) fn load(
    dir: &Path,
    base: &Base,
    stamps: &Stamps,
    unreadable: &mut Option<PathBuf>,
) -> io::Result<Option<Content>> {
    let Some(manifest) = &base.manifest else { return Ok(None) };
    let stored = match manifest.file.as_ref().map(|file| (file, manifest::read(dir, file))) {
        None => Some(Vec::new()),
        Some((file, Err(error))) if disk::is_eio(&error) => {
            *unreadable = Some(dir.join(&file.name));
            None
        }
        Some((_, read)) => read?,
    };
    Ok(stored.and_then(|stored| Content::listed(manifest, &stored, stamps)))
}

/// Adds the database's rows that `content` lacks. Reads them to compute their checksums.
pub(super) fn add_unlisted<S: ShardStore>(
    content: &mut Content,
    store: &S,
    stamps: &Stamps,
) -> Result<(), StoreFault> {
    let mut is_unstable = false;
    for Stamp { key, position, bytes } in stamps.iter() {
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
