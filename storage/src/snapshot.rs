//! Stores Raft snapshots as files. Each file is written under a temporary name, synced and renamed, and then the directory is
//! synced. A file is verified before use.
//!
//! ```text
//! file:  magic "ruvcsnp" | format u8 | index u64 | meta length u32 | meta | crc32 u32 of all before | block* | end
//! block: length u32, not 0 | crc32 u32 | bytes
//! end:   0 u32 | crc32 u32 of what follows | blocks u64 | bytes of all blocks u64                (little-endian)
//! ```
//!
//! `index` is the last log index that the snapshot covers, and `meta` is opaque metadata from the Raft layer.
//!
//! The two latest snapshots are retained. A corrupt snapshot is never used or sent. If the newer snapshot is corrupt, the older
//! snapshot is used instead. If the state can't be recovered from the older snapshot or from the rows, opening the data
//! directory fails. A snapshot is sent to another control node as the raw file.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};

use crate::disk::{Disk, DiskFile, OpenMode, ignore_not_found};
use crate::error::Damage;

mod format;
mod stream;
#[cfg(test)]
mod tests;
mod write;

use format::{Header, Scan};
pub use stream::{SnapshotBytes, SnapshotDecoder, SnapshotEncoder};
pub use write::{SnapshotReceiver, SnapshotWriter};

/// How many snapshots are retained.
const RETAINED: usize = 2;
/// The size of one read, in bytes.
const READ_BYTES: usize = 1 << 20;
/// The suffix of a file that is still being written.
const TEMPORARY_SUFFIX: &str = ".tmp";

/// Why a snapshot was not written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file is corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// Written by a newer version.
    #[error(
        "{file} has format {found} (according to byte 7), but this version supports formats up to {supported}; run a \
         newer version"
    )]
    Newer {
        /// The file.
        file: String,
        /// Its format.
        found: u8,
        /// The newest format that this version reads.
        supported: u8,
    },
    /// The disk failed.
    #[error("cannot {doing} {file}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        file: String,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

impl SnapshotError {
    fn io(doing: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, file: file.to_owned(), source }
    }
}

/// A complete, verified snapshot. It stays readable after newer snapshots replace it.
#[derive(Clone)]
pub struct SnapshotFile {
    /// The last log index that it covers.
    pub index: u64,
    /// The writer's metadata.
    pub meta: Bytes,
    /// Length of the file in bytes.
    pub len: u64,
    name: String,
    path: String,
    content_at: u64,
    file: Arc<dyn DiskFile>,
    is_damaged: Arc<AtomicBool>,
}

impl std::fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("file", &self.path)
            .field("index", &self.index)
            .finish_non_exhaustive()
    }
}

impl SnapshotFile {
    /// Reads up to `max` raw bytes of the file at `offset`, for sending. The result is empty at the end of the file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub async fn raw(&self, offset: u64, max: usize) -> Result<Bytes, SnapshotError> {
        self.file.read_at(offset, max).await.map_err(SnapshotError::io("read", &self.path))
    }

    /// Returns a reader positioned at the start of the content.
    pub fn reader(&self) -> SnapshotReader {
        SnapshotReader { snapshot: self.clone(), at: self.content_at }
    }

    /// Reads the whole file again, and verifies every checksum.
    ///
    /// # Errors
    /// If the file has changed or can't be read. [`SnapshotFile::is_damaged`] is then true for all clones.
    pub async fn verify(&self) -> Result<(), SnapshotError> {
        let scanned = scan(self.file.as_ref(), &self.path).await;
        scanned.map(drop).inspect_err(|_| self.is_damaged.store(true, Ordering::Relaxed))
    }

    /// Returns whether [`SnapshotFile::verify`] has failed.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Returns the file's path, for messages.
    pub fn path(&self) -> &str {
        &self.path
    }
}

/// Reads a snapshot's content block by block, as it was written.
pub struct SnapshotReader {
    snapshot: SnapshotFile,
    at: u64,
}

impl SnapshotReader {
    /// Returns the next non-empty block, or `None` at the end.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] when the file changed since it was checked; [`SnapshotError::Io`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        let block = format::read_block(self.snapshot.file.as_ref(), &self.snapshot.path, self.at).await?;
        let Some(block) = block else { return Ok(None) };
        self.at += format::BLOCK_HEADER_BYTES as u64 + block.len() as u64;
        Ok(Some(block))
    }

    /// Reads the remaining content into one buffer.
    ///
    /// # Errors
    /// As [`SnapshotReader::next`].
    pub async fn read_to_end(&mut self) -> Result<Bytes, SnapshotError> {
        let mut all = BytesMut::new();
        while let Some(block) = self.next().await? {
            all.extend_from_slice(&block);
        }
        Ok(all.freeze())
    }
}

/// The directory's snapshots. Clones share it.
#[derive(Clone)]
pub struct SnapshotStore {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Newest first.
    retained: Vec<SnapshotFile>,
    next_number: u64,
}

/// Parses the index and sequence number from a snapshot's file name. Of two with the same index, the higher number is newer.
pub(crate) fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (index, number) = name.strip_prefix("snapshot-")?.strip_suffix(".snap")?.split_once('-')?;
    if index.len() != 16 || number.len() != 16 {
        return None;
    }
    Some((u64::from_str_radix(index, 16).ok()?, u64::from_str_radix(number, 16).ok()?))
}

/// Returns whether `name` is that of an unfinished snapshot file.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(TEMPORARY_SUFFIX)
}

impl SnapshotStore {
    /// Verifies the snapshots. Removes unfinished files, and all but the two latest intact snapshots.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] if snapshots exist but none is intact; [`SnapshotError::Newer`]; [`SnapshotError::Io`].
    pub async fn open(disk: Arc<dyn Disk>) -> Result<Self, SnapshotError> {
        let (store, mut damaged) = Self::open_intact(disk).await?;
        if store.latest().is_none() && !damaged.is_empty() {
            return Err(damaged.remove(0).1.into());
        }
        store.remove_damaged(damaged).await?;
        Ok(store)
    }

    /// Like [`SnapshotStore::open`], but leaves corrupt files in place. Returns their names and damage, newest first.
    pub(crate) async fn open_intact(
        disk: Arc<dyn Disk>,
    ) -> Result<(Self, Vec<(String, Damage)>), SnapshotError> {
        let dir = disk.describe("");
        // A killed process may have left an unsynced rename. Make it durable before the log depends on it.
        disk.sync_dir().await.map_err(SnapshotError::io("sync", &dir))?;
        let listed = disk.list().await.map_err(SnapshotError::io("list", &dir))?;
        for name in listed.iter().filter(|n| is_temporary(n)) {
            disk.remove(name).await.map_err(SnapshotError::io("remove", name))?;
        }
        let mut names: Vec<_> = listed.into_iter().filter_map(|n| parse_name(&n).map(|at| (at, n))).collect();
        names.sort_unstable();
        names.reverse();
        let next_number = names.iter().map(|((_, number), _)| number + 1).max().unwrap_or(1);
        let (mut retained, mut damaged) = (Vec::new(), Vec::new());
        for ((index, _), name) in names {
            if retained.len() == RETAINED {
                disk.remove(&name).await.map_err(SnapshotError::io("remove", &name))?;
                continue;
            }
            match check(disk.as_ref(), &name, index).await {
                Ok(snapshot) => retained.push(snapshot),
                Err(SnapshotError::Damaged(damage)) => damaged.push((name, damage)),
                Err(error) => return Err(error),
            }
        }
        let state = Mutex::new(State { retained, next_number });
        Ok((Self { inner: Arc::new(Inner { disk, state }) }, damaged))
    }

    /// Removes corrupt files, once the state is known to be recoverable without them.
    pub(crate) async fn remove_damaged(&self, damaged: Vec<(String, Damage)>) -> Result<(), SnapshotError> {
        for (name, Damage { file, offset, why, .. }) in damaged {
            tracing::warn!(
                file,
                offset,
                why,
                "removing a corrupt snapshot, and recovering the state without it"
            );
            self.inner.disk.remove(&name).await.map_err(SnapshotError::io("remove", &name))?;
        }
        Ok(())
    }

    /// Returns the latest snapshot.
    pub fn latest(&self) -> Option<SnapshotFile> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner).retained.first().cloned()
    }

    /// Starts writing a snapshot at `index`.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub async fn writer(&self, index: u64, meta: Bytes) -> Result<SnapshotWriter, SnapshotError> {
        SnapshotWriter::begin(self.clone(), index, meta).await
    }

    /// Starts receiving a snapshot file from another node.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub async fn receiver(&self) -> Result<SnapshotReceiver, SnapshotError> {
        SnapshotReceiver::begin(self.clone()).await
    }

    fn take_number(&self) -> u64 {
        let mut state = self.inner.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.next_number += 1;
        state.next_number - 1
    }

    async fn create_temporary(&self, number: u64) -> Result<(String, Arc<dyn DiskFile>), SnapshotError> {
        let name = format!("snapshot-{number:016x}{TEMPORARY_SUFFIX}");
        let file =
            self.inner.disk.open(&name, OpenMode::Fresh).await.map_err(SnapshotError::io("create", &name))?;
        Ok((name, file))
    }

    /// Renames a complete, synced temporary file into place, and removes all but the two latest snapshots. An older snapshot
    /// doesn't displace the latest.
    async fn adopt(&self, temporary: &str, number: u64, index: u64) -> Result<SnapshotFile, SnapshotError> {
        let disk = &self.inner.disk;
        let name = format!("snapshot-{index:016x}-{number:016x}.snap");
        disk.rename(temporary, &name).await.map_err(SnapshotError::io("rename", temporary))?;
        disk.sync_dir().await.map_err(SnapshotError::io("sync", &disk.describe("")))?;
        let snapshot = check(disk.as_ref(), &name, index).await?;
        let evicted = {
            let mut state = self.inner.state.lock().unwrap_or_else(PoisonError::into_inner);
            let at = state.retained.partition_point(|retained| retained.index > index);
            state.retained.insert(at, snapshot.clone());
            let from = RETAINED.min(state.retained.len());
            state.retained.split_off(from)
        };
        for old in evicted {
            ignore_not_found(disk.remove(&old.name).await).map_err(SnapshotError::io("remove", &old.path))?;
        }
        Ok(snapshot)
    }
}

/// Reads a whole file and verifies every checksum.
async fn check(disk: &dyn Disk, name: &str, index: u64) -> Result<SnapshotFile, SnapshotError> {
    let path = disk.describe(name);
    let file = disk.open(name, OpenMode::Existing).await.map_err(SnapshotError::io("open", &path))?;
    let (header, len) = scan(file.as_ref(), &path).await?;
    if header.index != index {
        let why = format!("its header has index {}, but its file name has index {index}", header.index);
        return Err(Damage::new(path, 8, why).into());
    }
    let name = name.to_owned();
    Ok(SnapshotFile {
        index,
        meta: header.meta,
        len,
        name,
        path,
        content_at: header.content_at,
        file,
        is_damaged: Arc::default(),
    })
}

/// Verifies an open file. Returns its header and its length.
async fn scan(file: &dyn DiskFile, path: &str) -> Result<(Header, u64), SnapshotError> {
    let mut scan = Scan::new(path);
    let mut at = 0;
    loop {
        let bytes = file.read_at(at, READ_BYTES).await.map_err(SnapshotError::io("read", path))?;
        if bytes.is_empty() {
            return Ok((scan.finish()?, at));
        }
        at += bytes.len() as u64;
        scan.take(&bytes).map_err(|error| match error {
            SnapshotError::Newer { .. } if format::is_current_but_for_its_tag(&bytes) => {
                Damage::new(path, 7, "checksum mismatch in the header").into()
            }
            error => error,
        })?;
    }
}
