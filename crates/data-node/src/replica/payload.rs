//! Defines the data that copies send to each other and pass to their storage. There are three kinds:
//! - a single write, which has the id of its attempt while it is an entry of the log;
//! - an *alignment*, the changes that make a copy equal to the primary's copy;
//! - a *chunk*, the content of a key range.

use ruvector_cluster_protocol::ids::{Position, WriteId};
use serde::{Deserialize, Serialize};

use super::tail::TailEntry;
use super::{Key, Value};

/// The last write of a key. In a stream of writes it is a client's write; elsewhere it is the key's current state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Write {
    /// Its stamp; (0, 0) for a key that was never written, or is deleted.
    pub position: Position,
    /// The key.
    pub key: Key,
    /// The value, as base64 in JSON. `null` means that the key is deleted.
    #[serde(with = "super::encoding")]
    pub value: Option<Value>,
}

impl Write {
    /// Whether this entry of a full copy stands for a damaged row: it has a stamp, but no value. In a stream,
    /// that is a delete.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.value.is_none() && self.position != Position::default()
    }

    /// Returns the size of key and value in bytes, for limits.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, |value| value.len())
    }
}

/// A write in the log. In JSON, it is a [`Write`] with one more field, which nodes of 0.1.17 ignore.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "FlatEntry")]
pub struct LogEntry {
    /// The write.
    #[serde(flatten)]
    pub write: Write,
    /// The attempt that it came from, if its client sent an id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<WriteId>,
}

/// The fields of a [`LogEntry`]. To deserialize a flattened field, serde would first buffer each entry on the heap.
#[derive(Deserialize)]
struct FlatEntry {
    position: Position,
    key: Key,
    #[serde(with = "super::encoding")]
    value: Option<Value>,
    id: Option<WriteId>,
}

impl From<FlatEntry> for LogEntry {
    fn from(FlatEntry { position, key, value, id }: FlatEntry) -> Self {
        Self { write: Write { position, key, value }, id }
    }
}

impl LogEntry {
    /// Returns what a tail retains of this entry.
    pub(crate) fn to_tail_entry(&self) -> TailEntry {
        TailEntry { position: self.write.position, key: self.write.key.clone(), id: self.id }
    }
}

impl From<Write> for LogEntry {
    fn from(write: Write) -> Self {
        Self { write, id: None }
    }
}

/// The changes that make a copy equal to the primary, for reconciliation and for catching up with missing positions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Alignment {
    /// The last position that the copy reported. If its position has changed since, the copy ignores the alignment.
    pub expect: Position,
    /// The last position that both logs have. The copy drops its log after it.
    pub common: Position,
    /// The primary's log after `common`, up to `last`.
    pub tail: Vec<TailEntry>,
    /// The current state of every key in either log after `common`. It unconditionally replaces the copy's entries.
    pub writes: Vec<Write>,
    /// The primary's position as of these writes, which becomes the copy's.
    pub last: Position,
}

/// The whole content of a key range.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Chunk {
    /// The range begins after this key; `null`: with the first key.
    pub after: Option<Key>,
    /// The range ends with this key; `null`: with the last key.
    pub upto: Option<Key>,
    /// The source's last position when it read the range.
    pub at: Position,
    /// Ascending by key, without deleted keys. A row that is damaged at the source has its stamp, but no
    /// value.
    pub writes: Vec<Write>,
    /// The bytes of keys and values in the source's whole copy, if its store knows them. Used only to report progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_bytes: Option<u64>,
}

impl Chunk {
    /// Returns the bytes of keys and values.
    pub fn size_bytes(&self) -> u64 {
        self.writes.iter().map(|write| write.size_bytes() as u64).sum()
    }
}

/// A run of entries that the requester listed and that are identical at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "(u32, u32)", into = "(u32, u32)")]
pub struct SameRun {
    /// Index of the first entry.
    pub first: u32,
    /// Number of entries.
    pub count: u32,
}

impl From<(u32, u32)> for SameRun {
    fn from((first, count): (u32, u32)) -> Self {
        Self { first, count }
    }
}

impl From<SameRun> for (u32, u32) {
    fn from(run: SameRun) -> Self {
        (run.first, run.count)
    }
}
