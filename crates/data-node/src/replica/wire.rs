//! The JSON messages that the copies of a shard send to each other. crates/data-node/PROTOCOL.md specifies the protocol.
//!
//! Every request carries the sender's epoch. A copy that knows a higher epoch ignores the request, and responds with
//! [`Answer::StaleEpoch`].

use ruvector_cluster_protocol::ids::{Epoch, Position};
use serde::{Deserialize, Serialize};

use super::Key;
use super::digest::Digest;
pub use super::payload::{Alignment, Chunk, LogEntry, SameRun, Write};
use super::tail::TailEntry;
use super::writers::WriterTable;

/// Describes the entries that a copy being filled already has in the range that it requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OwnRange {
    /// The range ends with this key, or with the last key if `null`. It begins after the request's `after`.
    pub upto: Option<Key>,
    /// The digest of all entries, in key order.
    pub digest: Digest,
    /// The digest of each entry. Sent after the source has responded `differs`.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "super::digest_list")]
    pub entries: Option<Vec<Digest>>,
}

/// A request between data nodes, about one shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Sent by the primary. The copy adopts the epoch, and reports how its log relates to the primary's.
    Adopt {
        /// The primary's epoch.
        epoch: Epoch,
        /// A summary of the primary's log ([`Tail::marks`](super::tail::Tail::marks)), including writes in flight.
        marks: Vec<Position>,
    },
    /// Sent by the primary to make the copy equal to its own.
    Align {
        /// The primary's epoch.
        epoch: Epoch,
        /// The changes to apply.
        alignment: Alignment,
        /// `Digest::of_alignment`.
        digest: Digest,
    },
    /// Sent by the primary to start a fill. The copy adopts the epoch and marks itself as not full. The primary forwards every
    /// write after `base`.
    Open {
        /// The primary's epoch.
        epoch: Epoch,
        /// The last position that is not forwarded.
        base: Position,
        /// The writers of the log up to `base`.
        #[serde(default, skip_serializing_if = "WriterTable::is_empty")]
        writers: WriterTable,
    },
    /// Sent by the primary to replicate consecutive writes. Without writes, it polls the copy's progress.
    Forward {
        /// The primary's epoch.
        epoch: Epoch,
        /// The position before the first write.
        prev: Position,
        /// Ascending, gapless.
        writes: Vec<LogEntry>,
        /// `Digest::of_forward`.
        digest: Digest,
    },
    /// Sent by a copy that is being filled, to request a key range from an in-sync copy.
    Chunk {
        /// The stream's epoch.
        epoch: Epoch,
        /// The stream's base, which the source must have reached.
        base: Position,
        /// The last key of the previous chunk.
        after: Option<Key>,
        /// The size limit for the response's keys and values, exceeded by at most one entry.
        max_bytes: u64,
        /// What the requester already has in this range. A source that doesn't know this field sends everything.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        have: Option<Box<OwnRange>>,
    },
}

impl Request {
    /// Returns the sender's epoch.
    pub fn epoch(&self) -> Epoch {
        match self {
            Self::Adopt { epoch, .. }
            | Self::Align { epoch, .. }
            | Self::Open { epoch, .. }
            | Self::Forward { epoch, .. }
            | Self::Chunk { epoch, .. } => *epoch,
        }
    }

    /// Returns the bytes of keys, values and writers in the request.
    pub(crate) fn size_bytes(&self) -> u64 {
        let bytes: usize = match self {
            Self::Align { alignment, .. } => alignment.writes.iter().map(Write::size_bytes).sum(),
            Self::Forward { writes, .. } => writes.iter().map(|entry| entry.write.size_bytes()).sum(),
            Self::Open { writers, .. } => writers.size_bytes(),
            Self::Adopt { .. } | Self::Chunk { .. } => 0,
        };
        bytes as u64
    }

    /// Builds a `forward` with its digest.
    pub(super) fn forward(epoch: Epoch, prev: Position, writes: Vec<LogEntry>) -> Self {
        let digest = Digest::of_forward(prev, &writes);
        Self::Forward { epoch, prev, writes, digest }
    }

    /// Builds an `align` with its digest.
    pub(crate) fn align(epoch: Epoch, alignment: Alignment) -> Self {
        let digest = Digest::of_alignment(&alignment);
        Self::Align { epoch, alignment, digest }
    }

    /// Whether the payload matches its digest.
    pub(super) fn is_intact(&self) -> bool {
        match self {
            Self::Forward { prev, writes, digest, .. } => *digest == Digest::of_forward(*prev, writes),
            Self::Align { alignment, digest, .. } => *digest == Digest::of_alignment(alignment),
            Self::Adopt { .. } | Self::Open { .. } | Self::Chunk { .. } => true,
        }
    }
}

/// A response to a [`Request`]. The state that it reports is durable on the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Answer {
    /// Response to `adopt`: the epoch is adopted.
    Adopted {
        /// The adopted epoch.
        epoch: Epoch,
        /// The copy's last position.
        last: Position,
        /// Whether the copy is complete up to `last`. False while it is being filled.
        full: bool,
        /// The last position that both logs have; `null` if it is older than the retained tails.
        common: Option<Position>,
        /// The copy's log after `common`.
        tail: Vec<TailEntry>,
    },
    /// Response to `align`, `open` and `forward`: the copy has all writes up to `last`.
    Have {
        /// The adopted epoch.
        epoch: Epoch,
        /// The copy's last position.
        last: Position,
        /// As in `adopted`.
        full: bool,
    },
    /// Response to `align`, `open` and `forward`: the request does not follow the copy's log. Nothing was done.
    Gap {
        /// The adopted epoch.
        epoch: Epoch,
        /// The copy's last position.
        last: Position,
    },
    /// Response to `chunk`.
    Chunk {
        /// The source's epoch.
        epoch: Epoch,
        /// The range, without the entries listed in `same`.
        chunk: Chunk,
        /// The entries of the request's `have.entries` that are identical at the source, in ascending order.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        same: Vec<SameRun>,
        /// `Digest::of_chunk`.
        digest: Digest,
    },
    /// Response to a `chunk` with `have`: the source's range is identical.
    Same {
        /// The source's epoch.
        epoch: Epoch,
        /// As in `have`.
        upto: Option<Key>,
        /// The source's last position when it read the range.
        at: Position,
        /// As in a chunk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        total_bytes: Option<u64>,
    },
    /// Response to a `chunk` with `have` but without `entries`: the range differs. Repeat the request with `entries`.
    Differs {
        /// The source's epoch.
        epoch: Epoch,
    },
    /// The copy can't handle the request yet, for example because a source has not reached the base. Retry later.
    NotYet {
        /// The source's epoch.
        epoch: Epoch,
    },
    /// Response to any request: the node knows a higher epoch. Nothing was done.
    StaleEpoch {
        /// The higher epoch.
        epoch: Epoch,
    },
    /// Response to any request: the node has no copy of the shard, or none yet.
    NoCopy,
    /// Response to `align` and `forward`: the payload does not match its digest. Nothing was done. Send the request again.
    Damaged,
}

impl Answer {
    /// Builds a `chunk` with its digest.
    pub(crate) fn chunk(epoch: Epoch, chunk: Chunk, same: Vec<SameRun>) -> Self {
        let digest = Digest::of_chunk(&chunk, &same);
        Self::Chunk { epoch, chunk, same, digest }
    }
}
