//! The outcome of a command: a response or a deterministic rejection. A rejection is a regular result of the state machine, not
//! a failure.

use ruvector_cluster_protocol::ids::{MigrationId, Revision};
use ruvector_cluster_protocol::wire::{Plan, ReportResult};
use serde::{Deserialize, Serialize};

use super::stored::logged::{self, List, Maybe};

/// The response of apply. The revision is the entry's log index if something changed, else that of the last change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Outcome {
    /// For `X-Cluster-Revision`.
    pub revision: Revision,
    /// The response or the rejection.
    pub result: Result<Answer, Rejection>,
}

/// The response to a successful command. Rows are as of the end of that command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "answer", deny_unknown_fields)]
#[allow(clippy::large_enum_variant, reason = "there is one per command, and it is short-lived")]
pub enum Answer {
    /// The command succeeded, and returns only the revision.
    Done,
    /// A node registered.
    Registered {
        /// The row.
        node: super::NodeRow,
    },
    /// A node was edited, or its intent was set.
    Node {
        /// The row.
        node: super::NodeRow,
    },
    /// A primary was forced, or a split was queued. For a split, the row has only the id of the new shard.
    Shard {
        /// The row.
        shard: super::ShardRow,
    },
    /// The policy or the run-time settings were set.
    Policy {
        /// The revision of the policy, or of the settings.
        revision: Revision,
    },
    /// Migrations were requested.
    Migrations {
        /// The id or rejection of each, in request order.
        started: Vec<Result<MigrationId, Rejection>>,
        /// As in the command.
        #[serde(default, skip_serializing_if = "Option::is_none", with = "Maybe::<logged::Plan>")]
        plan: Option<Plan>,
    },
    /// The leader's changes were applied.
    Coordinated {
        /// The result of each, in command order.
        changes: Vec<Result<(), Rejection>>,
    },
    /// A data node's reports were applied.
    Reported {
        /// The result of each, in request order.
        #[serde(with = "List::<logged::ReportResult>")]
        results: Vec<ReportResult>,
    },
}

/// A deterministic rejection. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(deny_unknown_fields)]
#[error("{detail}")]
pub struct Rejection {
    /// The machine-readable code.
    pub code: RejectionCode,
    /// What was wrong, and what to do.
    pub detail: String,
}

/// Rejection codes. Only api/error.rs maps them to HTTP statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejectionCode {
    /// The cluster is not bootstrapped yet, or a bootstrap found it already bootstrapped.
    Founding,
    /// No such node, shard or migration.
    NotFound,
    /// The row is at another revision.
    PreconditionFailed,
    /// The request is well-formed but can't be executed.
    Invalid,
    /// The same Idempotency-Key with another body.
    KeyReused,
    /// The old store's lease may still be valid.
    NodeAlive,
    /// The last in-sync copy would be lost.
    LastCopy,
    /// The node still holds copies.
    HoldsShards,
    /// The shard has a migration already.
    AlreadyMigrating,
    /// The shard is at another epoch.
    StaleEpoch,
    /// The migration is in another phase.
    StalePhase,
    /// The node has another incarnation.
    StaleIncarnation,
    /// The in-sync set has another version.
    StaleVersion,
    /// The migration can no longer be cancelled.
    TooLate,
    /// The request conflicts with the state in some other way.
    Conflict,
    /// The cluster was restored from a backup and waits to be resumed.
    Suspended,
    /// Some data nodes have not reported since the restore.
    NodesMissing,
}

impl RejectionCode {
    /// Returns the code as it appears in problem responses and report results.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Founding => "founding",
            Self::NotFound => "not_found",
            Self::PreconditionFailed => "precondition_failed",
            Self::Invalid | Self::KeyReused => "invalid",
            Self::NodeAlive => "node_alive",
            Self::LastCopy => "last_copy",
            Self::HoldsShards => "holds_shards",
            Self::AlreadyMigrating => "already_migrating",
            Self::StaleEpoch => "stale_epoch",
            Self::StalePhase => "stale_phase",
            Self::StaleIncarnation => "stale_incarnation",
            Self::StaleVersion => "stale_version",
            Self::TooLate => "too_late",
            Self::Conflict => "conflict",
            Self::Suspended => "suspended",
            Self::NodesMissing => "nodes_missing",
        }
    }
}
