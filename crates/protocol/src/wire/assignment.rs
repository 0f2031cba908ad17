//! Wire types for the shard assignments that the control nodes give to a data node.

use serde::{Deserialize, Serialize};

use super::{AssignedCollection, AssignedSplits, CompleteCopies, MigrationKind, Phase, Seal, lenient};
use crate::ids::{Epoch, Incarnation, MigrationId, NodeId, Revision, ShardId};

/// The role of a node's copy of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Accepts writes and serves linearizable reads.
    Primary,
    /// A full copy that is not the primary.
    Replica,
    /// A new copy that is still being filled.
    Learner,
    /// A copy that the node must delete.
    Retiring,
}

/// One copy of an assigned shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CopyInfo {
    /// The node that stores the copy.
    pub node: NodeId,
    /// The node's address.
    pub addr: String,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// The copy's role.
    pub role: Role,
    /// Whether the cluster has declared the node down.
    pub down: bool,
}

/// A node and its address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeAddr {
    /// The node's id.
    pub node: NodeId,
    /// The node's address.
    pub addr: String,
}

/// The active migration of an assigned shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AssignedMigration {
    /// The migration's id. Reports about the migration must include it.
    pub id: MigrationId,
    /// The current phase.
    pub phase: Phase,
    /// The kind of migration.
    pub kind: MigrationKind,
    /// The in-sync copy that the target pulls chunks from.
    pub source: Option<NodeAddr>,
    /// The copy that is being filled, or that receives the primary role.
    pub target: Option<NodeAddr>,
}

/// A node's assignment for one shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Assignment {
    /// The shard's id.
    pub shard: ShardId,
    /// The shard's epoch.
    pub epoch: Epoch,
    /// Whether the shard is being initialized. True from its first assignment until the cluster accepts the primary's first
    /// in-sync set.
    pub founding: bool,
    /// The role of this node's copy.
    pub role: Role,
    /// Version of `in_sync`.
    pub in_sync_version: u64,
    /// The nodes whose copies have every acknowledged write.
    pub in_sync: Vec<NodeId>,
    /// The primary acknowledges no write while `in_sync` has fewer members. Absent if it is 1. It rises only under a
    /// primary whose node declares `shard_minimums`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_in_sync: Option<u32>,
    /// Present while the shard is below `min_in_sync`, and copies outside `in_sync` have every acknowledged write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Box<CompleteCopies>>,
    /// All copies except retiring ones. This node's own copy is listed even if it is retiring.
    pub copies: Vec<CopyInfo>,
    /// The shard's active migration, if any.
    pub migration: Option<AssignedMigration>,
}

/// The response of `GET /v1/nodes/{id}/assignments`.
///
/// The request is a long poll for changes after the revision `since`, or a stream with `Accept: text/event-stream`. Without
/// `since`, it returns at once. With `delta=true`, it gets 410 if the changes were compacted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "FullAssignments"))]
pub struct AssignmentsResponse {
    /// The cluster's generation. A node must ignore the response if it has seen a higher one.
    pub generation: u64,
    /// The node sends this as `since` in its next request, and as `installed_revision` once it has installed the assignments.
    pub revision: Revision,
    /// The node's id.
    pub node: NodeId,
    /// The node's current incarnation. If it differs from the caller's, the caller must register again.
    pub incarnation: Incarnation,
    /// Whether `assignments` is the complete set, rather than the changes. It may be true even if the node requested a delta.
    pub full: bool,
    /// The assignments, sorted by shard id.
    pub assignments: Vec<Assignment>,
    /// If `full` is false: the shards that are no longer assigned to the node.
    pub removed: Vec<ShardId>,
    /// An entry for each shard in `assignments` that has cuts or is being divided.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<AssignedSplits>,
    /// An opaque id of the state that these assignments come from. A node returns it when it polls or
    /// registers, so that the control nodes can detect that they were rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_id: Option<String>,
    /// A primary acknowledges writes only while its in-sync set has this many members. Absent if it is 1.
    /// It applies to all of the node's shards of `default`, also in a delta.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_in_sync: Option<u32>,
    /// The mode of `default`. Absent before command version 13, when no shard has a minimum of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_in_sync_mode: Option<super::MinInSyncMode>,
    /// The collection of each shard in `assignments`. A shard that is not listed belongs to `default`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub collections: Vec<AssignedCollection>,
}

/// Member of a proposed in-sync set.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InSyncMember {
    /// The node's id.
    pub node: NodeId,
    /// The node's incarnation, as known to the primary.
    pub incarnation: Incarnation,
}

/// The in-sync set that a primary proposes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InSyncProposal {
    /// The `in_sync_version` that the proposal is based on.
    pub if_version: u64,
    /// The complete new set, including the primary.
    pub members: Vec<InSyncMember>,
}

/// A data node's report about one shard.
///
/// If a report sets several of `retired`, `lost`, `in_sync_set`, `error` and `done`, only the first in this list takes effect.
/// `done`, `error`, `bytes_done` and `bytes_total` need a `migration`. Three combinations are exempt from both rules:
///
/// - `lost` with `error: "set_back"` reports a rolled-back disk.
/// - `lost` with `error: "create_failed"`, from the primary of an initializing shard, starts another epoch.
/// - `in_sync_set` with `error: "peer_ahead"` hands the primary role to the set's only member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Report {
    /// The shard's id.
    pub shard: ShardId,
    /// The shard's epoch, as known to the node.
    pub epoch: Epoch,
    /// The migration that the report refers to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<MigrationId>,
    /// The migration phase that the report refers to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,
    /// Whether the node has finished its part of the phase.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", deserialize_with = "lenient::or_default")]
    pub done: bool,
    /// Bytes copied so far. Not replicated.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "lenient::optional_count")]
    pub bytes_done: Option<u64>,
    /// Total bytes to copy. Not replicated.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "lenient::optional_count")]
    pub bytes_total: Option<u64>,
    /// Sequence number of the copy's last write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// An error code. `gap` and `no_answer` reset the migration to `preparing`. Any other, such as `damaged_chunks`, aborts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the node has deleted its retiring copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", deserialize_with = "lenient::or_default")]
    pub retired: bool,
    /// Whether the copy is missing or unreadable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", deserialize_with = "lenient::or_default")]
    pub lost: bool,
    /// A new in-sync set, proposed by the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_sync_set: Option<InSyncProposal>,
    /// With an unchanged `in_sync_set`, while the assignment has `complete`: the end of the primary's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seal: Option<Seal>,
}

impl Report {
    /// Creates an empty report for `shard`.
    pub fn new(shard: ShardId, epoch: Epoch) -> Self {
        Self {
            shard,
            epoch,
            migration: None,
            phase: None,
            done: false,
            bytes_done: None,
            bytes_total: None,
            position: None,
            error: None,
            retired: false,
            lost: false,
            in_sync_set: None,
            seal: None,
        }
    }
}

/// The request body of `POST /v1/nodes/{id}/reports`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReportsRequest {
    /// The incarnation that the node received at registration.
    pub incarnation: Incarnation,
    /// The reports. Each is accepted or rejected independently.
    pub reports: Vec<Report>,
}

/// The result of one report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReportResult {
    /// Whether the report was committed. A report with only byte counts is accepted without a commit.
    pub accepted: bool,
    /// Why the report was rejected: `stale_epoch`, `stale_phase`, `stale_incarnation`, `stale_version`, or another code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// The response of `POST /v1/nodes/{id}/reports`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReportsResponse {
    /// The revision of the shard map.
    pub revision: Revision,
    /// One result per report, in request order.
    pub results: Vec<ReportResult>,
}
