//! Holds the state of a copy while its files are open. The state consists of a write-ahead journal, an index in memory, and a
//! database. Journaled changes are flushed to the database.
//!
//! # Lock order
//!
//! A thread takes locks only in this order. In a split, it takes a lock of the copy before the same lock of the split-off shard.
//!
//! | Lock | Protects | Held during I/O |
//! |---|---|---|
//! | `Kept::maintenance` | changes of the database; creation and deletion | yes |
//! | `Kept::actions` | changes of the content | yes |
//! | `Kept::is_discarded`, `retired`, `old_manifests` | files that are about to be removed | yes |
//! | `database_changes` | the rows in the database | yes |
//! | `journal` | the journal's file | yes |
//! | `Kept::faults`, `Repairs::totals` | what heartbeats report | never |
//! | `Kept::slot` | which copy is open | never |
//! | `database` | which database is open | never |
//! | `content` | the index in memory | never |
//! | `Kept::forks`, `condition`, `findings`, the other locks of `Repairs` | themselves | never |
//!
//! Heartbeats take only the locks that are never held during I/O. So a node with a hung disk can still report that.
//! The locks that allow one compaction or rewrite at a time are only tried, so they have no place in the order.

mod checks;
mod compaction;
mod condition;
mod direct;
mod flush;
mod half;
mod manifest;
mod open;
mod probe;
mod salvage;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::hashing::{Cuts, Partition};
use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_protocol::wire::CopyIntegrity;

use crate::copies::{CopySize, Failing, Idle};
use crate::disk;
use crate::replica::store::{StoreError, StoreState};
use crate::replica::wire::{Chunk, Write};
use crate::replica::{Key, Value};

use super::journal::{self, AppendError, Journal};
use super::names::DATABASE;
use crate::storage::open_files::check_spare_descriptors;
use crate::store::content::{Base, Content, Held, Record};
use crate::store::damage::{Damage, Guarded, guard_file, is_damage, system_fault};
use crate::store::index;
use crate::store::row::{Row, StoreFault};
use crate::store::{ShardStore, View, read_row};
pub(super) use checks::{STEP_BYTES, findings_of_file};
use compaction::Retired;
use condition::{Condition, DatabaseState, Event, FileState, JournalState, Life};
pub(super) use open::{BadSectors, OpenError};

/// The maximum bytes read for one message to another node, exceeded by at most one value.
const MAX_READ_BYTES: usize = 32 << 20;
/// The number of changed keys at which a flush is due, even if the copy isn't idle.
const FLUSH_AT: usize = 256;
/// How often a busy copy flushes if its searches need an index. A replica's index gets only flushed rows, so the first search
/// after a handover waits for the others.
const INDEXED_FLUSH_MS: u64 = 1_000;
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
    database: RwLock<Opened<S>>,
    /// The database from before the last compaction, while it still has readers.
    retired: Mutex<Option<Retired<S>>>,
    /// Rows that were deleted from the database since it was opened.
    rows_deleted: AtomicU64,
    /// When maintenance last flushed, on the boot clock.
    flushed_at_ms: AtomicU64,
    /// No compaction starts before this time on the boot clock.
    backoff_until_ms: AtomicU64,
    /// How many calls wait for exclusive use of the database.
    awaited_by: AtomicUsize,
    journal: Mutex<Journal>,
    pub(super) content: RwLock<Content>,
    /// Write-locked while the database changes. Read-locked to read several rows consistently.
    database_changes: RwLock<()>,
    condition: Mutex<Condition>,
    /// False for a database that keeps nothing at its path.
    has_database_file: bool,
    has_unlisted_rows: AtomicBool,
    /// The findings count the journal or the manifest as damaged, and not yet as repaired.
    has_damaged_log: AtomicBool,
    /// Damaged databases may have been kept for the operator, by this process or an earlier one.
    may_keep_databases: AtomicBool,
    /// The names of the manifests to remove once no journal refers to them.
    old_manifests: Mutex<Vec<String>>,
    /// How often in a row the database was reopened, and still returned no row.
    futile_reopens: AtomicUsize,
    findings: Mutex<CopyIntegrity>,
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
        disk::create_dir(dir)?;
        disk::sync_parent(dir)?;
        let database = random_name()?;
        let store = S::open(&dir.join(&database), options).map_err(unopened)?;
        check_spare_descriptors()?;
        // The database must be durable before a journal refers to it.
        disk::sync_parent(&dir.join(&database))?;
        let content = Content::empty(cuts).created();
        let journal = Journal::replace(&dir.join("journal"), &[[Record::Base(content.base(&database))]])?;
        let copy = Self::new(dir, (database, store), journal, content);
        copy.write_label();
        Ok(copy)
    }

    fn new(dir: &Path, (name, store): (String, S), journal: Journal, content: Content) -> Self {
        Self {
            dir: dir.to_owned(),
            has_database_file: disk::exists(&dir.join(&name)).unwrap_or(true),
            database: RwLock::new(Opened { name, store: Some(Arc::new(store)) }),
            retired: Mutex::default(),
            rows_deleted: AtomicU64::new(0),
            flushed_at_ms: AtomicU64::new(0),
            backoff_until_ms: AtomicU64::new(0),
            awaited_by: AtomicUsize::new(0),
            journal: Mutex::new(journal),
            content: RwLock::new(content),
            database_changes: RwLock::default(),
            condition: Mutex::default(),
            has_unlisted_rows: AtomicBool::new(false),
            has_damaged_log: AtomicBool::new(false),
            may_keep_databases: AtomicBool::new(true),
            old_manifests: Mutex::default(),
            futile_reopens: AtomicUsize::new(0),
            findings: Mutex::default(),
        }
    }

    fn condition(&self) -> Condition {
        *unpoison(self.condition.lock())
    }

    /// Applies an event, and returns the condition before it.
    fn note(&self, event: Event) -> Condition {
        let mut condition = unpoison(self.condition.lock());
        let after = condition.after(event);
        std::mem::replace(&mut condition, after)
    }

    fn is_replaced(&self) -> bool {
        self.condition().life == Life::Replaced
    }

    /// Whether the readable rows have to move to a new database.
    fn needs_rewrite(&self) -> bool {
        self.condition().files != FileState::Intact
    }

    /// Keeps a call that still holds this copy from writing a journal into the directory of its successor.
    pub(super) fn mark_deleted(&self) {
        self.note(Event::Replaced);
    }

    pub(super) fn is_lost(&self) -> bool {
        self.condition().life == Life::Lost
    }

    /// Whether the journal must be replaced before the next append.
    pub(super) fn needs_new_journal(&self) -> bool {
        self.condition().journal == JournalState::InDoubt
    }

    /// Whether the database has to be reopened.
    pub(super) fn needs_reopen(&self) -> bool {
        self.condition().database == DatabaseState::Failed
    }

    /// Returns the database, if it is open.
    pub(super) fn database(&self) -> Result<Arc<S>, StoreError> {
        unpoison(self.database.read()).store()
    }

    /// Records and classifies a database error. Only system errors are temporary. The caller must not have
    /// locked the content.
    pub(super) fn database_failed(&self, error: StoreFault) -> StoreError {
        if let Some(damage) = error.downcast_ref() {
            self.note_damage(damage);
        }
        if system_fault(&error).is_none() {
            return damaged(error);
        }
        self.note(Event::DatabaseFailed);
        io::Error::other(error).into()
    }

    /// Reopens the database. Rows that it then lacks are in memory and in the journal, or count as damaged.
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
        let (opened, stamps) = match open::open_database::<S>(&self.database_path(), options) {
            Ok(opened) => opened,
            Err(error) if error.temporary_fault().is_some() => return Err(io::Error::other(error).into()),
            Err(error) => return Err(self.note_futile_reopen(io::Error::other(error).into())),
        };
        opened.damage_at_open().iter().for_each(|damage| self.note_damage(damage));
        self.reconcile(stamps);
        unpoison(self.database.write()).store = Some(Arc::new(opened));
        self.note(Event::DatabaseReopened);
        self.probe_database().map_err(|error| self.note_futile_reopen(error))?;
        self.futile_reopens.store(0, Ordering::SeqCst);
        Ok(())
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
        Ok(self.read(&key.into())?.value)
    }

    /// Returns the last write of `key`. Fails if the row is damaged.
    pub(super) fn read(&self, key: &Key) -> Result<Write, StoreError> {
        let write = self.read_keys(std::slice::from_ref(key))?.pop();
        write.ok_or_else(|| damaged(format!("the row of {key:?} can't be read")))
    }

    /// Returns the stamp of each key's last write, if the key exists.
    pub(super) fn stamps(&self, keys: &[Key]) -> Vec<Option<Position>> {
        let content = unpoison(self.content.read());
        keys.iter().map(|key| Some(content.entry(key)?.1.position)).collect()
    }

    /// Returns the last writes of `keys`. Stops at the size of a message, and before a damaged row, which
    /// must not pass for a deleted one. A primary then fills the other copy instead of aligning it.
    pub(super) fn read_keys(&self, keys: &[Key]) -> Result<Vec<Write>, StoreError> {
        let rows = self.read_rows(keys, MAX_READ_BYTES)?;
        let is_tombstone = |key: &Key| {
            unpoison(self.content.read()).entry(key).is_some_and(|(_, entry)| entry.held == Held::Tombstone)
        };
        Ok(rows.into_iter().take_while(|row| !row.is_placeholder() || is_tombstone(&row.key)).collect())
    }

    /// Returns the last writes of `keys`, with placeholders for damaged rows. Stops once they exceed
    /// `max_bytes`.
    pub(super) fn read_rows(&self, keys: &[Key], max_bytes: usize) -> Result<Vec<Write>, StoreError> {
        let store = self.database()?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        for key in keys {
            if bytes > max_bytes {
                break;
            }
            let write = self.write_of(&store, key)?;
            bytes += write.size_bytes();
            found.push(write);
        }
        Ok(found)
    }

    /// Reads a range, with placeholders for damaged rows.
    pub(super) fn read_chunk(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> Result<Chunk, StoreError> {
        // Writes continue, but flushes are blocked, so the selected rows stay in the database until they are read.
        let _unchanged = unpoison(self.database_changes.read());
        let store = self.database()?;
        let (mut chunk, entries, fresh) = {
            let content = unpoison(self.content.read());
            let (at, total_bytes) = (content.state.tail.last(), Some(content.bytes()));
            let (entries, upto) = content.range(after, until, max_bytes);
            let fresh: Vec<_> = entries.iter().map(|(key, _)| content.fresh_value(key)).collect();
            (Chunk { after: after.cloned(), upto, at, writes: Vec::new(), total_bytes }, entries, fresh)
        };
        let stored = entries.iter().filter(|(_, entry)| entry.held == Held::InDatabase);
        let values = store.try_get_adjacent(&stored.map(|(key, _)| &**key).collect::<Vec<_>>());
        // After a failure, the rows are read one by one, to find out which are damaged.
        let mut values = values.unwrap_or_default().into_iter();
        for ((key, entry), fresh) in entries.into_iter().zip(fresh) {
            let row = entry.row(&key, fresh, |key| values.next().map_or_else(|| store.try_get(key), Ok));
            chunk.writes.push(self.checked(key, &entry, row)?);
        }
        Ok(chunk)
    }

    /// Runs `look` on a view for a search that starts now.
    pub(super) fn view<T>(
        &self,
        partition: Option<&Partition>,
        look: impl FnOnce(&View<'_, S>) -> T,
    ) -> Result<T, StoreError> {
        let open = unpoison(self.database.read());
        let store = open.store()?;
        let view = View::new(&*store, &self.content, partition);
        drop(open);
        Ok(look(&view))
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
        let sum = unpoison(self.content.read()).sum_after(&records);
        records.extend(sum);
        let frame = journal::frame(&records)?;
        unpoison(self.journal.lock()).append(&frame).map_err(|failure| match failure {
            AppendError::Nothing(error) => error,
            AppendError::InDoubt(error) => {
                self.note(Event::JournalFailed);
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
        for record in records.iter().filter(|record| matches!(record, Record::Append(_))) {
            for write in record.writes() {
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

    fn write_of(&self, store: &S, key: &Key) -> Result<Write, StoreError> {
        match read_row(&self.content, store, key) {
            Some((entry, row)) => self.checked(key.clone(), &entry, row),
            None => Ok(Write { position: Position::default(), key: key.clone(), value: None }),
        }
    }

    /// Flushes changes to the database, if enough are pending or the copy is idle. Calls must not overlap. Returns whether there
    /// is more to do.
    pub(super) fn tend(&self, idle: Idle) -> Result<bool, StoreError> {
        let due = unpoison(self.content.read()).unflushed() >= FLUSH_AT;
        let now_ms = SystemClock.boot_ms();
        let is_stale = now_ms >= self.flushed_at_ms.load(Ordering::SeqCst).saturating_add(INDEXED_FLUSH_MS);
        if due || idle == Idle::Yes || (is_stale && self.needs_index()) {
            self.flushed_at_ms.store(now_ms, Ordering::SeqCst);
            self.flush()?;
        }
        Ok(self.is_behind())
    }

    /// Whether the database's searches wait for an index.
    pub(super) fn needs_index(&self) -> bool {
        self.database().is_ok_and(|database| index::awaited_rows(&*database).is_some())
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
        if self.is_replaced() {
            return Ok(());
        }
        self.save_manifest()?;
        let records = {
            let open = unpoison(self.database.read());
            let content = unpoison(self.content.read());
            content.records(content.base(&open.name))
        };
        let mut journal = unpoison(self.journal.lock());
        // A failure up to here leaves the old journal in place, which has the same content.
        let prepared = Journal::prepare(&self.dir.join("journal"), &records)?;
        // A failure from here on may leave the open journal unlinked, so that later appends would be lost.
        let invalidate = |_: &io::Error| _ = self.note(Event::JournalFailed);
        *journal = prepared.install().inspect_err(invalidate)?;
        self.note(Event::JournalReplaced);
        drop(journal);
        self.on_new_journal();
        Ok(())
    }
}

fn damaged(error: impl std::fmt::Display) -> StoreError {
    StoreError::Damaged(error.to_string())
}

/// Classifies the error of a database that could not be created.
fn unopened(error: StoreFault) -> StoreError {
    let passes = system_fault(&error).is_some();
    if passes { io::Error::other(error).into() } else { damaged(error) }
}

/// Returns a name for a new database. Names are never reused.
fn random_name() -> io::Result<String> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(format!("{DATABASE}{:016x}", u64::from_le_bytes(bytes)))
}
