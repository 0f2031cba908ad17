//! Writes and reads the backup file, which holds the whole replicated state. A running control node writes the file. Reading the
//! file also validates it.
//!
//! The file has the format of a Raft snapshot file: a sequence of chunks, followed by totals. Each chunk has a length and a
//! checksum, so that an error can say where the file is corrupt. The chunks hold the state as *rows*. A row is a key and a value,
//! each prefixed by its length (u32, little-endian). A backup also has a header and a trailer. The header identifies the cluster.
//! The trailer holds the row count, and a hash over all rows in order.
//!
//! A backup that was read successfully is complete, has a supported format, and satisfies every invariant of the state.

use std::hash::Hasher;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::Time;
use ruvector_cluster_storage::{Damage, SnapshotDecoder, SnapshotEncoder, SnapshotError};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use crate::engine::metadata::check::{Violation, check};
use crate::engine::metadata::{Metadata, RowsError};

/// The format version of the header and trailer. The underlying snapshot format has its own.
const FORMAT: u32 = 1;

/// Rows are grouped into chunks of this size.
const CHUNK_BYTES: usize = 256 << 10;

/// The size of the read buffer.
const READ_BYTES: usize = 1 << 20;

/// The key of the trailer record. No row has an empty key.
const TRAILER_KEY: &[u8] = b"";

/// The header of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The backup's format version.
    pub backup_format: u32,
    /// The program version that wrote it.
    pub version: String,
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// That cluster's generation.
    pub generation: u64,
    /// The revision of the state.
    pub revision: Revision,
    /// The creation time, by the clock of the control node that wrote it.
    pub made_at: Time,
}

#[derive(Serialize, Deserialize)]
struct Trailer {
    rows: u64,
    xxh64: String,
}

/// A complete, validated backup.
#[derive(Debug)]
pub struct Backup {
    /// The header.
    pub head: Head,
    /// The replicated state.
    pub state: Metadata,
}

/// The remedy for a corrupt backup. It replaces the snapshot errors' remedy, which concerns a data directory.
const REMEDY: &str = "use another copy of the backup, or an earlier one";

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        Self::Bytes(match error {
            SnapshotError::Damaged(damage) => SnapshotError::Damaged(Damage { remedy: REMEDY, ..damage }),
            other => other,
        })
    }
}

/// Why a file is not a usable backup.
#[derive(thiserror::Error)]
pub enum BackupError {
    /// The file can't be read.
    #[error("cannot read {file}")]
    Io {
        /// The file.
        file: String,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The snapshot encoding is corrupt, truncated or of a newer version. The error gives the location.
    #[error(transparent)]
    Bytes(SnapshotError),
    /// The header is not a backup's. The file may be a snapshot from a data directory.
    #[error(
        "{file} is not a backup: its header cannot be parsed; create one with `snapshot save` or GET /v1/snapshot"
    )]
    Head {
        /// The file.
        file: String,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
    /// A newer version wrote the file.
    #[error(
        "{file} has backup format {found}, but this version reads only up to {FORMAT}; use a newer version"
    )]
    Newer {
        /// The file.
        file: String,
        /// Its format.
        found: u32,
    },
    /// The chunks are intact, but inconsistent with each other.
    #[error("{file} is damaged: {why}")]
    Damaged {
        /// The file.
        file: String,
        /// What is inconsistent.
        why: String,
    },
    /// A row can't be decoded.
    #[error("{file} has a row that cannot be decoded")]
    Rows {
        /// The file.
        file: String,
        /// The row and its error.
        #[source]
        source: RowsError,
    },
    /// The rows decode, but violate the state's invariants.
    #[error("{file} holds a state that violates the state machine's invariants; violation 1 of {}: {}", .violations.len(), .violations[0])]
    Violations {
        /// The file.
        file: String,
        /// All violations.
        violations: Vec<Violation>,
    },
}

ruvector_cluster_protocol::debug_with_causes!(BackupError);

/// Encodes a backup of `state` as chunks. Returns `None` before the cluster is bootstrapped.
pub(crate) fn pieces(state: &Metadata, made_at: Time) -> Option<impl Iterator<Item = Bytes> + Send + use<>> {
    let founded = state.founded()?;
    let head = Head {
        backup_format: FORMAT,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: founded.cluster_id.clone(),
        generation: founded.generation,
        revision: state.revision(),
        made_at,
    };
    let head = serde_json::to_vec(&head).expect("a header is plain data with string keys");
    let (encoder, first) = SnapshotEncoder::begin(state.revision().0, &head);
    let rows = Some(state.to_rows());
    let rest = Chunks { rows, encoder: Some(encoder), hash: XxHash64::with_seed(0), count: 0 };
    Some(std::iter::once(first).chain(rest))
}

struct Chunks<I> {
    /// `None` once all rows are written.
    rows: Option<I>,
    /// `None` once the end of the file is written.
    encoder: Option<SnapshotEncoder>,
    hash: XxHash64,
    count: u64,
}

impl<I: Iterator<Item = (Vec<u8>, Vec<u8>)>> Iterator for Chunks<I> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let Some(rows) = &mut self.rows else {
            return self.encoder.take().map(SnapshotEncoder::end);
        };
        let mut chunk = BytesMut::new();
        while chunk.len() < CHUNK_BYTES {
            let begun = chunk.len();
            let Some((key, value)) = rows.next() else {
                self.rows = None;
                let end = Trailer { rows: self.count, xxh64: format!("{:016x}", self.hash.finish()) };
                let end = serde_json::to_vec(&end).expect("a trailer is plain data with string keys");
                put(&mut chunk, TRAILER_KEY);
                put(&mut chunk, &end);
                break;
            };
            put(&mut chunk, &key);
            put(&mut chunk, &value);
            self.hash.write(&chunk[begun..]);
            self.count += 1;
        }
        self.encoder.as_mut().map(|encoder| encoder.content(&chunk))
    }
}

fn put(out: &mut BytesMut, part: &[u8]) {
    out.put_u32_le(u32::try_from(part.len()).expect("a row is far below 4 GiB"));
    out.put_slice(part);
}

fn take(content: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(content.try_get_u32_le().ok()?).ok()?;
    (content.len() >= len).then(|| content.split_to(len))
}

/// Reads and validates a backup.
///
/// # Errors
/// `BackupError` if the file is not a usable backup.
pub fn read(path: &Path) -> Result<Backup, BackupError> {
    let file = path.display().to_string();
    let input = std::fs::File::open(path).map_err(|source| BackupError::Io { file: file.clone(), source })?;
    read_from(&file, input)
}

/// Like [`read`], but from any reader. `file` is its name in errors.
///
/// # Errors
/// The same as for `read`.
pub fn read_from(file: &str, mut input: impl std::io::Read) -> Result<Backup, BackupError> {
    let file = file.to_owned();
    let io = |source| BackupError::Io { file: file.clone(), source };
    let mut decoder = SnapshotDecoder::new(&file);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let count = input.read(&mut buffer).map_err(io)?;
        if count == 0 {
            break;
        }
        decoder.take(&buffer[..count])?;
    }
    let bytes = decoder.finish()?;
    let head = read_head(&file, &bytes.meta)?;
    let state = read_rows(&file, bytes.content)?;
    let founded = state.founded().map(|founded| (founded.cluster_id.as_str(), founded.generation));
    if founded != Some((head.cluster_id.as_str(), head.generation)) || state.revision() != head.revision {
        let why = "its header does not match the state that it contains".to_owned();
        return Err(BackupError::Damaged { file, why });
    }
    let violations = check(&state);
    if violations.is_empty() {
        Ok(Backup { head, state })
    } else {
        Err(BackupError::Violations { file, violations })
    }
}

fn read_head(file: &str, meta: &[u8]) -> Result<Head, BackupError> {
    #[derive(Deserialize)]
    struct Format {
        backup_format: u32,
    }
    let unknown = |source| BackupError::Head { file: file.to_owned(), source };
    let Format { backup_format: found } = serde_json::from_slice(meta).map_err(unknown)?;
    if found > FORMAT {
        return Err(BackupError::Newer { file: file.to_owned(), found });
    }
    serde_json::from_slice(meta).map_err(unknown)
}

fn read_rows(file: &str, mut content: Bytes) -> Result<Metadata, BackupError> {
    let damaged = |why: &str| BackupError::Damaged { file: file.to_owned(), why: why.to_owned() };
    let mut hash = XxHash64::with_seed(0);
    let mut rows = Vec::new();
    loop {
        let begun = content.clone();
        let (key, value) =
            take(&mut content).zip(take(&mut content)).ok_or_else(|| damaged("a row is truncated"))?;
        if key == TRAILER_KEY {
            let end: Trailer =
                serde_json::from_slice(&value).map_err(|_| damaged("its trailer cannot be parsed"))?;
            let is_complete = end.rows == rows.len() as u64 && end.xxh64 == format!("{:016x}", hash.finish());
            if !is_complete || !content.is_empty() {
                return Err(damaged("its rows do not match the count and hash in its trailer"));
            }
            break;
        }
        hash.write(&begun[..begun.len() - content.len()]);
        rows.push((key, value));
    }
    Metadata::from_rows(rows).map_err(|source| BackupError::Rows { file: file.to_owned(), source })
}

#[cfg(test)]
mod tests;
