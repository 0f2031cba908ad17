//! Implements the write-ahead journal of one copy. The journal is an append-only file of records. A record is durable before it
//! is acknowledged.
//!
//! Records are written in *frames*. A frame is `length (u32 LE) | CRC-32 of the payload (u32 LE) | payload`. The payload is a
//! format byte followed by JSON. Each fsync covers exactly *one* frame, so a crash can only tear the last frame. If a valid frame
//! follows an invalid frame, the invalid frame is therefore corrupt, not torn. The copy is then salvaged.
//!
//! The file is preallocated with zeros after the last frame. So the fsync of a new frame changes no file metadata, and doesn't
//! wait for other work of the file system.
//!
//! Caveat: damage to the very last frame can't be distinguished from a torn write.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use prometheus_client::metrics::histogram::Histogram;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::sectors::Sectors;
use crate::disk::{self, File, Mode};
use crate::replica::encoding::to_json;

/// The fsync durations of all journals in this process, in seconds.
pub(crate) static JOURNAL_SYNCS: LazyLock<Histogram> =
    LazyLock::new(ruvector_cluster_protocol::metrics::latencies);

/// JSON, version 3. Builds that don't maintain the manifest must not read it.
const FORMAT: u8 = 3;
const OLDEST_FORMAT: u8 = 1;
/// The size of a frame header, in bytes.
const HEAD: usize = 8;
/// The maximum payload size. Messages from other nodes are at most half as large.
const MAX_FRAME_BYTES: usize = 128 << 20;
/// How many bytes of zeros are preallocated at a time.
const AHEAD_BYTES: usize = 128 << 10;

/// The open file. A clone can read the frames so far, while the original appends.
#[derive(Clone, Debug)]
pub(super) struct Journal {
    file: Arc<File>,
    /// Bytes of the first frame.
    base: u64,
    /// Bytes of all frames.
    len: u64,
    /// The file size in bytes. Everything from `len` on is zeros.
    reserved: u64,
}

/// A new journal that is on disk, but doesn't replace the old one yet.
#[derive(Debug)]
pub(super) struct Prepared {
    journal: Journal,
    dir: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl Prepared {
    /// Replaces the old journal, durably. If that fails, it is unknown which journal would be found after a crash, so nothing may
    /// be appended to either.
    pub(super) fn install(self) -> io::Result<Journal> {
        disk::rename(&self.temporary, &self.path)?;
        self.dir.sync_all()?;
        Ok(self.journal)
    }
}

/// Why a frame was not appended.
#[derive(Debug)]
pub(super) enum AppendError {
    /// The journal is unchanged, and the append may be retried.
    Nothing(io::Error),
    /// It is unknown how much of the frame is on disk. Nothing more may be appended to this journal.
    InDoubt(io::Error),
}

/// Why a journal can't be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum JournalError {
    #[error("{path}, offset {offset}: {why}")]
    Damaged { path: PathBuf, offset: usize, why: String },
    #[error("a part of {0} can't be read")]
    Unreadable(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Encodes `record` as a frame.
pub(super) fn frame(record: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut out = vec![0; HEAD];
    out.push(FORMAT);
    to_json(&mut out, record)?;
    let payload = out.len() - HEAD;
    if payload > MAX_FRAME_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the record exceeds the journal's size limit",
        ));
    }
    let length = u32::try_from(payload).map_err(io::Error::other)?;
    let crc = crc32fast::hash(&out[HEAD..]);
    out[..4].copy_from_slice(&length.to_le_bytes());
    out[4..HEAD].copy_from_slice(&crc.to_le_bytes());
    Ok(out)
}

impl Journal {
    /// Returns a placeholder for the journal of a copy in `dir` that has none yet. Appending to it fails.
    pub(super) fn unwritten(dir: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(dir, Mode::Read)?.into(), base: 0, len: 0, reserved: 0 })
    }

    /// Writes a new journal that begins with `records`, and replaces the one at `path`.
    pub(super) fn replace(path: &Path, records: &[impl Serialize]) -> io::Result<Self> {
        Self::prepare(path, records)?.install()
    }

    /// Writes a new journal with one frame for each of `records`, next to the journal at `path`, which is left unchanged.
    pub(super) fn prepare(path: &Path, records: &[impl Serialize]) -> io::Result<Prepared> {
        let temporary = path.with_extension("new");
        let file = Arc::new(File::open(&temporary, Mode::Truncate)?);
        let mut len = 0;
        let written = records.iter().try_for_each(|record| {
            let bytes = frame(record)?;
            file.write_at(&bytes, len).map(|()| len += bytes.len() as u64)
        });
        if let Err(error) = written.and_then(|()| file.sync_all()) {
            // The disk may be full.
            disk::remove(&temporary).ok();
            return Err(error);
        }
        // Open the directory now, since the process may be out of file descriptors. After this only fatal errors remain.
        let dir = File::open(&disk::parent_of(path), Mode::Read)?;
        Ok(Prepared {
            journal: Self { file, base: len, len, reserved: len },
            dir,
            temporary,
            path: path.to_owned(),
        })
    }

    /// Opens the journal at `path` and reads its records. Truncates a torn last frame.
    pub(super) fn open<T: DeserializeOwned>(path: &Path) -> Result<(Self, Vec<T>), JournalError> {
        let file = Arc::new(File::open(path, Mode::Write)?);
        let damaged = |offset, why: String| JournalError::Damaged { path: path.to_owned(), offset, why };
        let (bytes, sectors) = read_all(&file)?;
        if sectors == Sectors::Unreadable {
            // As zeros, the unreadable records could pass for a torn end.
            return Err(JournalError::Unreadable(path.to_owned()));
        }
        let (mut records, mut at, mut base) = (Vec::new(), 0, 0);
        while let Some(payload) = frame_at(&bytes, at) {
            let [OLDEST_FORMAT..=FORMAT, json @ ..] = payload else {
                return Err(damaged(at, "the record has an unknown format version".to_owned()));
            };
            records.push(serde_json::from_slice(json).map_err(|e| damaged(at, e.to_string()))?);
            at += HEAD + payload.len();
            base = if base == 0 { at as u64 } else { base };
        }
        let mut reserved = bytes.len() as u64;
        if bytes[at..].iter().any(|byte| *byte != 0) {
            // The first frame was durable before the file got its name, so it can't be torn.
            if at == 0 {
                return Err(damaged(at, "the first record is corrupt".to_owned()));
            }
            if (at + 1..bytes.len()).any(|later| frame_at(&bytes, later).is_some()) {
                return Err(damaged(at, "a corrupt record is followed by valid records".to_owned()));
            }
            tracing::warn!(path = %path.display(), offset = at, bytes = bytes.len() - at, "truncated a torn record at the end of the journal");
            reserved = at as u64;
            file.set_len(reserved)?;
        }
        // A process that was killed before its fsync may have left records that can be read, but are not on disk.
        file.sync_all()?;
        disk::sync_parent(path)?;
        Ok((Self { file, base, len: at as u64, reserved }, records))
    }

    /// Appends one frame and makes it durable.
    pub(super) fn append(&mut self, frame: &[u8]) -> Result<(), AppendError> {
        if let Err(error) = self.write(frame) {
            // Truncate the partial write. If that fails too, the next open treats it as a torn frame, but nothing may be appended
            // after it.
            self.file.set_len(self.len).map_err(AppendError::InDoubt)?;
            self.reserved = self.len;
            return Err(AppendError::Nothing(error));
        }
        let (begun, synced) = (tokio::time::Instant::now(), self.file.sync_data());
        JOURNAL_SYNCS.observe(begun.elapsed().as_secs_f64());
        if let Err(error) = synced {
            // The next open should not find an unacknowledged frame. It may, if this truncation fails too.
            if let Err(error) = self.file.set_len(self.len) {
                tracing::error!(%error,
                    "cannot truncate the journal after a failed fsync; a restart may replay writes that were not acknowledged");
            }
            return Err(AppendError::InDoubt(error));
        }
        self.len += frame.len() as u64;
        Ok(())
    }

    fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        let end = self.len + frame.len() as u64;
        if frame.len() >= AHEAD_BYTES {
            // Another frame of this size would not fit into the zeros, so they would save no update of the file's size.
            self.reserved = self.reserved.max(end);
        } else if end > self.reserved {
            self.reserved = match self.file.write_at(&[0; AHEAD_BYTES], end) {
                Ok(()) => end + AHEAD_BYTES as u64,
                Err(_) => {
                    // There may still be space for the frame alone.
                    self.file.set_len(self.len)?;
                    end
                }
            };
        }
        self.file.write_at(frame, self.len)
    }

    /// Whether the file at `path` is missing, too short, or not this one.
    pub(super) fn is_cut(&self, path: &Path) -> bool {
        let is_other = |inode| self.file.metadata().is_ok_and(|own| own.inode != inode);
        disk::metadata(path)
            .is_ok_and(|found| found.is_none_or(|found| found.bytes < self.len || is_other(found.inode)))
    }

    /// Whether all frames can be read from disk.
    pub(super) fn is_intact(&self) -> bool {
        let Ok(Some(bytes)) = read_from_disk(&self.file, self.len) else { return false };
        let mut at = 0;
        while let Some(payload) = frame_at(&bytes, at) {
            at += HEAD + payload.len();
        }
        at == bytes.len()
    }

    /// Returns the bytes appended since the journal started.
    pub(super) fn grown(&self) -> u64 {
        self.len - self.base
    }

    /// Returns the bytes of all frames.
    #[cfg(test)]
    pub(super) fn len(&self) -> u64 {
        self.len
    }
}

/// Returns the intact and readable records of a damaged journal, which may be missing.
pub(super) fn salvage<T: DeserializeOwned>(path: &Path) -> io::Result<(Vec<T>, Sectors)> {
    let file = disk::if_present(File::open(path, Mode::Read))?;
    let (bytes, sectors) = file.map_or(Ok((Vec::new(), Sectors::Readable)), |file| read_all(&file))?;
    Ok((intact_records::<Vec<T>>(&bytes).into_iter().flatten().collect(), sectors))
}

/// Reads a journal's file, with zeros for its bad sectors.
fn read_all(file: &File) -> io::Result<(Vec<u8>, Sectors)> {
    let mut bytes = file.buffer()?;
    file.read_around_bad_sectors(&mut bytes, 0).map(|sectors| (bytes, sectors))
}

/// Reads the first `len` bytes of a file, bypassing the page cache. Returns `None` if the file is shorter.
pub(super) fn read_from_disk(file: &File, len: u64) -> io::Result<Option<Vec<u8>>> {
    file.evict(0, 0);
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    match file.read_at(&mut bytes, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(bytes)),
    }
}

/// Returns the records of all intact frames, and skips the bytes between them.
pub(super) fn intact_records<T: DeserializeOwned>(bytes: &[u8]) -> Vec<T> {
    let (mut records, mut at) = (Vec::new(), 0);
    while at < bytes.len() {
        let payload = frame_at(bytes, at);
        if let Some([OLDEST_FORMAT..=FORMAT, json @ ..]) = payload {
            records.extend(serde_json::from_slice(json).ok());
        }
        at += payload.map_or(1, |payload| HEAD + payload.len());
    }
    records
}

/// Returns the payload of the frame at `at`, if the frame is complete and intact.
pub(super) fn frame_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let head = bytes.get(at..at.checked_add(HEAD)?)?;
    let length = usize::try_from(u32::from_le_bytes([head[0], head[1], head[2], head[3]])).ok()?;
    // A payload has a format byte and at least one character. Zeros, as in a file that was extended, are not a frame.
    if !(2..=MAX_FRAME_BYTES).contains(&length) {
        return None;
    }
    let payload = bytes.get(at + HEAD..(at + HEAD).checked_add(length)?)?;
    (crc32fast::hash(payload) == u32::from_le_bytes([head[4], head[5], head[6], head[7]])).then_some(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(path: &Path, records: &[&str]) -> Vec<u8> {
        let mut journal = Journal::replace(path, &["base"]).unwrap();
        for record in records {
            journal.append(&frame(record).unwrap()).unwrap();
        }
        let mut bytes = std::fs::read(path).unwrap();
        let ahead = bytes.split_off(usize::try_from(journal.len()).unwrap());
        assert!(!ahead.is_empty() && ahead.iter().all(|byte| *byte == 0));
        bytes
    }

    #[test]
    fn torn_tail_is_truncated_at_any_byte() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let whole = written(&path, &["one", "two"]);
        let last = frame(&"two").unwrap().len();
        for cut in 1..last {
            std::fs::write(&path, &whole[..whole.len() - cut]).unwrap();
            let (mut journal, records) = Journal::open::<String>(&path).unwrap();
            assert_eq!(records, ["base", "one"], "cut by {cut}");
            journal.append(&frame(&"again").unwrap()).unwrap();
            assert_eq!(Journal::open::<String>(&path).unwrap().1, ["base", "one", "again"]);
        }
    }

    #[test]
    fn corruption_before_valid_records_reports_offset() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let mut bytes = written(&path, &["one", "two"]);
        let offset = frame(&"base").unwrap().len();
        bytes[offset + HEAD + 2] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let error = Journal::open::<String>(&path).unwrap_err();
        assert!(matches!(error, JournalError::Damaged { offset: at, .. } if at == offset), "{error}");
    }

    #[test]
    fn appends_use_preallocated_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        written(&path, &["one"]);
        let length = || std::fs::metadata(&path).unwrap().len();
        let before = length();
        let (mut journal, records) = Journal::open::<String>(&path).unwrap();
        assert_eq!(records, ["base", "one"]);
        journal.append(&frame(&"two").unwrap()).unwrap();
        assert_eq!(length(), before, "it is written over the zeros");
        let long = "x".repeat(AHEAD_BYTES);
        journal.append(&frame(&long).unwrap()).unwrap();
        assert_eq!(length(), journal.len(), "no zeros follow a large frame");
        assert_eq!(Journal::open::<String>(&path).unwrap().1, ["base", "one", "two", long.as_str()]);
    }

    #[test]
    fn record_torn_in_preallocated_space_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let whole = written(&path, &["one", "two"]);
        let mut bytes = whole.clone();
        bytes.truncate(whole.len() - 2);
        bytes.extend([0; 100]);
        std::fs::write(&path, &bytes).unwrap();
        let (mut journal, records) = Journal::open::<String>(&path).unwrap();
        assert_eq!(records, ["base", "one"]);
        journal.append(&frame(&"again").unwrap()).unwrap();
        assert_eq!(Journal::open::<String>(&path).unwrap().1, ["base", "one", "again"]);
    }
}
