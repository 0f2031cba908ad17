//! API types for a *verification*: an operator's request that the data nodes scrub their copies now.

use serde::{Deserialize, Serialize};

use super::{CopyIntegrity, DisplacedAction, Time};
use crate::ids::{NodeId, ShardId};

/// The request body of `POST /v1/verifications`. It gets 409 while 16 verifications are running, or while the cluster's
/// `command_version` is below 8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct VerificationRequest {
    /// The shard to verify. If absent, all shards are verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<ShardId>,
    /// Also remove the deleted and overwritten rows from each copy's files. It needs `command_version` 11.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compact: bool,
    /// Restore or discard the displaced rows of those shards, and verify no copy. It needs the role `admin`, and `command_version` 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced: Option<DisplacedAction>,
}

/// The state of a verification. The first variant that applies is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(rename_all = "snake_case")]
pub enum VerificationStatus {
    /// Data nodes are still reading their copies.
    #[default]
    Running,
    /// Rows are still damaged, are lost, or differ between copies; or a damaged file is not replaced yet.
    Damaged,
    /// Some copies could not be verified.
    Incomplete,
    /// Damage was found, and none is left.
    Repaired,
    /// No damage was found.
    Intact,
}

/// The progress or the result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Verification {
    /// The verification's id.
    pub id: u64,
    /// The shard, or null for all shards.
    pub shard: Option<ShardId>,
    /// Present and true if it compacts the copies. A copy then counts as verified only once it is compacted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compact: bool,
    /// Present if it handles displaced rows. `copies` then counts the files that are left, and `unverified_nodes` has their nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced: Option<DisplacedAction>,
    /// `running`, or the result. An ended verification is `damaged` while `damaged_files` is above 0.
    pub status: VerificationStatus,
    /// When it was requested.
    pub created_at: Time,
    /// The number of copies to verify.
    pub copies: u64,
    /// The number of copies that were read to the end, and compared.
    pub verified_copies: u64,
    /// Up to 8 data nodes that are still reading.
    pub waiting_for: Vec<NodeId>,
    /// Up to 8 data nodes that are down, can't verify, or could not read, compare or compact a copy.
    pub unverified_nodes: Vec<NodeId>,
    /// The rows that were found damaged or missing while it ran.
    pub found_rows: u64,
    /// The rows that were repaired while it ran.
    pub repaired_rows: u64,
    /// The files that were found damaged or missing while it ran.
    pub found_files: u64,
    /// The files that were replaced while it ran.
    pub repaired_files: u64,
    /// The rows that still waited for a good copy at its end.
    pub damaged_rows: u64,
    /// The rows that no copy had at its end.
    pub lost_rows: u64,
    /// The rows that differed between copies at its end.
    pub differing_rows: u64,
    /// The damaged files of these shards and their nodes that are not replaced now. Not replicated.
    #[serde(default)]
    pub damaged_files: u64,
    /// Up to 100 copies of these shards that have such files, or damaged, lost or differing rows now. Not replicated.
    pub damage: Vec<DamagedCopy>,
}

/// A data node's report about a damaged copy. Its counters start at 0 with the node's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DamagedCopy {
    /// The data node.
    pub node: NodeId,
    /// Its report.
    #[serde(flatten)]
    pub copy: CopyIntegrity,
}

impl DamagedCopy {
    /// Combines a report with its sender.
    pub fn new(node: NodeId, copy: CopyIntegrity) -> Self {
        Self { node, copy }
    }
}
