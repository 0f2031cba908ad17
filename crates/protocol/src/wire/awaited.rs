//! API responses that show what a shard or a migration is waiting for. A shard or migration may need reports from data nodes
//! before it can make progress. Each response describes the shard or migration, and lists the reports that are still missing.
//! Later versions may add fields to these types.

use serde::{Deserialize, Serialize};

use super::{Migration, Shard};
use crate::hashing::PartitionHash;
use crate::ids::{CollectionId, Epoch, NodeId, ShardId};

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

/// A shard with all fields of `GET /v1/shards`. Watch events lack `waiting_for`, `must_stop`, `into` and `split`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ShardDetails {
    /// The fields that watch events also include.
    #[serde(flatten)]
    pub shard: Shard,
    /// The shard's collection. Absent for `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionId>,
    /// The shard refuses writes while it has fewer in-sync copies. Control nodes before 0.1.18 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_in_sync: Option<u32>,
    /// Present while the shard is below `min_in_sync`, and copies outside `in_sync` have every acknowledged write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Box<super::CompleteCopies>>,
    /// The reports that the shard is waiting for, including those of its migration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<AwaitedReport>,
    /// Down data nodes that may still serve the shard, cut off from the control cluster. Stop them before you force a primary:
    /// the writes that they acknowledge are lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub must_stop: Vec<NodeId>,
    /// Only for an unavailable shard: the full copies on live nodes, newest first. Not replicated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub candidates: Vec<Candidate>,
    /// Only for an unavailable shard: the damaged and the half-filled copies on live nodes. Not replicated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partial_copies: Vec<PartialCopy>,
    /// Only for an unavailable shard: the nodes whose out-of-sync or damaged copies can't be compared with `candidates`, and may
    /// be newer. Those nodes are down or have not reported yet. Not replicated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreported: Vec<NodeId>,
    /// The shard that this one was split off from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<ShardId>,
    /// The hash of the partition that was spread when this shard was split off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<PartitionHash>,
    /// The shards that were split off from this one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub into: Vec<ShardId>,
    /// The split in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<super::Split>,
    /// Only in the response to a request for a split: the id of its new shard. After a retry, that split may have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<ShardId>,
}

impl ShardDetails {
    /// Combines a shard with the reports that it is waiting for.
    pub fn new(shard: Shard, waiting_for: Vec<AwaitedReport>) -> Self {
        Self {
            shard,
            collection: None,
            min_in_sync: None,
            complete: None,
            waiting_for,
            must_stop: Vec::new(),
            candidates: Vec::new(),
            partial_copies: Vec::new(),
            unreported: Vec::new(),
            from: None,
            spread: None,
            into: Vec::new(),
            split: None,
            requested: None,
        }
    }
}

/// A migration with all fields of `GET /v1/migrations`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MigrationDetails {
    /// The fields that watch events also include.
    #[serde(flatten)]
    pub migration: Migration,
    /// The reports that will complete the current phase.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<AwaitedReport>,
}

impl MigrationDetails {
    /// Combines a migration with the reports that it is waiting for.
    pub fn new(migration: Migration, waiting_for: Vec<AwaitedReport>) -> Self {
        Self { migration, waiting_for }
    }
}
