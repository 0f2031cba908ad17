//! Stores one copy on disk. This module puts a write-ahead journal in front of a database. The data node's author supplies the
//! database.
//!
//! The copy's replication state machine issues storage operations (*actions*). Every action that changes the copy becomes a
//! journal record. Queued actions are written together as one *frame*, and are durable once that frame is fsynced. The actions
//! are then applied to an index in memory, where readers see the changes. The changes are flushed to the database later, in
//! batches, concurrently with further actions. When the journal gets long, it is replaced by a new journal, which starts with the
//! unflushed values. As an exception, large ranges of a new copy's fill may go directly to the database (`copy/direct.rs`).
//!
//! A copy's directory contains the file `journal` and the database. The database has a random name, which is stored in the
//! journal's first record. When a copy is created, the journal is written last. When a copy is deleted, its directory is renamed
//! first. So after a crash, a copy exists completely or not at all.
//!
//! The rename that deletes a copy is synced. The node removes the copy's files later, when it is idle.
//!
//! Invariants:
//! - Everything that a reader of a full copy sees is durable.
//! - The database may hold an outdated value for a key. So a value from the database is used only if the index in memory marks
//!   that value as current.
//! - The journal and its manifest list each row's stamp and checksum. A row that doesn't match them is never
//!   served or copied.
//!
//! System errors (no space, no file descriptors, an I/O error) lose no data, since every journaled change also stays in memory
//! until it is in the database. After a failed fsync, the journal's state on disk is unknown, so a new journal is written before
//! the next action. A database that failed is reopened. The copy reports its fault ([`BlockingStore::failing`]) until the journal
//! and the database work again. A system error never makes the node report the copy as lost; only corruption does.

mod copy;
mod discard;
pub(crate) mod displaced;
mod evidence;
mod forks;
mod halves;
pub(crate) mod index_files;
mod integrity;
mod journal;
pub(crate) mod kept_rows;
mod maintenance;
mod names;
mod recovery;
mod space;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use ruvector_cluster_protocol::hashing::{Cuts, Partition};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::CopyFault;

use crate::copies::{BlockingStore, CopySize, Failing, Idle, group_of};
use crate::disk;
use crate::replica::partitioning::{Partitioning, is_routed_to};
use crate::replica::store::{ReplicaStore, StoreAction, StoreError, StoreResult, StoreState};
use crate::replica::wire::{Alignment, Chunk, LogEntry, Write};
use crate::replica::writers::WriterTable;
use crate::replica::{Key, Value};
use crate::storage::search_meter::SearchMeter;
use crate::store::ShardStore;
use crate::store::content::Record;
use crate::store::index;

use copy::{BadSectors, Copy, OpenError, unpoison};
pub(crate) use integrity::{SharedRepairs, Versions};
pub(crate) use journal::JOURNAL_SYNCS;
pub(crate) use kept_rows::{FileSearch, READ_ERRORS_PASS_MS};
use recovery::Faults;

/// The journaled store of one shard, which holds at most one copy.
pub struct Kept<S: ShardStore> {
    dir: PathBuf,
    options: S::Options,
    partitioning: Option<Partitioning>,
    slot: RwLock<Slot<S>>,
    /// Locked to change the copy.
    actions: Mutex<()>,
    /// Locked to change the database, and to create or delete the copy. Taken before `actions`.
    maintenance: Mutex<()>,
    /// The files of a deleted copy still exist, in a renamed directory.
    has_trash: AtomicBool,
    /// The database reclaims no space before this time on the boot clock.
    reclaim_after_ms: AtomicU64,
    faults: Mutex<Faults>,
    /// The latest measurement of the disk's free space. Heartbeats must not call a file system that may hang.
    known_free_bytes: AtomicU64,
    /// Likewise, whether damaged files are kept.
    has_kept_files: AtomicBool,
    repairs: integrity::Repairs,
    forks: Mutex<forks::Forks>,
    cuts_of_new_copy: Mutex<Cuts>,
    /// The collection's directory is being deleted, so no file may be created in it.
    is_discarded: Mutex<bool>,
    /// Rate-limits the log lines for failed reads and searches.
    pub(crate) unreadable: Recurring,
    pub(crate) searches: SearchMeter,
}

enum Slot<S> {
    Absent,
    Damaged(String),
    /// A temporary fault prevents opening the copy, so it is unknown whether one exists.
    Unopened(Failing, Cause),
    Open(Arc<Copy<S>>),
}

/// Why a copy is not open yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// A part of its files can't be read. The rest could be salvaged.
    BadSectors,
    Other,
}

impl<S: ShardStore> Slot<S> {
    fn new(opened: Result<Option<Copy<S>>, OpenError>) -> Self {
        match opened {
            Ok(Some(copy)) => Self::Open(Arc::new(copy)),
            Ok(None) => Self::Absent,
            Err(error) => match error.temporary_fault() {
                Some(failing) if matches!(error, OpenError::Unreadable(_)) => {
                    Self::Unopened(failing, Cause::BadSectors)
                }
                Some(failing) => Self::Unopened(failing, Cause::Other),
                None => Self::Damaged(error.to_string()),
            },
        }
    }
}

impl<S: ShardStore> Kept<S> {
    /// Opens the copy in `dir`, which need not exist. If it can't be read, [`ReplicaStore::state`] retries, and returns the error.
    pub fn open(dir: PathBuf, options: S::Options) -> Self {
        let kept = Self::unopened(dir, options);
        kept.retry_open(BadSectors::Retry);
        kept
    }

    /// Like [`Kept::open`], but leaves all I/O to the first call of [`ReplicaStore::state`].
    pub(crate) fn unopened(dir: PathBuf, options: S::Options) -> Self {
        let slot = Slot::Unopened(Failing::new(CopyFault::Store, "the copy is not open yet"), Cause::Other);
        Self {
            dir,
            options,
            partitioning: None,
            slot: RwLock::new(slot),
            actions: Mutex::default(),
            maintenance: Mutex::default(),
            has_trash: AtomicBool::new(false),
            reclaim_after_ms: AtomicU64::new(0),
            faults: Mutex::default(),
            known_free_bytes: AtomicU64::new(u64::MAX),
            has_kept_files: AtomicBool::new(false),
            repairs: integrity::Repairs::default(),
            forks: Mutex::default(),
            cuts_of_new_copy: Mutex::default(),
            is_discarded: Mutex::default(),
            unreadable: Recurring::default(),
            searches: SearchMeter::default(),
        }
    }

    /// Sets how the shard's collection is partitioned.
    pub(crate) fn partitioned(mut self, partitioning: Option<Partitioning>) -> Self {
        self.partitioning = partitioning;
        self
    }

    /// Returns the last position, or `None` if there is no copy.
    pub fn last(&self) -> Option<Position> {
        let copy = self.copy().ok()?;
        let last = unpoison(copy.content.read()).state.tail.last();
        Some(last)
    }

    /// Searches the copy.
    ///
    /// # Errors
    /// [`StoreError`] if there is no readable copy, or it can't be searched.
    pub fn try_search(&self, query: &S::Query) -> Result<S::Found, StoreError> {
        self.search_in(&*self.copy()?, None, query).map(|(found, _)| found)
    }

    /// Like [`Kept::try_search`], if the copy has made `cut_count` cuts. Otherwise the search would miss keys, or find them twice.
    /// Also returns the first lost keys that the search has skipped.
    pub(crate) fn search_part(
        &self,
        cut_count: usize,
        partition: Option<&Partition>,
        query: &S::Query,
    ) -> Result<(S::Found, Vec<Key>), StoreError> {
        let copy = self.copy()?;
        if copy.cuts().len() == cut_count {
            self.search_in(&copy, partition, query)
        } else {
            Err(StoreError::Missing)
        }
    }

    /// Returns the copy of `shard`, unless `key` belongs to another shard.
    fn copy_with(&self, shard: ShardId, key: &str) -> Result<Arc<Copy<S>>, StoreError> {
        let copy = self.copy()?;
        // Gateways read the empty key to confirm a collection's name. It has no partition, so it is absent from all such shards.
        let is_probe = key.is_empty() && self.partitioning.is_some();
        if is_probe || is_routed_to(shard, &copy.cuts(), self.partitioning, key) {
            Ok(copy)
        } else {
            Err(StoreError::Missing)
        }
    }

    /// Returns the last write of `key`.
    ///
    /// # Errors
    /// As [`Kept::try_search`].
    pub(crate) fn read(&self, shard: ShardId, key: &Key) -> Result<Option<Write>, StoreError> {
        let keys = std::slice::from_ref(key);
        let copy = self.copy_with(shard, key)?;
        self.note_read(copy.read(key).inspect_err(|_| self.prioritize(&copy, keys))).map(Some)
    }

    fn copy(&self) -> Result<Arc<Copy<S>>, StoreError> {
        match &*unpoison(self.slot.read()) {
            Slot::Absent => Err(StoreError::Missing),
            Slot::Damaged(why) => Err(StoreError::Damaged(why.clone())),
            Slot::Unopened(why, _) => Err(io::Error::other(why.detail()).into()),
            Slot::Open(copy) if copy.is_lost() => {
                Err(StoreError::Damaged("the copy's database has failed permanently".to_owned()))
            }
            Slot::Open(copy) => Ok(copy.clone()),
        }
    }

    fn execute_group(&self, group: &[StoreAction]) -> Result<Vec<StoreResult>, StoreError> {
        if let [alone] = group {
            return Ok(vec![self.carry_out(alone)?]);
        }
        self.log(group.iter().filter_map(record_of).collect())?;
        Ok(vec![StoreResult::Done; group.len()])
    }

    /// Makes records durable with one fsync, and then visible to readers.
    fn log(&self, records: Vec<Record>) -> Result<(), StoreError> {
        if let Ok(copy) = self.copy() {
            copy.wait_for_halves();
        }
        let _changing = unpoison(self.actions.lock());
        let copy = self.copy()?;
        let last = unpoison(copy.content.read()).state.tail.last();
        self.prepare_forks(last, &records)?;
        copy.log(records)
    }

    /// Durably deletes the copy. Its files are removed later, while the node is idle, since removing many bytes delays other
    /// fsyncs.
    fn clear(&self) -> Result<(), StoreError> {
        self.before_clear();
        self.clear_forks();
        let deleted = std::mem::replace(&mut *unpoison(self.slot.write()), Slot::Absent);
        if let Slot::Open(copy) = &deleted {
            copy.mark_deleted();
        }
        // Closing a database may take long. Heartbeats read the slot, so it must be unlocked by then.
        drop(deleted);
        self.remove_trash()?;
        // A read or a split may still hang in a call on these files. The next copy gets the same directory.
        disk::wait_for_calls(&self.dir);
        if disk::if_present(disk::rename(&self.dir, &self.trash_dir()))?.is_none() {
            return Ok(());
        }
        self.has_trash.store(true, Ordering::SeqCst);
        Ok(disk::sync_parent(&self.dir)?)
    }

    /// Locks `maintenance`, aborting any compaction in progress so that the wait is short.
    fn lock_maintenance(&self) -> MutexGuard<'_, ()> {
        let copy = self.copy().ok();
        let _awaited = copy.as_deref().map(Copy::awaited);
        unpoison(self.maintenance.lock())
    }

    fn trash_dir(&self) -> PathBuf {
        self.dir.with_extension("gone")
    }

    fn remove_trash(&self) -> io::Result<()> {
        disk::remove(&self.trash_dir())?;
        self.has_trash.store(false, Ordering::SeqCst);
        Ok(())
    }
}

impl<S: ShardStore> ReplicaStore for Kept<S> {
    fn state(&self) -> Result<Option<StoreState>, StoreError> {
        self.retry_open(BadSectors::Retry);
        match self.copy() {
            Ok(copy) => Ok(Some(copy.state())),
            Err(StoreError::Missing) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreError> {
        self.copy()?.get(key)
    }

    fn create(&self) -> Result<(), StoreError> {
        let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
        self.unless_discarded(|| ())?;
        self.clear()?;
        // The files of the old copy would take the space that the new one needs.
        self.remove_trash()?;
        let cuts = unpoison(self.cuts_of_new_copy.lock()).clone();
        let copy = Copy::make(&self.dir, &self.options, cuts)?;
        *unpoison(self.slot.write()) = Slot::Open(Arc::new(copy));
        Ok(())
    }

    fn adopt(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.log(vec![Record::Adopt(epoch)])
    }

    fn append_entries(&self, entries: &[LogEntry]) -> Result<(), StoreError> {
        self.log(vec![Record::Append(entries.to_vec())])
    }

    fn align(&self, alignment: &Alignment) -> Result<(), StoreError> {
        self.yield_to_primary(alignment.last, Record::Align(alignment.clone()))
    }

    fn begin_fill_with(&self, base: Position, writers: &WriterTable) -> Result<(), StoreError> {
        self.make_space_for_fill();
        self.yield_to_primary(base, Record::BeginFill { base, writers: writers.clone() })
    }

    fn fill_range(&self, epoch: Epoch, base: Position, chunk: &Chunk) -> Result<(), StoreError> {
        let is_direct = |copy: &Arc<Copy<S>>| copy.is_direct(epoch, base, chunk);
        if is_direct(&self.copy()?) {
            let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
            let copy = self.copy()?;
            if is_direct(&copy) && copy.fill_directly(chunk)? {
                return Ok(());
            }
        }
        self.log(vec![Record::FillRange { epoch, base, chunk: chunk.clone() }])
    }

    fn end_fill(&self) -> Result<(), StoreError> {
        if self.copy()?.has_unlisted_rows() {
            // A full copy takes only listed rows for its own when it is opened.
            let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
            self.copy()?.rebase()?;
        }
        self.log(vec![Record::EndFill])
    }

    fn read_keys(&self, keys: &[Key]) -> Result<Vec<Write>, StoreError> {
        self.copy()?.read_keys(keys)
    }

    fn read_chunk(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> Result<Chunk, StoreError> {
        self.copy()?.read_chunk(after, until, max_bytes)
    }

    fn delete(&self) -> Result<(), StoreError> {
        let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
        self.clear()
    }
}

impl<S: ShardStore> BlockingStore for Kept<S> {
    fn size(&self) -> Option<CopySize> {
        Some(self.copy().ok()?.size())
    }

    /// Reads only memory, so it also works for a damaged row.
    fn read_stamps(&self, keys: &[Key]) -> Option<Vec<Option<Position>>> {
        Some(self.copy().ok()?.stamps(keys))
    }

    /// Executes actions in groups that share an fsync.
    fn carry_out_all(&self, actions: &[StoreAction]) -> Vec<StoreResult> {
        let mut results = Vec::new();
        while results.len() < actions.len() {
            let rest = &actions[results.len()..];
            // A range that may bypass the journal is a group of its own.
            let is_small = |action: &&StoreAction| !matches!(action, StoreAction::FillRange { chunk, .. } if chunk.size_bytes() >= S::MIN_DIRECT_BYTES);
            let group = &rest[..rest[..group_of(rest)].iter().take_while(is_small).count().max(1)];
            if group.contains(&StoreAction::EndFill) {
                self.flush_fill();
            }
            let done = self.prepare_journal(&group[0]).and_then(|()| self.execute_group(group));
            match done {
                Ok(done) => {
                    self.note_action(&group[0], None);
                    results.extend(done);
                }
                Err(error) => match recovery::temporary_fault(&error) {
                    Some(_) if self.frees_space() => {}
                    Some(failing) => {
                        self.note_action(&group[0], Some(failing));
                        break;
                    }
                    None => {
                        tracing::error!(dir = %self.dir.display(), %error, "the copy is damaged and will be reported as lost");
                        results.extend(vec![StoreResult::Failed; group.len()]);
                    }
                },
            }
        }
        self.observe_disk();
        results
    }

    fn cuts(&self) -> Cuts {
        self.copy().map(|copy| copy.cuts()).unwrap_or_default()
    }

    fn set_cuts_of_new_copy(&self, cuts: Cuts) {
        *unpoison(self.cuts_of_new_copy.lock()) = cuts;
    }

    fn compaction_bytes(&self) -> Option<u64> {
        self.space_wanted()
    }

    fn search_backlog(&self) -> Option<u64> {
        self.with_database(index::missing_rows)?
    }

    fn failing(&self) -> Option<Failing> {
        self.current_fault()
    }

    /// Flushes changes to the database, and reopens the database if it failed.
    fn tend(&self, idle: Idle) -> Result<bool, StoreError> {
        let _maintenance = unpoison(self.maintenance.lock());
        // Maintain the database even if this removal fails.
        let is_due = idle == Idle::Yes && self.has_trash.load(Ordering::SeqCst);
        let removed = if is_due { self.remove_trash() } else { Ok(()) };
        let is_behind = match self.copy() {
            Ok(copy) => {
                let attempt = || self.recover_database(&copy).and_then(|()| self.maintain(&copy, idle));
                // Damage that a flush has just found is no fault yet.
                let maintained = attempt().or_else(|error| {
                    if copy.is_rewrite_due() && !copy.needs_reopen() { attempt() } else { Err(error) }
                });
                self.note_database(maintained.as_ref().err());
                self.observe_disk();
                maintained?
            }
            Err(_) => false,
        };
        removed?;
        Ok(is_behind || self.has_trash.load(Ordering::SeqCst))
    }

    /// Flushes pending rows, so that the next open has little to replay. Deleting many rows can be slow, so the new journal lists
    /// the remaining deletes instead.
    fn close(&self) -> Result<(), StoreError> {
        let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
        let Ok(copy) = self.copy() else { return Ok(()) };
        copy.flush_most()?;
        copy.rebase()?;
        if let Ok(database) = copy.database() {
            database.before_shutdown();
        }
        Ok(())
    }
}

fn record_of(action: &StoreAction) -> Option<Record> {
    match action.clone() {
        StoreAction::Adopt(epoch) => Some(Record::Adopt(epoch)),
        StoreAction::Append(writes) => Some(Record::Append(writes)),
        StoreAction::Align(alignment) => Some(Record::Align(alignment)),
        StoreAction::BeginFill { base, writers } => Some(Record::BeginFill { base, writers }),
        StoreAction::FillRange { epoch, base, chunk } => Some(Record::FillRange { epoch, base, chunk }),
        StoreAction::EndFill => Some(Record::EndFill),
        StoreAction::Create
        | StoreAction::Delete
        | StoreAction::ReadKeys(_)
        | StoreAction::ReadChunk { .. } => None,
    }
}
