//! The recorded history of a run, which is the input of the checkers.
//!
//! All times are event numbers. They come from one counter per run, which starts at 1 and increases with each call and each
//! return, so they are unique. `a` happened before `b` if `a` returned at a lower number than `b` was called. Records may be in
//! any order.
//!
//! Rules for the recorder:
//! 1. Each value is used for only one write (and its retries with the same idempotency key), so a value identifies its write.
//! 2. A process has at most one operation in flight.
//! 3. An outcome is [`WriteOutcome::Refused`] only if the cluster rejected the write with a response that a retry would also get.
//!    It is [`WriteOutcome::NotDone`] only if the request certainly had no effect. Otherwise it is unknown.
//! 4. A data write is one call with all its attempts, as an application sees it. An acknowledged one has one effect within its span,
//!    and one that is not done has none. A record for each attempt would hide a late one, since its outcome is unknown.
//! 5. A data delete is a write of [`DELETED`].

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, Revision, ShardId};
use serde::{Deserialize, Serialize};

/// An event number.
pub type Event = u64;

/// The value of a data write that deletes its key. Unlike other values, it may repeat. Only `wgl::check_data` and
/// `data::check_read_back` support it.
pub const DELETED: &str = "(deleted)";

/// When an operation was called and when it returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Span {
    /// Before the request was sent.
    pub call: Event,
    /// After the response was read, or the client gave up.
    pub returned: Event,
}

impl Span {
    /// Creates the span from `call` to `returned`.
    #[must_use]
    pub const fn new(call: Event, returned: Event) -> Self {
        Self { call, returned }
    }
}

/// A client's operation on a register of the control cluster. A register is a row that holds one value, such as a node's label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataOp {
    /// The client.
    pub process: u32,
    /// When the operation ran.
    pub span: Span,
    /// The register.
    pub key: String,
    /// The operation and its outcome.
    pub act: MetadataAct,
}

/// An operation on a metadata register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataAct {
    /// A write.
    Write {
        /// The new value.
        value: String,
        /// The row revision that the write is conditional on.
        if_match: Option<Revision>,
        /// The idempotency key. Requests with the same key are retries of one write.
        idempotency: Option<String>,
        /// The outcome.
        outcome: WriteOutcome,
    },
    /// A read.
    Read {
        /// The requested consistency.
        consistency: Consistency,
        /// The result, or `None` if the read failed.
        answer: Option<MetadataRead>,
    },
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// As of some moment between call and return.
    Linearizable,
    /// As of any moment before the return.
    Stale,
}

/// The result of a metadata read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataRead {
    /// The register's value, or `None` before its first write.
    pub value: Option<String>,
    /// The row's revision, or 0 if there is no row. Changes to other fields of the row also increase it.
    pub row_revision: Revision,
    /// The revision of the state that served the read.
    pub cluster_revision: Revision,
}

/// The outcome of a metadata write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOutcome {
    /// The write took effect.
    Acknowledged {
        /// The write's revision.
        revision: Revision,
    },
    /// The cluster rejected the write. It will never take effect.
    Refused {
        /// The error code.
        code: String,
    },
    /// The write may have taken effect or may still do so, at most once.
    Unknown,
    /// This request had no effect, and never will.
    NotDone,
}

/// A client's operation on a key at the data nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataOp {
    /// The client.
    pub process: u32,
    /// When the operation ran.
    pub span: Span,
    /// The key's shard at bootstrap, so that a split does not divide the key's history.
    pub shard: ShardId,
    /// The key.
    pub key: String,
    /// For a write, the client or the forwarding node whose later writes fence it once it is given up (`given_up.rs`). `None`
    /// if nothing does.
    pub writer: Option<u64>,
    /// The operation and its outcome.
    pub act: DataAct,
}

/// An operation on a data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataAct {
    /// A write.
    Write {
        /// The new value.
        value: String,
        /// The outcome.
        outcome: DataWriteOutcome,
    },
    /// A read from the primary, with its result, or `None` if it failed.
    Read(Option<DataRead>),
}

/// The outcome of a data write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataWriteOutcome {
    /// The write is on every in-sync copy.
    Acknowledged {
        /// The primary that acknowledged it, even if another node forwarded the response.
        by: NodeId,
        /// The write's position, which includes the epoch of the acknowledgement.
        position: Position,
    },
    /// The write may have taken effect or may still do so, at most once.
    Unknown,
    /// The write had no effect, and never will.
    NotDone,
}

/// The result of a data read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRead {
    /// The primary that served the read.
    pub by: NodeId,
    /// The epoch under which it served the read.
    pub epoch: Epoch,
    /// The key's value, or `None` before its first write and after a delete.
    pub value: Option<String>,
    /// The position of the write that was read, if the response includes it.
    pub position: Option<Position>,
}

/// Everything that one watch delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRecord {
    /// Identifies the watch in a trace.
    pub stream: u32,
    /// The map's generation in the first response.
    pub generation: u64,
    /// The items, in order of arrival.
    pub items: Vec<WatchItem>,
}

/// A message of a watch, or a request of its watcher.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchItem {
    /// The watcher requested all changes after this revision. It does so at the start and on each reconnect.
    From(Revision),
    /// The whole state at this revision. Later items continue from it.
    Snapshot(Revision),
    /// The changes of one log entry.
    Change(Change),
    /// The watch has delivered all changes up to this revision.
    Bookmark(Revision),
    /// The watch can't continue: the watcher has to read the whole state again (410).
    Compacted,
}

/// The changes of one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The entry's index.
    pub revision: Revision,
    /// A digest of each change, in order.
    pub digests: Vec<u64>,
}

/// An observation of a control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// When the observation was made.
    pub at: Event,
    /// The node's Raft id, which identifies its data directory rather than its name.
    pub raft_id: u64,
    /// What was observed.
    pub seen: Seen,
}

/// What was observed at a control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seen {
    /// The node considered itself the leader of this term.
    Leads {
        /// The term.
        term: u64,
    },
    /// The node's Raft state.
    Standing(Standing),
    /// The node applied an entry.
    Applied {
        /// The entry's index.
        index: u64,
        /// A digest of the entry's term and content.
        digest: u64,
    },
    /// The node's state after applying all entries up to `index`.
    State {
        /// The index of the last applied entry.
        index: u64,
        /// A hash of the whole replicated state.
        hash: u64,
    },
}

/// A control node's term, vote and log indices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Counts the starts of its process.
    pub run: u32,
    /// The term of its vote.
    pub term: u64,
    /// The node that it voted for in that term. None if it did not vote, or follows the term's leader.
    pub vote: Option<u64>,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// The last log index that is durable on disk.
    pub durable: u64,
    /// Whether this run has served a linearizable read. Until then, its commit index may be behind the previous run's, since Raft
    /// keeps that index in memory.
    pub caught_up: bool,
}
