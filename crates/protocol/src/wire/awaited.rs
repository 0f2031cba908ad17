//! API types that show what a shard or a migration is waiting for: reports from data nodes, or an operator's choice among copies.

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, NodeId};

/// A message that a data node must send before a shard or a migration can make progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AwaitedReport {
    /// The data node that must send the message.
    pub node: NodeId,
    /// The expected field of a report (`done`, `in_sync_set` or `retired`), or `heartbeat`.
    pub report: String,
    /// A human-readable description that names the node, the message and when it is due.
    pub detail: String,
}

impl AwaitedReport {
    /// Creates an entry for a `report` that is expected from `node`.
    pub fn new(node: NodeId, report: &str, detail: String) -> Self {
        Self { node, report: report.to_owned(), detail }
    }
}

/// A copy that an operator could force to become the primary. A higher `(epoch, position)` is newer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Candidate {
    /// The data node that has the copy.
    pub node: NodeId,
    /// The epoch of the copy's last write.
    pub epoch: Epoch,
    /// The number of that write.
    pub position: u64,
    /// The number of vectors in the copy.
    pub vectors: u64,
}

impl Candidate {
    /// Describes the copy that `node` has reported.
    pub fn new(node: NodeId, held: &super::HeldShard) -> Self {
        Self { node, epoch: held.epoch, position: held.position, vectors: held.vectors }
    }
}

/// A copy that has rows but no log position, because it was salvaged from damaged files or its fill has not ended. It may lack any
/// write, so it may have deleted rows and outdated values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PartialCopy {
    /// The data node that has the copy.
    pub node: NodeId,
    /// The number of rows in the copy, without those that are known to be damaged or lost.
    pub intact_rows: u64,
    /// Whether the copy is known to be damaged, and not only half filled.
    pub damaged: bool,
}

impl PartialCopy {
    /// Describes a copy that is not known to be damaged.
    pub fn new(node: NodeId, intact_rows: u64) -> Self {
        Self { node, intact_rows, damaged: false }
    }
}
