//! API types for the checkpoints that a data node receives when it registers.
//!
//! A shard's *checkpoint* is a write position that every in-sync copy has reached. So if one of the node's in-sync copies is
//! behind the checkpoint, the node's disk must have been rolled back to an earlier state.

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, Position, ShardId};

/// The `error` of a `lost` report whose copy exists, but is older than the shard's acknowledged writes.
pub const SET_BACK: &str = "set_back";

/// The `error` of a report in which a primary yields its role to a copy with a longer log. `in_sync_set` names only that copy.
pub const PEER_AHEAD: &str = "peer_ahead";

/// The `checkpoints` field of a registration response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Checkpoints {
    /// The highest `stored_incarnation` that this store has sent in a heartbeat, or 0 if it has sent none.
    #[serde(default)]
    pub stored_incarnation: Incarnation,
    /// A checkpoint for each initialized shard whose in-sync set includes the node, sorted by shard id.
    #[serde(default)]
    pub shards: Vec<Checkpoint>,
}

/// A position that every in-sync copy of a shard is known to have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Checkpoint {
    /// The shard's id.
    pub shard: ShardId,
    /// Every in-sync copy has persisted the writes up to this position. (0, 0) if none is known.
    pub position: Position,
}

impl Checkpoint {
    /// Creates a checkpoint for `shard`.
    #[must_use]
    pub fn new(shard: ShardId, position: Position) -> Self {
        Self { shard, position }
    }
}
