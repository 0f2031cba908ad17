//! Wire types that explain the placement of a shard's copies.

use serde::{Deserialize, Serialize};

use super::{MigrationKind, Move, Phase, Role};
use crate::ids::{Epoch, MigrationId, NodeId, Revision, ShardId};

/// The response of `GET /v1/shards/{id}/explain`: why each copy is on its node, and whether each node is eligible for a copy.
///
/// The `code` fields are stable and are listed in docs/concepts/placement.md. The `detail` fields are human-readable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Explanation {
    /// The shard's id.
    pub shard: ShardId,
    /// The shard's epoch.
    pub epoch: Epoch,
    /// The revision that the explanation was computed from.
    pub revision: Revision,
    /// Whether the explanation accounts for the sizes that data nodes report. False for a stale read from a follower.
    pub from_leader: bool,
    /// A human-readable summary.
    pub summary: String,
    /// The shard's copies, in the order primary, replicas, learners, retiring copies.
    pub copies: Vec<CopyExplained>,
    /// All registered data nodes, sorted by id.
    pub nodes: Vec<NodeExplained>,
    /// The shard's migration, if it has one.
    pub pending: Option<PendingMigration>,
    /// The moves that the coordinator currently plans for this shard, in order.
    pub next: Vec<Move>,
    /// Everything that prevents a further move from being planned, or a planned move from starting.
    pub waits: Vec<Reason>,
}

/// A reason, as a code and as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Reason {
    /// A stable, machine-readable code.
    pub code: String,
    /// A human-readable description.
    pub detail: String,
}

/// Why a copy is on its node, and whether it will stay there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CopyExplained {
    /// The node that stores the copy.
    pub node: NodeId,
    /// The copy's role.
    pub role: Role,
    /// Whether the copy has every acknowledged write.
    pub in_sync: bool,
    /// How the copy was placed on the node.
    pub origin: Origin,
    /// A stable code for whether the copy will stay.
    pub code: String,
    /// A human-readable form of `code`.
    pub detail: String,
}

/// How a copy was placed on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Origin {
    /// The migration that created the copy, if there was one and its record is still retained.
    pub migration: Option<MigrationId>,
    /// A human-readable description.
    pub detail: String,
}

/// Whether a node is eligible for a copy of the shard, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeExplained {
    /// The node's id.
    pub node: NodeId,
    /// Whether the placement rules allow a copy of this shard on the node. The planner may still prefer another node.
    pub may_take: bool,
    /// The nodes whose copy this node could replace.
    pub in_place_of: Vec<NodeId>,
    /// A stable, machine-readable code for the reason.
    pub code: String,
    /// A human-readable form of `code`.
    pub detail: String,
}

/// A migration that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PendingMigration {
    /// The migration's id.
    pub id: MigrationId,
    /// The current phase.
    pub phase: Phase,
    /// The kind of migration.
    pub kind: MigrationKind,
    /// The source node, which gives up the copy or the primary role.
    pub from: Option<NodeId>,
    /// The target node, which receives the copy or the primary role.
    pub to: Option<NodeId>,
    /// Why the migration was started.
    pub reason: String,
    /// Why the migration was last reset to an earlier phase.
    pub error: Option<String>,
}
