//! Defines how much free disk space a data node needs to write a copy again, for a split or a compaction.

use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// Returns the free disk space that a node needs to split a copy with `size_bytes` of keys and values. The
/// leader and the data nodes both apply this rule, so the leader starts no split that a node would refuse.
///
/// The factor covers the rows, their framing and a saved index. The rest is a reserve for the other copies.
#[must_use]
pub const fn split_space_bytes(size_bytes: u64) -> u64 {
    size_bytes.saturating_mul(3).saturating_add(16 << 20)
}

/// A copy whose deleted and overwritten rows stay on disk, because its compaction lacks free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BlockedCompaction {
    /// The shard's id.
    pub shard: ShardId,
    /// The total free space at which the compaction starts, in bytes.
    pub needed_bytes: u64,
}

impl BlockedCompaction {
    /// Creates the report for a copy of `shard`.
    #[must_use]
    pub fn new(shard: ShardId, needed_bytes: u64) -> Self {
        Self { shard, needed_bytes }
    }
}
