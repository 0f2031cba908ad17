//! The record of a migration in the replicated state (docs/concepts/migration.md, "The phases").

mod sentences;

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, MigrationId, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{MigrationKind, Phase};
use serde::{Deserialize, Serialize};

use super::shard::ShardRow;
use super::versions::AWAITS_PRIMARY_REPORT;

/// A migration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationRow {
    /// Counted from 1.
    pub id: MigrationId,
    /// The shard.
    pub shard: ShardId,
    /// Its kind.
    pub kind: MigrationKind,
    /// The source. `None` for `add`.
    pub from: Option<NodeId>,
    /// The target. `None` for `remove`.
    pub to: Option<NodeId>,
    /// The shard's epoch that reports must name.
    pub epoch: Epoch,
    /// Its current phase.
    pub phase: Phase,
    /// Set in `preparing` once the target has created its empty copy.
    pub target_ready: bool,
    /// Set in `preparing` once the primary forwards writes to the target.
    pub primary_ready: bool,
    /// The target's incarnation when `preparing` began. A new incarnation resets the migration.
    pub target_incarnation: Option<Incarnation>,
    /// The revision at which `handing_over` began to revoke the primary role.
    pub taken_revision: Option<Revision>,
    /// How often it was reset to `preparing`.
    pub attempts: u32,
    /// Why it was started.
    pub reason: String,
    /// Whether an operator requested it, as opposed to the coordinator.
    pub by_operator: bool,
    /// Why it was aborted or last reset.
    pub error: Option<String>,
    /// Log time.
    pub created_ms: u64,
    /// Log time at which it first began to copy. `None` if it copies nothing, and in rows from versions without this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// Log time of the last change.
    pub updated_ms: u64,
    /// The revision of the row's last change.
    pub revision: Revision,
}

impl MigrationRow {
    /// Returns whether the migration appears in data nodes' assignments. It does while it runs, except after the cut-over, when
    /// only the control nodes wait for its end.
    pub fn is_told(&self, shard: &ShardRow) -> bool {
        self.has_begun() && !(self.phase == Phase::HandingOver && self.has_arrived(shard))
    }

    /// Returns whether the target is the shard's primary.
    pub fn has_arrived(&self, shard: &ShardRow) -> bool {
        self.to.is_some() && self.to == shard.primary
    }

    /// Returns whether, under `command_version`, the migration waits for the primary's report, so that no liveness verdict ends
    /// it.
    pub(super) fn awaits_primary_report(&self, command_version: u32) -> bool {
        command_version >= AWAITS_PRIMARY_REPORT
            && self.kind == MigrationKind::Move
            && self.phase == Phase::HandingOver
    }

    /// Returns whether the migration has started and not ended.
    pub fn has_begun(&self) -> bool {
        match self.phase {
            Phase::Preparing | Phase::Copying | Phase::Admitting | Phase::HandingOver => true,
            Phase::Queued | Phase::Done | Phase::Aborted => false,
        }
    }
}

/// A migration step that the leader decides. Data nodes advance migrations by [`Command::Reports`](super::Command::Reports).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "step")]
pub enum Step {
    /// Moves a queued migration to its first phase, which takes a slot.
    Start,
    /// Promotes the target, because the old primary is down or its lease for the shard has expired (1.05 leases after its last
    /// grant below `taken_revision`). Rejected unless the target is in sync and alive. If the target is already primary, the
    /// leader has observed it in that role, and the move finishes.
    CutOver,
    /// Rolls back a hand-over whose target is down or out of sync, once the leader has heard from the primary. The primary
    /// continues at a new epoch.
    TakeBack {
        /// The reason.
        error: String,
    },
    /// Aborts a migration that has not reached `handing_over`.
    Abort {
        /// The reason.
        error: String,
    },
}
