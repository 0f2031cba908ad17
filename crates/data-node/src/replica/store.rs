//! Defines `ReplicaStore`, the trait for the storage of one copy. This module also defines the state that the storage must
//! persist.
//!
//! The copy's replication state machine decides what to store, and issues a [`StoreAction`] for each operation. The storage
//! executes the actions one at a time, in the order in which they were issued. Each action but `FillRange` is atomic, and each is
//! durable before its result is returned. Several queued actions may share an fsync, provided that none of their results is
//! returned before that fsync. The storage knows nothing about roles, leases or other nodes.

use ruvector_cluster_protocol::ids::{Epoch, Position};

use super::payload::{Alignment, Chunk, LogEntry, Write};
use super::tail::Tail;
use super::writers::WriterTable;
use super::{Key, Value};

/// The state of a copy when it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StoreState {
    /// The highest epoch adopted.
    pub adopted: Epoch,
    /// False while the copy is being filled, when its content may be any mix of old and new entries.
    pub full: bool,
    /// The most recent writes. The tail ends at the copy's last position.
    pub tail: Tail,
}

impl StoreState {
    /// Returns the state of a copy that has rows, but has lost its log. It is treated like a rolled-back
    /// copy. If an operator makes it the primary, all other copies are filled, since no log has a position in
    /// common with it: no write has the epoch 0, and `unique` distinguishes it from earlier salvages.
    pub(crate) fn salvaged(unique: u32) -> Self {
        let last = Position { epoch: Epoch(0), n: u64::from(unique) + 1 };
        Self { adopted: Epoch(0), full: false, tail: Tail::after(last) }
    }

    /// Whether a copy that is not full, and ends at `last`, may have been salvaged.
    pub(super) fn is_salvaged(last: Position) -> bool {
        last.epoch == Epoch(0) && last.n > 0
    }
}

/// An action on a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreAction {
    /// [`ReplicaStore::create`].
    Create,
    /// [`ReplicaStore::adopt`].
    Adopt(Epoch),
    /// [`ReplicaStore::append_entries`].
    Append(Vec<LogEntry>),
    /// [`ReplicaStore::align`].
    Align(Alignment),
    /// [`ReplicaStore::begin_fill_with`].
    BeginFill {
        /// Where the stream begins.
        base: Position,
        /// The writers of the log up to `base`.
        writers: WriterTable,
    },
    /// [`ReplicaStore::fill_range`].
    FillRange {
        /// The stream's epoch.
        epoch: Epoch,
        /// Where the stream began.
        base: Position,
        /// The range.
        chunk: Chunk,
    },
    /// [`ReplicaStore::end_fill`].
    EndFill,
    /// [`ReplicaStore::read_keys`].
    ReadKeys(Vec<Key>),
    /// [`ReplicaStore::read_chunk`].
    ReadChunk {
        /// The range begins after this key.
        after: Option<Key>,
        /// The range ends with this key at the latest.
        until: Option<Key>,
        /// The size limit for keys and values.
        max_bytes: u64,
    },
    /// [`ReplicaStore::delete`].
    Delete,
}

/// The result of a [`StoreAction`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreResult {
    /// The action is durable.
    Done,
    /// The result of `ReadKeys`.
    Writes(Vec<Write>),
    /// The result of `ReadChunk`.
    Chunk(Chunk),
    /// The copy is permanently damaged, and counts as lost. Temporary faults, such as a full disk, are retried instead.
    Failed,
}

/// Why a store call failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// There is no copy.
    #[error("this node has no copy of the shard")]
    Missing,
    /// The copy's files are damaged or can't be read or written.
    #[error("the shard's copy is damaged: {0}")]
    Damaged(String),
    /// The disk is full. Nothing changed, and the call may be retried.
    #[error("the disk is full")]
    Full,
    /// The system or the database returned an error.
    #[error("cannot read or write the shard's files")]
    Unreachable(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The durable state of one shard copy: each key's value and position stamp, the last position, the adopted epoch, whether the
/// copy is full, and the tail of its log. Calls block, so the shell ([`crate::copies`]) runs them off its async threads.
///
/// To ensure correctness:
/// - Actions arrive one at a time. `get` may run concurrently, and must see each action completely or not at all.
/// - Each action is durable (fsynced) when it returns. After a crash, any but `fill_range` has happened completely or not at all.
/// - After a failed action, later ones are still executed or fail too. `create` resets the store to a working state.
/// - A full copy's content is the result of its log up to its last position. It keeps no tombstones.
pub trait ReplicaStore: Send + Sync {
    /// Returns the state on disk, or `None` if there is no copy.
    ///
    /// # Errors
    /// [`StoreError`] when a copy exists but can't be read. The shell then opens the replica without a copy.
    fn state(&self) -> Result<Option<StoreState>, StoreError>;

    /// Returns the value of `key`. In a copy that is not full, a tombstone counts as no value.
    ///
    /// # Errors
    /// [`StoreError`] when the copy can't be read.
    fn get(&self, key: &str) -> Result<Option<Value>, StoreError>;

    /// Creates an empty, full copy with no adopted epoch and the last position (0, 0). Replaces an unreadable copy.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn create(&self) -> Result<(), StoreError>;

    /// Raises the adopted epoch; a lower one changes nothing.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn adopt(&self, epoch: Epoch) -> Result<(), StoreError>;

    /// Appends writes that follow the last position without a gap. Sets each key's value and stamp, and adds the entries to the
    /// tail. While the copy is being filled, a delete leaves a tombstone with its stamp.
    ///
    /// # Errors
    /// [`StoreError`] when they can't be made durable.
    fn append_entries(&self, entries: &[LogEntry]) -> Result<(), StoreError>;

    /// Like [`ReplicaStore::append_entries`], for writes without ids.
    ///
    /// # Errors
    /// [`StoreError`] when they can't be made durable.
    fn append(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.append_entries(&writes.iter().cloned().map(LogEntry::from).collect::<Vec<_>>())
    }

    /// Applies each write of `alignment.writes`, regardless of the key's current stamp. Truncates the tail after `common`, then
    /// appends `tail`. The last position becomes `last`.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn align(&self, alignment: &Alignment) -> Result<(), StoreError>;

    /// Marks the copy as not full, and replaces the tail by an empty one after `base` that has `writers`. Keeps the content.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn begin_fill_with(&self, base: Position, writers: &WriterTable) -> Result<(), StoreError>;

    /// Like [`ReplicaStore::begin_fill_with`], for a log without writers.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn begin_fill(&self, base: Position) -> Result<(), StoreError> {
        self.begin_fill_with(base, &WriterTable::default())
    }

    /// Makes a key range equal to `chunk`, which includes deleting the keys that the chunk lacks. The last position and the tail
    /// don't change.
    ///
    /// A key is left untouched if its stamp (or its tombstone's) is from `epoch`, above `base`, and newer than the chunk's stamp
    /// for that key, if any. Unlike other actions, this one need not be atomic: a crash may leave some of its keys changed.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn fill_range(&self, epoch: Epoch, base: Position, chunk: &Chunk) -> Result<(), StoreError>;

    /// Drops the tombstones and marks the copy as full.
    ///
    /// # Errors
    /// [`StoreError`] when it can't be made durable.
    fn end_fill(&self) -> Result<(), StoreError>;

    /// Returns the last write of each key, in the order of `keys`. A missing key has position (0, 0) and no value.
    ///
    /// # Errors
    /// [`StoreError`] when the copy can't be read.
    fn read_keys(&self, keys: &[Key]) -> Result<Vec<Write>, StoreError>;

    /// Reads the next range after `after`, in ascending key order and without tombstones. Must also work on a copy that is not
    /// full.
    ///
    /// If `max_bytes` ends the range, the chunk has at least one key, and `upto` is its last key. Otherwise `upto` is `until`,
    /// whether or not that key exists; `None` means all remaining keys. `at` is the last position. `total_bytes` is the size of
    /// the whole copy, if that is known at no cost.
    ///
    /// # Errors
    /// [`StoreError`] when the copy can't be read.
    fn read_chunk(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> Result<Chunk, StoreError>;

    /// Removes the copy and all its metadata.
    ///
    /// # Errors
    /// [`StoreError`] when that can't be made durable.
    fn delete(&self) -> Result<(), StoreError>;

    /// Executes `action`.
    ///
    /// # Errors
    /// [`StoreError`], as for the action's method. The shell then gives the replica [`StoreResult::Failed`], or retries if there
    /// was no space.
    fn carry_out(&self, action: &StoreAction) -> Result<StoreResult, StoreError> {
        match action {
            StoreAction::Create => self.create()?,
            StoreAction::Adopt(epoch) => self.adopt(*epoch)?,
            StoreAction::Append(entries) => self.append_entries(entries)?,
            StoreAction::Align(alignment) => self.align(alignment)?,
            StoreAction::BeginFill { base, writers } => self.begin_fill_with(*base, writers)?,
            StoreAction::FillRange { epoch, base, chunk } => self.fill_range(*epoch, *base, chunk)?,
            StoreAction::EndFill => self.end_fill()?,
            StoreAction::ReadKeys(keys) => return Ok(StoreResult::Writes(self.read_keys(keys)?)),
            StoreAction::ReadChunk { after, until, max_bytes } => {
                let chunk = self.read_chunk(after.as_ref(), until.as_ref(), *max_bytes)?;
                return Ok(StoreResult::Chunk(chunk));
            }
            StoreAction::Delete => self.delete()?,
        }
        Ok(StoreResult::Done)
    }
}
