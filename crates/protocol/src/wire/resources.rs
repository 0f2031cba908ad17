//! Defines the response of `GET /v1/resources`: what each data node uses now, and after the coordinator's current plan.

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, Revision};

/// The memory, disk and load of the data nodes.
///
/// Each request runs the planner, and counts against the limit for plans. To monitor memory and disks, use the metrics instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Resources {
    /// The revision that the plan is based on.
    pub base_revision: Revision,
    /// The number of migrations in flight, plus the moves of the plan.
    pub moves: u64,
    /// Whether load is in microseconds of work per second. Otherwise it is in thousandths of a request per second, since some
    /// data node reports no times.
    pub load_is_time: bool,
    /// All data nodes, sorted by id.
    pub nodes: Vec<NodeResources>,
}

/// The resources of one data node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct NodeResources {
    /// The node's id.
    pub id: NodeId,
    /// In bytes, of the machine or the cgroup. Null if the node reports no memory.
    pub memory: Option<ResourceUse>,
    /// In bytes, of the file system or of `capacity_bytes`, whichever has less left. Null if the node has neither.
    pub disk: Option<ResourceUse>,
    /// Null if the cluster is nearly idle, or if the node takes no part in balancing.
    pub load: Option<ResourceUse>,
}

impl NodeResources {
    /// Creates the entry of a node that has reported nothing.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self { id, memory: None, disk: None, load: None }
    }
}

/// A node's use of one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ResourceUse {
    /// What is in use now.
    pub used: u64,
    /// The estimate for the time after the moves.
    pub planned: u64,
    /// What the node has. For load, its share of the cluster's.
    pub total: u64,
    /// The watermark. For load, `start_imbalance` times the share.
    pub limit: u64,
}
