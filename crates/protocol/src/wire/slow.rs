//! API types for slow data nodes. Primaries report the peers that they keep waiting for, and the leader decides which node is slow.

use serde::{Deserialize, Serialize};

use super::lenient;
use crate::ids::NodeId;

/// A data node that the reporter's primaries have waited for far more than for their other peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SlowPeer {
    /// The node's id.
    pub node: NodeId,
    /// The share of the last 20 s in which a primary waited for this node alone, from 0 to 100.
    #[serde(default, deserialize_with = "lenient::count")]
    pub percent: u64,
}

impl SlowPeer {
    /// The maximum number of slow nodes in a heartbeat, and in its response.
    pub const MAX_LISTED: usize = 8;

    /// Creates a report about `node`.
    #[must_use]
    pub fn new(node: NodeId, percent: u64) -> Self {
        Self { node, percent }
    }
}

/// The state of a data node that is slow, or is set aside because it was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SlowState {
    /// Whether the node hands over its primaries, and leaves the in-sync sets that have enough other members.
    pub set_aside: bool,
    /// The evidence, and when the node returns or why it is not set aside.
    pub detail: String,
}

impl SlowState {
    /// Creates a value from its fields.
    #[must_use]
    pub fn new(set_aside: bool, detail: String) -> Self {
        Self { set_aside, detail }
    }
}
