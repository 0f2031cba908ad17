//! The file system interface of this crate. [`RealDisk`] uses real files. `SimDisk` simulates lost and torn writes, I/O errors
//! and a full disk.
//!
//! A disk is one flat directory, in which files have plain names. A write is durable only after a call to `sync_data`. The
//! creation, removal or renaming of a file is durable only after a call to `sync_dir`.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

mod real;
mod sim;
#[cfg(test)]
mod tests;

pub use real::RealDisk;
#[doc(hidden)] // Public only for tests and the simulation.
pub use sim::{DiskCounts, SimDisk};

/// How [`Disk::open`] treats an existing or missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist.
    Existing,
    /// Creates a missing file, and keeps an existing one.
    Create,
    /// Creates a missing file, and truncates an existing one.
    Fresh,
}

/// One directory of files.
#[async_trait]
pub trait Disk: Send + Sync + 'static {
    /// Creates the directory if it is missing, accessible only to its owner. Locks it against other processes until this value is
    /// dropped.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock, or any other I/O error.
    async fn lock(&self) -> io::Result<()>;

    /// Restricts access to the directory to its owner.
    ///
    /// # Errors
    /// Any I/O error.
    async fn restrict(&self) -> io::Result<()>;

    /// Returns the sorted file names in the directory.
    ///
    /// # Errors
    /// Any I/O error.
    async fn list(&self) -> io::Result<Vec<String>>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` for a missing file with [`OpenMode::Existing`], or any other I/O error.
    async fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an optional file for blocking access. Returns `None` if that fails, or if this is not the local file system.
    async fn open_local(&self, _name: &str, _mode: OpenMode) -> Option<std::fs::File> {
        None
    }

    /// Renames a file, replacing any file that has the new name.
    ///
    /// # Errors
    /// Any I/O error.
    async fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Unlinks a file. Open handles can still read it.
    ///
    /// # Errors
    /// Any I/O error.
    async fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes earlier creations, renames and removals durable.
    ///
    /// # Errors
    /// Any I/O error.
    async fn sync_dir(&self) -> io::Result<()>;

    /// Returns the display path of the file `name`, or of the directory if `name` is empty.
    fn describe(&self, name: &str) -> String;
}

/// An open file.
#[async_trait]
pub trait DiskFile: Send + Sync + 'static {
    /// Reads up to `len` bytes at `offset`. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// Any I/O error.
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes>;

    /// Writes all of `bytes` at `offset`, extending the file as needed.
    ///
    /// # Errors
    /// `StorageFull` if the disk is full. The write may then be partial, and can be retried.
    async fn write_at(&self, offset: u64, bytes: Bytes) -> io::Result<()>;

    /// Makes all earlier writes and the file length durable.
    ///
    /// # Errors
    /// A failed sync must not be retried: the kernel may have dropped the pages that it could not write.
    async fn sync_data(&self) -> io::Result<()>;

    /// Runs `write_at` and then `sync_data`, in one blocking step if that is cheaper.
    ///
    /// # Errors
    /// The error shows which step failed, since only the write can be retried.
    async fn write_synced(&self, offset: u64, bytes: Bytes) -> Result<(), WriteSyncError> {
        self.write_at(offset, bytes).await.map_err(WriteSyncError::Write)?;
        self.sync_data().await.map_err(WriteSyncError::Sync)
    }

    /// Runs `write_synced` and, if that succeeds, `then`. A disk that implements [`Disk::open_local`] must let `then` block.
    ///
    /// # Errors
    /// As [`DiskFile::write_synced`].
    async fn write_synced_then(
        &self,
        offset: u64,
        bytes: Bytes,
        then: Box<dyn FnOnce() + Send>,
    ) -> Result<(), WriteSyncError> {
        self.write_synced(offset, bytes).await.map(|()| then())
    }

    /// Returns the file length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    async fn size_bytes(&self) -> io::Result<u64>;

    /// Returns an offset after which the file system has no data for the file, only holes or preallocated space.
    ///
    /// # Errors
    /// Any I/O error.
    async fn data_end(&self) -> io::Result<u64> {
        self.size_bytes().await
    }

    /// Allocates space so that the file has at least `len` bytes. New bytes are zero.
    ///
    /// # Errors
    /// `StorageFull` if the disk is full.
    async fn preallocate(&self, len: u64) -> io::Result<()>;
}

/// Which half of [`DiskFile::write_synced`] failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteSyncError {
    /// The write failed, and can be retried.
    #[error("cannot write")]
    Write(#[source] io::Error),
    /// The sync failed, and the write may be permanently lost.
    #[error("cannot sync")]
    Sync(#[source] io::Error),
}

impl From<WriteSyncError> for io::Error {
    fn from(error: WriteSyncError) -> Self {
        match error {
            WriteSyncError::Write(e) | WriteSyncError::Sync(e) => e,
        }
    }
}

/// Reads a whole file.
pub(crate) async fn read_all(file: &dyn DiskFile) -> io::Result<Bytes> {
    let len = usize::try_from(file.size_bytes().await?).map_err(io::Error::other)?;
    file.read_at(0, len).await
}

/// Treats the removal of a missing file as a success.
pub(crate) fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether the error means that the disk is full or the quota is exceeded.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether the error means that another process holds the lock.
pub(crate) fn is_locked(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}
