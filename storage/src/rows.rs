//! Defines the trait for storing the state machine's key-value pairs (*rows*) on disk. The rows lag behind the Raft log, and a
//! restart replays only the entries that the rows don't reflect yet.
//!
//! The rows are never the source of truth. A checksum and the index of the last applied entry are stored with the rows. The
//! checksum is the sum of the rows' hashes, so each batch of changes can update the checksum without reading the other rows. If
//! the checksum doesn't match on loading, all rows are dropped with a warning, and rebuilt from the snapshot and the log. The
//! caller must store an entry's effects only after the log has synced that entry.

use async_trait::async_trait;
use bytes::Bytes;

mod folder;
mod mem;
mod progress;
mod seal;
mod sled;
#[cfg(test)]
mod tests;
mod tree;
mod verifier;

#[doc(hidden)] // Public only for tests and the simulation.
pub use mem::MemRows;
pub use sled::SledRows;
pub use verifier::Verifier;

/// An atomic batch of row changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowsBatch {
    /// Keys and new values. `None` removes the row. The last change to a key wins.
    pub rows: Vec<(Vec<u8>, Option<Bytes>)>,
    /// The applied log index after this batch.
    pub applied: u64,
    /// The caller's metadata: log id, membership, log time.
    pub position: Bytes,
}

/// All rows as they were last written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowsImage {
    /// Sorted by key.
    pub rows: Vec<(Vec<u8>, Bytes)>,
    /// The applied log index of the rows.
    pub applied: u64,
    /// The caller's metadata.
    pub position: Bytes,
}

/// All rows, in any order, each key once.
pub type RowsIter = Box<dyn Iterator<Item = (Vec<u8>, Bytes)> + Send>;

/// Why rows were not read or written.
#[derive(Debug, thiserror::Error)]
pub enum RowsError {
    /// A key is longer than 1 KiB, or a value than [`MAX_VALUE_BYTES`].
    #[error(
        "a row of the stored state is too large: its key has {key_bytes} bytes, and its value {value_bytes} bytes"
    )]
    TooLarge {
        /// Length of the key.
        key_bytes: usize,
        /// Length of the value.
        value_bytes: usize,
    },
    /// The rows were written by a newer version.
    #[error(
        "the stored state in {dir} has format {found}, but this version supports formats up to {supported}; run a \
         newer version"
    )]
    Newer {
        /// Their directory.
        dir: String,
        /// Their format.
        found: u8,
        /// The newest format that this version reads.
        supported: u8,
    },
    /// A write came before [`Rows::load`], or after [`Rows::invalidate`] without [`Rows::replace_all`].
    #[error("cannot update the stored state: it is not loaded, or was invalidated")]
    NoBase,
    /// The disk is full. The existing rows are unchanged.
    #[error("cannot write the stored state in {dir}: the disk is full")]
    Full {
        /// Their directory.
        dir: String,
    },
    /// The underlying files failed.
    #[error("cannot access the stored state in {dir}")]
    Failed {
        /// Their directory.
        dir: String,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// The maximum key length, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 1_024;
/// The maximum value length, in bytes. A longer value could never be stored, so this exceeds the largest possible row: 10,000
/// events whose texts grow sixfold through JSON escaping.
pub const MAX_VALUE_BYTES: usize = 64 << 20;

/// A persistent row store. Callers make one call at a time.
#[async_trait]
pub trait Rows: Send + Sync + 'static {
    /// Returns a reason if the files may be so corrupt that opening them aborts the process, as after a power failure. Returns
    /// `None` if they are safe to load. Load suspect rows only if nothing else holds the state, and otherwise call
    /// [`Rows::begin_anew`].
    async fn doubt(&self) -> Option<&'static str> {
        None
    }

    /// Removes all rows without reading them. An alternative to [`Rows::load`].
    ///
    /// # Errors
    /// As [`Rows::load`].
    async fn begin_anew(&self) -> Result<(), RowsError> {
        self.load().await?;
        self.invalidate().await?;
        self.load().await.map(drop)
    }

    /// Loads all rows, or returns `None` if there are no valid ones. Must be the first call, unless `begin_anew` is used.
    ///
    /// # Errors
    /// - [`RowsError::Newer`].
    /// - [`RowsError::Full`] if the disk is too full to open them. Writes then fail with it until the next load.
    /// - [`RowsError::Failed`] if the files are unusable.
    async fn load(&self) -> Result<Option<RowsImage>, RowsError>;

    /// Applies a batch. If [`Rows::load`] returned `None`, the first batch starts from an empty store.
    ///
    /// # Errors
    /// [`RowsError`]. No part of the batch is applied, or else the rows are left invalid.
    async fn write(&self, batch: RowsBatch) -> Result<(), RowsError>;

    /// Marks the rows as invalid until they are replaced.
    ///
    /// # Errors
    /// [`RowsError::Full`] or [`RowsError::Failed`]. The rows are unchanged.
    async fn invalidate(&self) -> Result<(), RowsError>;

    /// Replaces all rows. Marks them invalid first, and valid last.
    ///
    /// # Errors
    /// [`RowsError`]. The rows are then invalid, or unchanged if even marking them failed.
    async fn replace_all(&self, rows: RowsIter, applied: u64, position: Bytes) -> Result<(), RowsError>;

    /// Makes the rows durable at a graceful stop, so that the next start can load them even after a reboot. No write may follow.
    /// An implementation must return even if its disk hangs.
    ///
    /// # Errors
    /// [`RowsError::Full`] or [`RowsError::Failed`]. The next start then treats the rows as after a crash.
    async fn close(&self) -> Result<(), RowsError> {
        Ok(())
    }
}

pub(crate) fn check_size(key: &[u8], value: &[u8]) -> Result<(), RowsError> {
    if key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
        return Err(RowsError::TooLarge { key_bytes: key.len(), value_bytes: value.len() });
    }
    Ok(())
}
