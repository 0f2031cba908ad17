//! API types about data nodes. They describe a node as clients see it. Some of the types are parts of a heartbeat.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Time, lenient};
use crate::ids::{CollectionId, Epoch, Incarnation, NodeId, Revision, ShardId, Thousandths};

/// The scheduling state that the operator has requested for a data node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Intent {
    /// The node may receive copies.
    #[default]
    Schedulable,
    /// The node's copies are being moved to other nodes.
    Draining,
    /// The node has no copies and receives none.
    Drained,
    /// The node is expected to be unavailable. Its primary roles are handed over, but its copies are not rebuilt.
    Maintenance,
}

/// Liveness of a data node. `alive` and `down` are committed; `suspect` is only the leader's observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NodeStatus {
    /// The node's lease is valid, or is assumed to be.
    Alive,
    /// The node's heartbeats are late, or a new leader has received none yet. This status is not replicated, so only the leader
    /// knows it.
    Suspect,
    /// The node's lease has expired, and the cluster has declared it down.
    Down,
}

/// A data node as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The `host:port` at which the node serves requests.
    pub addr: String,
    /// The random id of the node's data directory.
    pub store_id: String,
    /// The node's zone: a failure domain that contains racks.
    pub zone: Option<String>,
    /// The node's rack: a failure domain that contains nodes.
    pub rack: Option<String>,
    /// Arbitrary labels, set by the operator.
    pub labels: BTreeMap<String, String>,
    /// The node's weight: its share of copies relative to other nodes.
    pub capacity: Thousandths,
    /// Maximum number of bytes that the node may store.
    pub capacity_bytes: Option<u64>,
    /// The node's liveness. `suspect` appears only in responses that include the leader's observations. Watches and stale reads
    /// from followers never show it.
    pub status: NodeStatus,
    /// The scheduling state that the operator has requested.
    pub intent: Intent,
    /// Identifies the current run of the node's process.
    pub incarnation: Incarnation,
    /// The shards assigned to the node as primary, replica or learner, in ascending order.
    pub shards: Vec<ShardId>,
    /// Number of shards for which the node is the primary.
    pub primaries: u64,
    /// Total size of the copies that the node has reported. Not replicated, so it may be null.
    pub size_bytes: Option<u64>,
    /// When the leader last received a heartbeat from the node. Not replicated, so it may be null.
    pub last_heartbeat: Option<Time>,
    /// Whether gossip reports the node as alive with its registered store. Not replicated, so it may be null. If this is true
    /// while the status is `down`, the node reaches other nodes but not the leader, and the rebuilding of its copies is delayed.
    #[serde(default)]
    pub heard_by_gossip: Option<bool>,
    /// The revision of the last change to this record.
    pub revision: Revision,
}

/// A shard copy that a node lists in its heartbeat.
///
/// Sizes, counts and rates may be fractional, and are rounded. `null`, `NaN`, `Infinity` and negative numbers mean unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeldShard {
    /// The shard's id.
    pub id: ShardId,
    /// Epoch of the copy's last write.
    pub epoch: Epoch,
    /// Sequence number of the copy's last write, or 0 if there is none.
    pub position: u64,
    /// Size of the copy on disk.
    #[serde(default, deserialize_with = "lenient::count")]
    pub size_bytes: u64,
    /// Number of vectors in the copy.
    #[serde(default, deserialize_with = "lenient::count")]
    pub vectors: u64,
    /// Reads per second since the last heartbeat, rounded to three decimal places.
    #[serde(default, deserialize_with = "lenient::rate")]
    #[cfg_attr(feature = "schema", schemars(with = "f64"))]
    pub reads_per_s: Thousandths,
    /// Writes per second since the last heartbeat, rounded to three decimal places.
    #[serde(default, deserialize_with = "lenient::rate")]
    #[cfg_attr(feature = "schema", schemars(with = "f64"))]
    pub writes_per_s: Thousandths,
    /// Whether the copy is being filled. If so, its content may be inconsistent, and `position` is 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", deserialize_with = "lenient::or_default")]
    pub filling: bool,
    /// Whether the copy is assigned as primary but has not persisted its new epoch yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", deserialize_with = "lenient::or_default")]
    pub begins: bool,
}

/// A data node's memory, within the limits of its machine and its cgroups. A node omits it unless it knows both sizes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MemoryReport {
    /// What the node can still allocate, including the caches that the kernel can reclaim.
    #[serde(deserialize_with = "lenient::count")]
    pub available_bytes: u64,
    /// Used plus available bytes. The leader ignores a report in which this is 0.
    #[serde(deserialize_with = "lenient::count")]
    pub total_bytes: u64,
    /// Whether copies take this memory. If so, a new copy must fit below the memory watermark.
    #[serde(default, deserialize_with = "lenient::or_default")]
    pub holds_copies: bool,
    /// How much of it the copies of each collection take. If no node lists a collection, its copies take their `size_bytes`.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "lenient::or_default")]
    pub collections: Vec<CollectionMemory>,
}

impl MemoryReport {
    /// Creates the report of a node that reads its copies from disk.
    #[must_use]
    pub fn new(available_bytes: u64, total_bytes: u64) -> Self {
        Self { available_bytes, total_bytes, holds_copies: false, collections: Vec::new() }
    }
}

/// The memory that a data node's copies of one collection take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CollectionMemory {
    /// The collection's id.
    pub id: CollectionId,
    /// The copies' memory, divided by their `size_bytes`, and rounded to three decimal places.
    #[serde(deserialize_with = "lenient::rate")]
    #[cfg_attr(feature = "schema", schemars(with = "f64"))]
    pub ratio: Thousandths,
}

impl CollectionMemory {
    /// Creates an entry.
    #[must_use]
    pub fn new(id: CollectionId, ratio: Thousandths) -> Self {
        Self { id, ratio }
    }
}

/// The disk space that a data node's copies of one collection take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CollectionDisk {
    /// The collection's id.
    pub id: CollectionId,
    /// The copies' files, with garbage and indexes, divided by their `size_bytes`, and rounded to three decimal places.
    #[serde(default, deserialize_with = "lenient::rate")]
    #[cfg_attr(feature = "schema", schemars(with = "f64"))]
    pub ratio: Thousandths,
}

impl CollectionDisk {
    /// Creates an entry.
    #[must_use]
    pub fn new(id: CollectionId, ratio: Thousandths) -> Self {
        Self { id, ratio }
    }
}

/// The searches of one copy since the last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SearchTime {
    /// The shard's id.
    pub shard: ShardId,
    /// Searches per second, rounded to three decimal places. The copy's `reads_per_s` includes them.
    #[serde(default, deserialize_with = "lenient::rate")]
    #[cfg_attr(feature = "schema", schemars(with = "f64"))]
    pub searches_per_s: Thousandths,
    /// The microseconds of work per second that they took, without any time in a queue. One busy core is 1,000,000.
    #[serde(default, deserialize_with = "lenient::count")]
    pub us_per_s: u64,
}

impl SearchTime {
    /// Creates an entry.
    #[must_use]
    pub fn new(shard: ShardId, searches_per_s: Thousandths, us_per_s: u64) -> Self {
        Self { shard, searches_per_s, us_per_s }
    }
}

/// The request body of `PATCH /v1/nodes/{id}`. Absent and null fields are left unchanged.
///
/// The labels that it changes outlast the node's registrations. A registration that gives one of the other fields overrides it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct PatchNodeRequest {
    /// The node's weight: its share of copies relative to other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Thousandths>,
    /// The node's zone: a failure domain that contains racks. An empty string clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's rack: a failure domain that contains nodes. An empty string clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Arbitrary labels. They replace all existing labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
}
