//! The result of applying a log entry.

use ruvector_cluster_protocol::ids::{CollectionId, MigrationId, NodeId, Revision, ShardId};

use super::outcome::Outcome;
use super::rows::RowId;

/// The result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effects {
    /// The outcome that is returned to the proposer.
    pub outcome: Outcome,
    /// The stored rows that were written or deleted. Always includes the head row, which holds log time.
    pub rows: Vec<RowId>,
    /// The changes for watches, ascending within each kind. Empty if nothing changed.
    pub changes: Vec<Modified>,
}

/// What a command changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Modified {
    /// The cluster was bootstrapped: all shards exist and are unassigned.
    Founded,
    /// A node's row, not counting `assigned_revision` and `assignments_revision`.
    Node(NodeId),
    /// A node was removed.
    NodeRemoved(NodeId),
    /// A shard's row.
    Shard(ShardId),
    /// A migration's row.
    Migration(MigrationId),
    /// A node's assignments.
    Assignments(NodeId),
    /// The policy, or whether it is paused.
    Policy,
    /// An event was added.
    Event(Revision, u32),
    /// A collection's row.
    Collection(CollectionId),
    /// A collection was purged, with its shards.
    CollectionRemoved(CollectionId),
}
