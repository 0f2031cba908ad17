//! The replicated record of damaged data: what the data nodes have found and repaired, and the operators'
//! requests to verify copies. Both outlast a change of leader and a restart of the data node.
//!
//! No repair depends on this state. Data nodes repair their copies by themselves.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::DisplacedAction;
use serde::{Deserialize, Serialize};

use super::Metadata;
use super::messages::UnresolvedRows;

/// What an operator has decided about displaced rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Resolution {
    Restore,
    Discard,
}

impl From<Resolution> for DisplacedAction {
    fn from(resolution: Resolution) -> Self {
        match resolution {
            Resolution::Restore => Self::Restore,
            Resolution::Discard => Self::Discard,
        }
    }
}

/// The commands about damaged data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum IntegrityChange {
    /// Starts a verification of one shard or of all. Its id is the command's revision.
    Verify { shard: Option<ShardId> },
    /// Starts a verification that also removes the deleted rows from the copies' files.
    Compact { shard: Option<ShardId> },
    /// Starts a verification that only restores or discards displaced rows.
    Resolve { shard: Option<ShardId>, displaced: Resolution },
    /// Ends a verification.
    Finish { id: Revision, result: VerificationResult },
    /// Records the counters of a node's copies. Each rise becomes an event.
    Record { node: NodeId, incarnation: Incarnation, copies: Vec<DamageRecord> },
}

/// Counts damage and repairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DamageCounts {
    pub(crate) found_rows: u64,
    pub(crate) repaired_rows: u64,
    pub(crate) found_files: u64,
    pub(crate) repaired_files: u64,
}

impl DamageCounts {
    /// Combines each counter with its counterpart in `other`.
    pub(super) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            found_rows: operation(self.found_rows, other.found_rows),
            repaired_rows: operation(self.repaired_rows, other.repaired_rows),
            found_files: operation(self.found_files, other.found_files),
            repaired_files: operation(self.repaired_files, other.repaired_files),
        }
    }
}

/// What an incarnation of a data node has found in one copy so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DamageRecord {
    /// `None` for the node's own files.
    pub(crate) shard: Option<ShardId>,
    pub(crate) counts: DamageCounts,
    pub(crate) lost_rows: u64,
    pub(crate) differing_rows: u64,
    /// The latest finding.
    pub(crate) detail: String,
    /// The first ids, as text. The proposer formats them, since escaping depends on the Unicode version.
    pub(crate) lost_ids: String,
    pub(crate) differing_ids: String,
}

/// The numbers of a copy's last [`DamageRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DamageRow {
    pub(crate) node: NodeId,
    pub(crate) shard: Option<ShardId>,
    pub(super) incarnation: Incarnation,
    pub(crate) counts: DamageCounts,
    pub(super) lost_rows: u64,
    pub(super) differing_rows: u64,
    /// The log time of the last change.
    pub(crate) at_ms: u64,
}

/// What a verification has covered, and the damage that is left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VerificationResult {
    pub(crate) copies: u64,
    pub(crate) verified_copies: u64,
    pub(crate) unverified_nodes: Vec<NodeId>,
    pub(crate) unresolved: UnresolvedRows,
}

/// A verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VerificationRow {
    pub(crate) id: Revision,
    pub(crate) shard: Option<ShardId>,
    /// It was started by [`IntegrityChange::Compact`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) compact: bool,
    /// Set if it was started by [`IntegrityChange::Resolve`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) displaced: Option<Resolution>,
    pub(crate) created_ms: u64,
    /// What was recorded for its shards while it ran.
    pub(crate) counts: DamageCounts,
    /// `None` while it runs.
    pub(crate) result: Option<VerificationResult>,
}

impl VerificationRow {
    pub(crate) fn covers(&self, shard: ShardId) -> bool {
        self.shard.is_none_or(|own| own == shard)
    }
}

/// All state of this module. Both lists are bounded, and oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct IntegrityRow {
    pub(super) verifications: Vec<VerificationRow>,
    pub(super) damage: Vec<DamageRow>,
    pub(super) total: DamageCounts,
}

impl Metadata {
    pub(crate) fn verifications(&self) -> &[VerificationRow] {
        self.tables.integrity.row().map_or(&[], |row| &row.verifications)
    }

    pub(crate) fn running_verifications(&self) -> impl Iterator<Item = &VerificationRow> {
        self.verifications().iter().filter(|row| row.result.is_none())
    }

    /// Returns the copies that were damaged most recently, oldest first.
    pub(crate) fn recorded_damage(&self) -> &[DamageRow] {
        self.tables.integrity.row().map_or(&[], |row| &row.damage)
    }

    /// Returns all damage since the cluster was bootstrapped or restored.
    pub(crate) fn total_damage(&self) -> DamageCounts {
        self.tables.integrity.row().map(|row| row.total).unwrap_or_default()
    }
}
