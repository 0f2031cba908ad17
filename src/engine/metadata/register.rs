//! What every command that registers a data node carries.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, Thousandths};
use serde::{Deserialize, Serialize};

/// A data node's registration (docs/reference/data-node-contract.md).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Register {
    /// The node's id.
    pub node: NodeId,
    /// The address that it serves on.
    pub addr: String,
    /// Its data directory's id.
    pub store_id: String,
    /// Failure domain above racks.
    pub zone: Option<String>,
    /// Failure domain above nodes.
    pub rack: Option<String>,
    /// Free text.
    pub labels: BTreeMap<String, String>,
    /// If absent, a known node keeps its capacity and a new node gets 1.
    pub capacity: Option<Thousandths>,
    /// The number of bytes that it may store.
    pub capacity_bytes: Option<u64>,
    /// Allows replacing a store that held the last in-sync copy of a shard.
    pub accept_data_loss: bool,
    /// For a new store under an existing node id: the incarnation whose lease the leader has waited out. Apply rejects the
    /// command if the incarnation has changed since.
    pub lease_over_of: Option<Incarnation>,
    /// Rejected if the row is at another revision or does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_match: Option<Revision>,
}
