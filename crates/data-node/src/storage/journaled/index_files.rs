//! Reads and writes the files in which an index passes from one copy to another. An index is only a cache, so
//! no error counts against the copy.

use std::io;
use std::path::PathBuf;

use ruvector_cluster_protocol::wire::split_space_bytes;

use super::Kept;
use super::copy::unpoison;
use super::names::RECEIVED;
use crate::disk::{self, File, Mode};
use crate::store::ShardStore;
use crate::store::index;
use crate::store::row::StoreFault;

/// More unsynced data would delay the syncs of the node's journals.
const SYNC_BYTES: u64 = 16 << 20;

/// The index file of this node's copy. It stays readable if the database replaces it.
pub(crate) struct Exported {
    file: File,
    pub(crate) bytes: u64,
}

impl Exported {
    pub(crate) fn read(&self, offset: u64, max_bytes: u64) -> io::Result<Vec<u8>> {
        let mut part = vec![0; self.bytes.saturating_sub(offset).min(max_bytes) as usize];
        self.file.read_at(&mut part, offset).map(|()| part)
    }
}

/// The file that receives another copy's index.
pub(crate) struct Incoming {
    file: File,
    path: PathBuf,
    /// When the fetch began, on the boot clock.
    pub(crate) begun_ms: u64,
}

impl Incoming {
    pub(crate) fn write(&self, part: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(part, offset)?;
        if offset / SYNC_BYTES < (offset + part.len() as u64) / SYNC_BYTES {
            // No mutant: this only paces the writeback, and nothing relies on the file being durable.
            self.file.sync_data()?;
        }
        Ok(())
    }

    pub(crate) fn remove(&self) {
        if let Err(error) = disk::remove(&self.path) {
            tracing::warn!(file = %self.path.display(), %error, "cannot remove a received index, so it still uses disk space");
        }
    }
}

impl<S: ShardStore> Kept<S> {
    /// Whether the database is open, and has an index that only speeds searches up.
    pub(crate) fn has_optional_index(&self) -> bool {
        self.with_database(|database| index::optional(database).is_some()) == Some(true)
    }

    /// Returns `None` if the copy has no index file.
    pub(crate) fn export_index(&self) -> Option<Exported> {
        let path = self.with_database(|database| index::optional(database)?.export())??;
        let file = File::open(&path, Mode::Read).ok()?;
        Some(Exported { bytes: file.metadata().ok()?.bytes, file })
    }

    /// Whether another copy's index is worth fetching. After a short absence, a copy still has most of its own.
    pub(crate) fn lacks_index(&self) -> bool {
        let Ok(copy) = self.copy() else { return false };
        let lacks_most = |more: u64| {
            copy.database().is_ok_and(|database| index::backlog(&*database) + more > copy.size().vectors / 2)
        };
        // Every copy asks at each start, so the rows are flushed only if they could decide.
        let unflushed = unpoison(copy.content.read()).unflushed_rows();
        if lacks_most(unflushed as u64) {
            self.flush_for_index();
        }
        lacks_most(0)
    }

    /// An index gets only flushed rows. A failure is left to maintenance, which retries.
    fn flush_for_index(&self) {
        let _maintenance = self.lock_maintenance();
        if let Ok(copy) = self.copy()
            && let Err(error) = copy.flush_most()
        {
            tracing::debug!(dir = %self.dir.display(), %error, "cannot flush the rows for an index");
        }
    }

    /// Refuses a fetch that began at `begun_ms` if it overlaps an erasure. The source may not have been compacted yet, and its
    /// index would bring deleted rows back into this copy's files.
    pub(crate) fn check_fetch(&self, begun_ms: u64) -> Result<(), StoreFault> {
        if self.repairs.shared.has_erased_since(begun_ms) {
            return Err("it may have deleted rows that are being erased".into());
        }
        Ok(())
    }

    /// Creates the file for an index of this size.
    pub(crate) fn receive_index(&self, bytes: u64, begun_ms: u64) -> Result<Incoming, StoreFault> {
        // Like the halves of a split, the file must leave space for writes.
        let (needed, free) = (split_space_bytes(bytes), self.available_bytes()?);
        if free < needed {
            return Err(format!("it needs {needed} bytes of disk space, but only {free} are free").into());
        }
        let path = self.copy()?.database_path().with_added_extension(RECEIVED);
        let file = self.unless_discarded(|| File::open(&path, Mode::Truncate))??;
        Ok(Incoming { file, path, begun_ms })
    }

    pub(crate) fn import_index(&self, incoming: &Incoming) -> Result<(), StoreFault> {
        self.flush_for_index();
        let database = self.copy()?.database()?;
        // An erasure that begins after this check replaces `database`.
        self.check_fetch(incoming.begun_ms)?;
        index::import(&*database, &incoming.path)
    }
}
