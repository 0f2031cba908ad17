//! Holds the state of a copy while its files are open. The state consists of a write-ahead journal, an index in memory, and a
//! database. Journaled changes are flushed to the database.

mod compaction;
mod direct;
mod flush;
mod half;
mod probe;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::Position;

use crate::copies::{CopySize, Failing, Idle};
use crate::files::sync_parent;
use crate::replica::store::{StoreError, StoreState};
use crate::replica::wire::{Chunk, Write};
use crate::replica::{Key, Value};

use super::journal::{self, AppendError, Journal, JournalError};
use crate::node::content::{Base, Content, Held, Record};
use crate::node::limits::check_spare_descriptors;
use crate::node::row::{Row, StoreFault};
use crate::node::store::{ShardStore, View};
use compaction::Retired;

/// The prefix of database names.
const DATABASE: &str = "database-";

/// The maximum bytes read for one message to another node, exceeded by at most one value.
const MAX_READ_BYTES: usize = 32 << 20;
/// The number of changed keys at which a flush is due, even if the copy isn't idle.
const FLUSH_AT: usize = 256;
/// The journal growth at which a new journal is due, in bytes.
const JOURNAL_BYTES: u64 = 8 << 20;
/// The journal growth at which writes wait for a new journal, in bytes. It bounds the replay when the copy is opened.
const MAX_JOURNAL_BYTES: u64 = 4 * JOURNAL_BYTES;
/// The maximum unflushed bytes when a new journal starts, exceeded by one flush.
const MAX_UNFLUSHED_BYTES: u64 = JOURNAL_BYTES;
/// How long to wait for the readers of a database that is to be closed, in steps of [`READERS_WAIT`].
const READERS_STEPS: u32 = 400;
const READERS_WAIT: Duration = Duration::from_millis(5);

/// An open copy.
pub(super) struct Copy<S> {
    dir: PathBuf,
    /// Locked before `content` if both are needed.
    database: RwLock<Opened<S>>,
    /// The database from before the last compaction, while it still has readers.
    retired: Mutex<Option<Retired<S>>>,
    /// Rows that were deleted from the database since it was opened.
    rows_deleted: AtomicU64,
    /// No compaction starts before this time on the boot clock.
    backoff_until_ms: AtomicU64,
    /// How many calls wait for exclusive use of the database.
    awaited_by: AtomicUsize,
    journal: Mutex<Journal>,
    content: RwLock<Content>,
    /// Write-locked while the database changes. Read-locked to read several rows consistently.
    database_changes: RwLock<()>,
    /// It is unknown how much of the journal's last frame is on disk. Nothing is appended until the journal is replaced.
    needs_new_journal: AtomicBool,
    /// The database hit a system error. Databases don't recover from that by themselves, so it has to be reopened.
    needs_reopen: AtomicBool,
    /// The copy is lost, because the database rejects writes or was found damaged.
    is_lost: AtomicBool,
    /// A cut has replaced this copy, so the journal in its directory is no longer its own.
    is_replaced: AtomicBool,
}

/// A database in use.
struct Opened<S> {
    /// The name of its file or directory.
    name: String,
    /// `None` after a failure, until it is reopened.
    store: Option<Arc<S>>,
}

impl<S> Opened<S> {
    fn store(&self) -> Result<Arc<S>, StoreError> {
        let open = self.store.clone();
        open.ok_or_else(|| io::Error::other("the database failed and has not been reopened yet").into())
    }
}

pub(super) fn unpoison<T>(result: Result<T, PoisonError<T>>) -> T {
    // A panic while a copy is changed ends the process, except in tests.
    result.unwrap_or_else(PoisonError::into_inner)
}

impl<S: ShardStore> Copy<S> {
    /// Creates an empty, full copy in `dir`, which does not exist yet.
    pub(super) fn make(dir: &Path, options: &S::Options, cuts: Cuts) -> Result<Self, StoreError> {
        std::fs::create_dir_all(dir)?;
        sync_parent(dir)?;
        let database = random_name()?;
        let store = S::open(&dir.join(&database), options).map_err(unopened)?;
        check_spare_descriptors()?;
        let empty = Base { database: database.clone(), full: true, cuts, ..Base::default() };
        let content = Content::new(empty.clone(), []).created();
        let journal = Journal::replace(&dir.join("journal"), &[[Record::Base(empty)]])?;
        Ok(Self::new(dir, (database, store), journal, content))
    }

    fn new(dir: &Path, (name, store): (String, S), journal: Journal, content: Content) -> Self {
        Self {
            dir: dir.to_owned(),
            database: RwLock::new(Opened { name, store: Some(Arc::new(store)) }),
            retired: Mutex::default(),
            rows_deleted: AtomicU64::new(0),
            backoff_until_ms: AtomicU64::new(0),
            awaited_by: AtomicUsize::new(0),
            journal: Mutex::new(journal),
            content: RwLock::new(content),
            database_changes: RwLock::default(),
            needs_new_journal: AtomicBool::new(false),
            needs_reopen: AtomicBool::new(false),
            is_lost: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::SeqCst)
    }

    /// Whether the journal must be replaced before the next append.
    pub(super) fn needs_new_journal(&self) -> bool {
        self.needs_new_journal.load(Ordering::SeqCst)
    }

    /// Whether the database has to be reopened.
    pub(super) fn needs_reopen(&self) -> bool {
        self.needs_reopen.load(Ordering::SeqCst)
    }

    /// Returns the database, if it is open.
    pub(super) fn database(&self) -> Result<Arc<S>, StoreError> {
        unpoison(self.database.read()).store()
    }

    /// Records and classifies a database error. Only system errors are temporary.
    pub(super) fn database_failed(&self, error: StoreFault) -> StoreError {
        if Failing::told_by(&error.to_string()).is_none() {
            return damaged(error);
        }
        self.needs_reopen.store(true, Ordering::SeqCst);
        io::Error::other(error).into()
    }

    /// Reopens the database. Any rows that it then lacks are in memory and in the journal.
    pub(super) fn reopen_database(&self, options: &S::Options) -> Result<(), StoreError> {
        let _changing = unpoison(self.database_changes.write());
        let closing = unpoison(self.database.write()).store.take();
        if let Some(store) = closing {
            // No new reader can obtain the database. Wait for the existing ones.
            for _ in 0..READERS_STEPS {
                if Arc::strong_count(&store) == 1 {
                    break;
                }
                std::thread::sleep(READERS_WAIT);
            }
            if Arc::strong_count(&store) > 1 {
                unpoison(self.database.write()).store = Some(store);
                return Err(io::Error::other(
                    "the database failed and cannot be reopened until the reads in flight finish",
                )
                .into());
            }
        }
        let path = self.dir.join(&unpoison(self.database.read()).name);
        let opened = S::open(&path, options).map_err(io::Error::other)?;
        unpoison(self.database.write()).store = Some(Arc::new(opened));
        self.needs_reopen.store(false, Ordering::SeqCst);
        self.probe_database()
    }

    pub(super) fn state(&self) -> StoreState {
        unpoison(self.content.read()).state.clone()
    }

    pub(super) fn cuts(&self) -> Cuts {
        unpoison(self.content.read()).cuts.clone()
    }

    pub(super) fn size(&self) -> CopySize {
        let content = unpoison(self.content.read());
        CopySize { vectors: content.vectors(), bytes: content.bytes() }
    }

    pub(super) fn get(&self, key: &str) -> Result<Option<Value>, StoreError> {
        Ok(self.read_keys(&[key.into()])?.pop().and_then(|write| write.value))
    }

    /// Returns the stamp of each key's last write, if the key exists.
    pub(super) fn stamps(&self, keys: &[Key]) -> Vec<Option<Position>> {
        let content = unpoison(self.content.read());
        keys.iter().map(|key| Some(content.entry(key)?.1.position)).collect()
    }

    /// Returns the last writes of `keys`, or fewer if they would exceed the size of a message.
    pub(super) fn read_keys(&self, keys: &[Key]) -> Result<Vec<Write>, StoreError> {
        let store = self.database()?;
        let content = unpoison(self.content.read());
        let (mut found, mut bytes) = (Vec::new(), 0);
        for key in keys {
            if bytes > MAX_READ_BYTES {
                break;
            }
            let write = self.write_of(&content, &store, key)?;
            bytes += write.size_bytes();
            found.push(write);
        }
        Ok(found)
    }

    pub(super) fn read_chunk(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> Result<Chunk, StoreError> {
        // Writes continue, but flushes are blocked, so the selected rows stay in the database until they are read.
        let _unchanged = unpoison(self.database_changes.read());
        let store = self.database()?;
        let (mut chunk, entries) = {
            let content = unpoison(self.content.read());
            let (at, total_bytes) = (content.state.tail.last(), Some(content.bytes()));
            let (entries, upto) = content.range(after, until, max_bytes);
            (Chunk { after: after.cloned(), upto, at, writes: Vec::new(), total_bytes }, entries)
        };
        let stored = entries.iter().filter(|(_, entry)| entry.held == Held::InDatabase);
        let values = store.get_adjacent(&stored.map(|(key, _)| &**key).collect::<Vec<_>>());
        let mut values = values.map_err(|error| self.database_failed(error))?.into_iter();
        for (key, entry) in entries {
            let row = entry
                .row(&key, |_| Ok(values.next().flatten()))
                .map_err(|error| self.database_failed(error))?;
            chunk.writes.push(Write { position: entry.position, key, value: row.map(|row| row.value) });
        }
        Ok(chunk)
    }

    /// Runs `look` on a view for a search that starts now.
    pub(super) fn view<T>(&self, look: impl FnOnce(&View<'_, S>) -> T) -> Result<T, StoreError> {
        let open = unpoison(self.database.read());
        let store = open.store()?;
        let view = View::new(&*store, &self.content);
        drop(open);
        Ok(look(&view))
    }

    pub(super) fn open(dir: &Path, options: &S::Options) -> Result<Option<Self>, OpenError> {
        let path = dir.join("journal");
        // If the file can't be accessed, that is an error, and doesn't mean that there is no copy.
        if !path.try_exists()? {
            // A crash interrupted the copy's creation. Nothing in it was acknowledged.
            remove_dir(dir)?;
            return Ok(None);
        }
        sync_parent(dir)?;
        let (journal, frames) = Journal::open::<Vec<Record>>(&path)?;
        let mut records = frames.into_iter().flatten();
        let Some(Record::Base(base)) = records.next() else { return Err(OpenError::NoBase(path)) };
        let database = dir.join(&base.database);
        if !database.try_exists()? {
            return Err(OpenError::NoDatabase(database));
        }
        compaction::remove_others(dir, &base.database)?;
        let store = S::open(&database, options).map_err(OpenError::Database)?;
        let name = base.database.clone();
        let (records, stamps) = (Vec::from_iter(records), store.stamps().map_err(OpenError::Database)?);
        let (found, expected) = (stamps.len() as u64, base.min_rows(&records));
        if found < expected {
            return Err(OpenError::RowsMissing { database, found, expected });
        }
        let mut content = Content::new(base, stamps);
        for record in records {
            content.apply(record);
        }
        Ok(Some(Self::new(dir, (name, store), journal, content)))
    }

    pub(super) fn log(&self, mut records: Vec<Record>) -> Result<(), StoreError> {
        if self.needs_new_journal() {
            // The file may have been unlinked since the caller checked. Anything appended to it would then be lost.
            return Err(io::Error::other(
                "an earlier write to the journal failed, so the node must replace the journal before appending",
            )
            .into());
        }
        self.check_gapless(&records)?;
        let bound = unpoison(self.content.read()).row_bound_after(&records);
        records.extend(bound);
        let frame = journal::frame(&records)?;
        unpoison(self.journal.lock()).append(&frame).map_err(|failure| match failure {
            AppendError::Nothing(error) => error,
            AppendError::InDoubt(error) => {
                self.needs_new_journal.store(true, Ordering::SeqCst);
                error
            }
        })?;
        let mut content = unpoison(self.content.write());
        for record in records {
            content.apply(record);
        }
        Ok(())
    }

    fn check_gapless(&self, records: &[Record]) -> Result<(), StoreError> {
        let mut last = unpoison(self.content.read()).state.tail.last().n;
        for record in records {
            let Record::Append(writes) = record else { continue };
            for write in writes {
                if write.position.n != last + 1 {
                    return Err(StoreError::Damaged(format!(
                        "gap in the log: write {} does not follow write {last}",
                        write.position.n
                    )));
                }
                last += 1;
            }
        }
        Ok(())
    }

    fn write_of(&self, content: &Content, store: &S, key: &str) -> Result<Write, StoreError> {
        let Some((key, entry)) = content.entry(key) else {
            return Ok(Write { position: Position::default(), key: key.into(), value: None });
        };
        let row = entry.row(key, |key| store.get(key)).map_err(|error| self.database_failed(error))?;
        Ok(Write { position: entry.position, key: key.clone(), value: row.map(|row| row.value) })
    }

    /// Flushes changes to the database, if enough are pending or the copy is idle. Calls must not overlap. Returns whether there
    /// is more to do.
    pub(super) fn tend(&self, idle: Idle) -> Result<bool, StoreError> {
        let due = unpoison(self.content.read()).unflushed() >= FLUSH_AT;
        if due || idle == Idle::Yes {
            self.flush()?;
        }
        Ok(self.is_behind())
    }

    /// Whether there are unflushed changes.
    pub(super) fn is_behind(&self) -> bool {
        unpoison(self.content.read()).unflushed() > 0
    }

    /// Whether a new journal is due.
    pub(super) fn is_journal_long(&self) -> bool {
        unpoison(self.journal.lock()).grown() >= JOURNAL_BYTES
    }

    /// Whether writes have to wait for a new journal.
    pub(super) fn is_journal_full(&self) -> bool {
        unpoison(self.journal.lock()).grown() >= MAX_JOURNAL_BYTES
    }

    /// Flushes until few rows are pending. Deletes may stay pending, since each may need an fsync. Writers that outpace the flush
    /// have to wait when the journal is full.
    pub(super) fn flush_most(&self) -> Result<(), StoreError> {
        while self.flush()? && self.has_flush_backlog() {}
        Ok(())
    }

    /// Whether enough rows are pending for a flush to be due.
    pub(super) fn has_flush_backlog(&self) -> bool {
        let content = unpoison(self.content.read());
        content.unflushed_rows() >= FLUSH_AT || content.unflushed_bytes() >= MAX_UNFLUSHED_BYTES
    }

    /// Starts a new journal with the unflushed changes. No flush or action may be in progress.
    pub(super) fn rebase(&self) -> Result<(), StoreError> {
        if self.is_replaced.load(Ordering::SeqCst) {
            return Ok(());
        }
        let records = {
            let open = unpoison(self.database.read());
            let content = unpoison(self.content.read());
            content.records(content.base(&open.name))
        };
        let mut journal = unpoison(self.journal.lock());
        // A failure up to here leaves the old journal in place, which has the same content.
        let prepared = Journal::prepare(&self.dir.join("journal"), &records)?;
        // A failure from here on may leave the open journal unlinked, so that later appends would be lost.
        let invalidate = |_: &io::Error| self.needs_new_journal.store(true, Ordering::SeqCst);
        *journal = prepared.install().inspect_err(invalidate)?;
        self.needs_new_journal.store(false, Ordering::SeqCst);
        Ok(())
    }
}

/// Why a copy can't be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("cannot open the database: {0}")]
    Database(#[source] StoreFault),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the journal {0} does not start with a base record, the record that names the copy's database")]
    NoBase(PathBuf),
    #[error("the database {0} is missing")]
    NoDatabase(PathBuf),
    #[error("the database {database} has lost rows: it has {found}, and should have at least {expected}")]
    RowsMissing { database: PathBuf, found: u64, expected: u64 },
}

impl OpenError {
    /// Returns the temporary fault behind the error, or `None` if the copy is damaged.
    pub(super) fn temporary_fault(&self) -> Option<Failing> {
        match self {
            Self::Journal(JournalError::Io(error)) | Self::Io(error) => Failing::told_by(&error.to_string()),
            Self::Database(error) => Failing::told_by(&error.to_string()),
            Self::Journal(JournalError::Damaged { .. })
            | Self::NoBase(_)
            | Self::NoDatabase(_)
            | Self::RowsMissing { .. } => None,
        }
    }
}

fn damaged(error: impl std::fmt::Display) -> StoreError {
    StoreError::Damaged(error.to_string())
}

/// Classifies the error of a database that could not be created.
fn unopened(error: StoreFault) -> StoreError {
    let passes = Failing::told_by(&error.to_string()).is_some();
    if passes { io::Error::other(error).into() } else { damaged(error) }
}

/// Returns a name for a new database. Names are never reused.
fn random_name() -> io::Result<String> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(format!("{DATABASE}{:016x}", u64::from_le_bytes(bytes)))
}

pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
