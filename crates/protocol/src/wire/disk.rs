//! API types for stalled disks. Each data node reports how slow its disk is, and the leader responds with how slow the others'
//! are. A node whose disk is far slower declares it stalled.

use serde::{Deserialize, Serialize};

use super::lenient;

/// The state of a data node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct DiskReport {
    /// The longest wait for a read, write or sync in the last 10 s, including the calls that have not returned.
    #[serde(deserialize_with = "lenient::count")]
    pub slowest_ms: u64,
    /// Whether the disk hangs, or is far slower than those of the other data nodes. The node then also reports its copies as
    /// failing, with the cause `stalled`.
    pub stalled: bool,
    /// The slow call with its file, at most 256 bytes. Empty while the disk is fast.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

impl DiskReport {
    /// A call that takes this long counts as hung. Primaries drop a silent replica much earlier.
    pub const HUNG_MS: u64 = 2_500;
}
