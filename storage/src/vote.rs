//! Stores small values that must never be lost or rolled back. One such value is the Raft vote. Another is the node's promise to
//! join a proposed cluster, which the node makes during bootstrap. A third identifies the node and the cluster that own the data
//! directory.
//!
//! Each value is stored in two files, which are written and synced one after the other. If one file is torn or corrupt, the other
//! file still holds either the last acknowledged value or the value that was being saved. The field `sequence` in each file rises
//! with each save, and shows which file is newer.
//!
//! It would not be safe to write each new value to only one file, alternating between the two files. Corruption of the newer file
//! would look like a torn write. The older value would then be used, and an acknowledged vote would be lost.
//!
//! ```text
//! file: magic "ruvcslt" | format u8 | sequence u64 | length u32 | crc32 u32 of all else | value     (little-endian)
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::sync::Mutex;

use crate::disk::{Disk, DiskFile, OpenMode, WriteSyncError, is_full, read_all};
use crate::error::Damage;

#[cfg(test)]
mod tests;

const MAGIC: &[u8; 7] = b"ruvcslt";
const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 24;
/// The retry interval on a full disk.
const FULL_RETRY: Duration = Duration::from_millis(500);
/// The base name of the vote's slot files.
pub const VOTE: &str = "vote";
/// The maximum value size, in bytes. Actual values have a few hundred.
pub(crate) const MAX_VALUE_BYTES: usize = 1 << 20;

/// Why a value was not read or saved.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    /// Both files are unreadable.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// Written by a newer version.
    #[error(
        "{file} has format {found} (according to byte 7), but this version supports formats up to {FORMAT}; run a \
         newer version"
    )]
    Newer {
        /// The file.
        file: String,
        /// Its format.
        found: u8,
    },
    /// The value is larger than 1 MiB.
    #[error("the value for {file} is too large: {bytes} bytes, but the limit is {MAX_VALUE_BYTES}")]
    TooLarge {
        /// The file.
        file: String,
        /// Its length.
        bytes: usize,
    },
    /// An earlier save failed, so the value on disk is unknown. This error is permanent.
    #[error("an earlier save of {file} failed; the process must stop")]
    Failed {
        /// The file.
        file: String,
    },
    /// The disk is full, and `Slots::save_once` doesn't wait. The value on disk is unknown. This error is permanent.
    #[error("cannot write {file}: the disk is full")]
    Full {
        /// The file.
        file: String,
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

/// One value in two files. Clones share it.
#[derive(Clone)]
pub struct Slots {
    inner: Arc<Mutex<Inner>>,
}

/// Raft's vote, as bytes.
pub type VoteFile = Slots;

struct Inner {
    files: [(String, Arc<dyn DiskFile>); 2],
    sequence: u64,
    value: Option<Bytes>,
    failed: bool,
}

enum Content {
    Empty,
    Value(u64, Bytes),
    Unreadable(&'static str),
    Newer(u8),
}

/// How a save treats a full disk.
#[derive(Clone, Copy)]
enum OnFull {
    Wait,
    Fail,
}

/// Returns the names of the two files that store the value `name`.
pub fn slot_names(name: &str) -> [String; 2] {
    [format!("{name}-0.slot"), format!("{name}-1.slot")]
}

impl Slots {
    /// Opens the value `name`. Creates missing files, and repairs one file from the other.
    ///
    /// # Errors
    /// [`SlotError::Damaged`] when neither file can be read, [`SlotError::Newer`], [`SlotError::Io`].
    pub async fn open(disk: &dyn Disk, name: &str) -> Result<Self, SlotError> {
        let mut files = Vec::new();
        let mut contents = Vec::new();
        for name in slot_names(name) {
            let path = disk.describe(&name);
            let io = |source| SlotError::Io { doing: "read", file: path.clone(), source };
            let file = disk.open(&name, OpenMode::Create).await.map_err(io)?;
            contents.push(decode(&read_all(file.as_ref()).await.map_err(io)?));
            files.push((path, file));
        }
        let io = |source| SlotError::Io { doing: "sync", file: disk.describe(""), source };
        disk.sync_dir().await.map_err(io)?;
        let (Some(second), Some(first)) = (files.pop(), files.pop()) else {
            unreachable!("two names, two files")
        };
        let mut inner = Inner { files: [first, second], sequence: 0, value: None, failed: false };
        inner.recover(&contents).await?;
        Ok(Self { inner: Arc::new(Mutex::new(inner)) })
    }

    /// Returns the last saved value.
    pub async fn load(&self) -> Option<Bytes> {
        self.inner.lock().await.value.clone()
    }

    /// Saves a value durably. Waits while the disk is full.
    ///
    /// # Errors
    /// After any failure every later save fails too, since the value on disk is not known.
    pub async fn save(&self, value: Bytes) -> Result<(), SlotError> {
        self.save_with(value, OnFull::Wait).await
    }

    /// Like [`Slots::save`], but fails on a full disk. Use it for a value that may stay outdated.
    ///
    /// # Errors
    /// [`SlotError::Full`], and as [`Slots::save`]: no later save succeeds.
    pub(crate) async fn save_once(&self, value: Bytes) -> Result<(), SlotError> {
        self.save_with(value, OnFull::Fail).await
    }

    async fn save_with(&self, value: Bytes, on_full: OnFull) -> Result<(), SlotError> {
        let mut inner = self.inner.lock().await;
        let file = || inner.files[0].0.clone();
        if inner.failed {
            return Err(SlotError::Failed { file: file() });
        }
        if value.len() > MAX_VALUE_BYTES {
            return Err(SlotError::TooLarge { file: file(), bytes: value.len() });
        }
        // Set before writing, so that a cancelled save also counts as failed.
        inner.failed = true;
        let sequence = inner.sequence + 1;
        let bytes = encode(sequence, &value);
        for at in 0..2 {
            inner.write(at, bytes.clone(), on_full).await?;
        }
        (inner.sequence, inner.value, inner.failed) = (sequence, Some(value), false);
        Ok(())
    }
}

impl Inner {
    /// Writes and syncs one file. May wait on a full disk: a longer value needs more space, and a node that briefly can't vote
    /// must not exit.
    async fn write(&self, at: usize, bytes: Bytes, on_full: OnFull) -> Result<(), SlotError> {
        let (name, file) = &self.files[at];
        let mut is_logged = false;
        loop {
            let written = if mutants::is_on(mutants::Mutant::VoteNotSynced) && is_vote(name) {
                file.write_at(0, bytes.clone()).await.map_err(WriteSyncError::Write)
            } else {
                file.write_synced(0, bytes.clone()).await
            };
            match written {
                Err(WriteSyncError::Write(e)) if is_full(&e) => match on_full {
                    OnFull::Wait => {
                        if !std::mem::replace(&mut is_logged, true) {
                            tracing::warn!(
                                file = name,
                                "the disk is full; waiting for free space to write this file"
                            );
                        }
                        tokio::time::sleep(FULL_RETRY).await;
                    }
                    OnFull::Fail => return Err(SlotError::Full { file: name.clone() }),
                },
                written => {
                    return written.map_err(|e| SlotError::Io {
                        doing: "write",
                        file: name.clone(),
                        source: e.into(),
                    });
                }
            }
        }
    }

    /// Picks the newest value of the two files, and durably writes it to both.
    async fn recover(&mut self, contents: &[Content]) -> Result<(), SlotError> {
        for (content, (file, _)) in contents.iter().zip(&self.files) {
            if let Content::Newer(found) = content {
                return Err(SlotError::Newer { file: file.clone(), found: *found });
            }
        }
        let newest = contents.iter().filter_map(|c| match c {
            Content::Value(sequence, value) => Some((*sequence, value.clone())),
            Content::Empty | Content::Unreadable(_) | Content::Newer(_) => None,
        });
        if let Some((sequence, value)) = newest.max_by_key(|n| n.0) {
            // Use the same order as a save, unless that would overwrite the only readable file first.
            let order = if matches!(contents[1], Content::Unreadable(_)) { [1, 0] } else { [0, 1] };
            for at in order {
                if !matches!(contents[at], Content::Value(s, _) if s == sequence) {
                    tracing::warn!(
                        file = self.files[at].0,
                        "repairing this file from its other copy after an incomplete write"
                    );
                }
                // Rewrite even if both files agree. After a kill or a failed sync, the value may exist only in the page cache.
                self.write(at, encode(sequence, &value), OnFull::Wait).await?;
            }
            (self.sequence, self.value) = (sequence, Some(value));
            return Ok(());
        }
        match (&contents[0], &contents[1]) {
            // The second file is written after the first is synced. If it is empty, no save was ever acknowledged.
            (_, Content::Empty) => Ok(()),
            (_, Content::Unreadable(why)) => Err(Damage::new(&self.files[1].0, 0, *why).into()),
            (_, Content::Value(..) | Content::Newer(_)) => Ok(()),
        }
    }
}

fn is_vote(file: &str) -> bool {
    slot_names(VOTE).iter().any(|name| file.ends_with(name.as_str()))
}

fn encode(sequence: u64, value: &Bytes) -> Bytes {
    let mut file = BytesMut::with_capacity(HEADER_BYTES + value.len());
    file.put_slice(MAGIC);
    file.put_u8(FORMAT);
    file.put_u64_le(sequence);
    file.put_u32_le(value.len() as u32);
    let crc = checksum(&file[..20], value);
    file.put_u32_le(crc);
    file.put_slice(value);
    file.freeze()
}

fn checksum(head: &[u8], value: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(head);
    crc.update(value);
    crc.finalize()
}

fn decode(bytes: &Bytes) -> Content {
    let number =
        |at: usize, len: usize| bytes[at..at + len].iter().rev().fold(0_u64, |n, b| n << 8 | u64::from(*b));
    if bytes.iter().all(|b| *b == 0) {
        return Content::Empty;
    }
    if bytes.len() < HEADER_BYTES || &bytes[..7] != MAGIC {
        return Content::Unreadable("invalid header");
    }
    let len = usize::try_from(number(16, 4)).unwrap_or(usize::MAX);
    let Some(value) = HEADER_BYTES.checked_add(len).and_then(|end| bytes.get(HEADER_BYTES..end)) else {
        return Content::Unreadable("the file is truncated");
    };
    if number(20, 4) != u64::from(checksum(&bytes[..20], value)) {
        return Content::Unreadable("checksum mismatch");
    }
    match bytes[7] {
        FORMAT => Content::Value(number(8, 8), bytes.slice(HEADER_BYTES..HEADER_BYTES + len)),
        newer => Content::Newer(newer),
    }
}
