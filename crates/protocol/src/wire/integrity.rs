//! API types for damaged data. A data node's heartbeat reports what the node has found and repaired, and the response may ask the
//! node to verify its copies.

use serde::{Deserialize, Serialize};

use super::{DisplacedAction, DisplacedRows};
use crate::ids::ShardId;

/// What a data node has found in its copies. Counters start at 0 with the node's process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct IntegrityReport {
    /// Up to 32 copies that are or were damaged. Those that are still damaged come first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyIntegrity>,
    /// Up to 32 files of displaced rows. Those that may have acknowledged rows come first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub displaced: Vec<DisplacedRows>,
    /// The damage in the files that belong to no copy, if there was any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_files: Option<NodeFiles>,
    /// Counts the completed scrubs of single copies.
    pub scrubbed_copies: u64,
    /// Counts the bytes of keys and values that scrubs have read.
    pub scrubbed_bytes: u64,
    /// The progress of each request in the last response's `verify`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub verifying: Vec<VerifyProgress>,
}

impl IntegrityReport {
    /// The maximum length of `copies`, and of `displaced`.
    pub const MAX_COPIES: usize = 32;
}

/// The damage in a data node's own files, such as its identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct NodeFiles {
    /// Counts the files that were found damaged or missing.
    pub found_files: u64,
    /// Counts the damaged files that were replaced.
    pub repaired_files: u64,
    /// The latest finding, with the file's path. The leader keeps 512 bytes.
    pub detail: String,
}

/// The damage in one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct CopyIntegrity {
    /// The shard's id.
    pub shard: ShardId,
    /// Counts the rows that were found damaged or missing.
    pub found_rows: u64,
    /// Counts the rows that were restored from another copy.
    pub repaired_rows: u64,
    /// Counts the files that were found damaged or missing.
    pub found_files: u64,
    /// Counts the damaged files that were replaced.
    pub repaired_files: u64,
    /// The rows that now wait for a good copy. Meanwhile, this copy serves neither those rows nor searches.
    pub damaged_rows: u64,
    /// The rows that no copy has. Reading one fails, and searches skip it, until a client writes or deletes it.
    pub lost_rows: u64,
    /// The intact rows that differed from another in-sync copy in the last scrub, with no majority to decide.
    pub differing_rows: u64,
    /// Up to 8 ids of the damaged rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_ids: Vec<String>,
    /// Up to 8 ids of the lost rows. The file `lost-ids` in the directory `kept` lists all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_ids: Vec<String>,
    /// Up to 8 ids of the differing rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_ids: Vec<String>,
    /// The latest finding, with the file's path. At most 512 bytes.
    pub detail: String,
    /// The directory in which the node has kept damaged files, if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
}

impl CopyIntegrity {
    /// The maximum length of each list of ids.
    pub const MAX_IDS: usize = 8;
    /// The maximum length of `detail` and of each id, in bytes. Longer ones are truncated.
    pub const MAX_TEXT_BYTES: usize = 512;

    /// Whether any row is still damaged, lost or different from another copy.
    #[must_use]
    pub fn is_unresolved(&self) -> bool {
        self.damaged_rows > 0 || self.lost_rows > 0 || self.differing_rows > 0
    }
}

/// Asks a data node to scrub now. Responses repeat the request until it is done, and the node forgets it once they stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct VerifyRequest {
    /// Identifies the request. No two requests have the same id, even under different leaders.
    pub id: u64,
    /// The shard to verify. If absent, the node verifies all its copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<ShardId>,
    /// Also remove the deleted and overwritten rows from each copy's files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compact: bool,
    /// Handle the files of displaced rows in this way, and verify no copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced: Option<DisplacedAction>,
}

impl VerifyRequest {
    /// The maximum number of requests in a response. A node ignores the others.
    pub const MAX_PER_RESPONSE: usize = 16;

    /// Creates a request for one shard, or for all.
    #[must_use]
    pub fn new(id: u64, shard: Option<ShardId>) -> Self {
        Self { id, shard, compact: false, displaced: None }
    }
}

/// A data node's progress with a request to verify.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct VerifyProgress {
    /// The request's id.
    pub id: u64,
    /// The copies that the request covers on this node.
    pub copies: u64,
    /// The copies that are finished, including one attempt at repair. The request is done when this equals `copies`.
    pub done: u64,
    /// The finished copies that could not be read to the end, or not be compared with every other in-sync copy.
    pub incomplete: u64,
    /// The node has understood the request's `compact`. `incomplete` then also counts the copies that it could not compact.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compact: bool,
}
