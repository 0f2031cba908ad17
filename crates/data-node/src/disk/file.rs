//! An open file of the file interface.

use std::io;
use std::panic::Location;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::backend::{Handle, Metadata, Mode, SyncScope};
use super::calls::CallKind;
use super::sectors::{self, Sectors};
use super::volume::Volume;

/// An open file or directory. It has no cursor, so threads may share it.
pub struct File {
    handle: Box<dyn Handle>,
    volume: Arc<Volume>,
    /// The name under which it was opened.
    path: Arc<Path>,
    /// What the next sync has to write.
    unsynced_bytes: AtomicU64,
}

impl File {
    /// Opens a file, or a directory with [`Mode::Read`].
    pub fn open(path: &Path, mode: Mode) -> io::Result<Self> {
        let (volume, path) = (Volume::of(path), Arc::<Path>::from(path));
        let handle = volume.calls.track(CallKind::Lookup, &path, 0, || volume.backend.open(&path, mode))?;
        Ok(Self { handle, volume, path, unsynced_bytes: AtomicU64::new(0) })
    }

    fn call<T>(&self, kind: CallKind, bytes: u64, run: impl FnOnce(&dyn Handle) -> T) -> T {
        self.volume.calls.track(kind, &self.path, bytes, || run(&*self.handle))
    }

    /// Returns the file's size and identity.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.call(CallKind::Lookup, 0, |file| file.metadata())
    }

    /// Returns zeros of the file's size.
    pub(crate) fn buffer(&self) -> io::Result<Vec<u8>> {
        Ok(vec![0; usize::try_from(self.metadata()?.bytes).map_err(io::Error::other)?])
    }

    /// Fills `buffer`. Fails with `UnexpectedEof` if the file is too short.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.call(CallKind::Read, buffer.len() as u64, |file| file.read_at(buffer, offset))
    }

    /// Like [`File::read_at`], but returns zeros for the pages that the disk can't read while it can read others.
    pub fn read_around_bad_sectors(&self, buffer: &mut [u8], offset: u64) -> io::Result<Sectors> {
        self.call(CallKind::Read, buffer.len() as u64, |file| sectors::read(file, buffer, offset))
    }

    /// Writes all of `bytes`, and extends the file as needed. After an error, a part may be written.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.unsynced_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.call(CallKind::Write, bytes.len() as u64, |file| file.write_at(bytes, offset))
    }

    /// Truncates or extends the file.
    pub fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.call(CallKind::Write, 0, |file| file.set_len(bytes))
    }

    /// Frees the space of a range, which then reads as zeros.
    pub fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.call(CallKind::Write, bytes, |file| file.punch_hole(offset, bytes))
    }

    /// Makes the content and the length durable. After an error, the kernel may have dropped the unwritten pages, so a retry
    /// proves nothing.
    #[track_caller]
    pub fn sync_data(&self) -> io::Result<()> {
        self.sync(SyncScope::Data, Location::caller())
    }

    /// Like [`File::sync_data`], with all metadata. For a directory, makes its entries durable.
    #[track_caller]
    pub fn sync_all(&self) -> io::Result<()> {
        self.sync(SyncScope::All, Location::caller())
    }

    fn sync(&self, scope: SyncScope, caller: &'static Location<'static>) -> io::Result<()> {
        let bytes = self.unsynced_bytes.swap(0, Ordering::Relaxed);
        self.call(CallKind::Sync, bytes, |file| file.sync(scope, caller))
    }

    /// Asks the kernel to drop a range from its cache, so that the next read reaches the disk. 0 bytes mean the rest of the file.
    pub fn evict(&self, offset: u64, bytes: u64) {
        self.call(CallKind::Lookup, bytes, |file| file.evict(offset, bytes));
    }
}

impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}
