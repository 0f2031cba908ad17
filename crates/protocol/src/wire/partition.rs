//! Wire types for the partitions of a collection.

use serde::{Deserialize, Serialize};

use super::{Route, RouteHealth, RouteNode};
use crate::hashing::{Partition, PartitionHash};
use crate::ids::{Epoch, Revision, ShardId};

/// A primary's report of the partition that a split of its shard would spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DominantPartition {
    /// The shard's id.
    pub shard: ShardId,
    /// The number of cuts that the measured copy has made. The entry counts only while the shard has as many.
    pub cuts: u32,
    /// The hash of the partition that has more than half of the shard's bytes, and at least 1,000 keys. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<PartitionHash>,
}

impl DominantPartition {
    /// A partition with fewer keys in a shard is not spread, since its halves would be uneven.
    pub const MIN_KEYS: u64 = 1_000;

    /// Creates an entry.
    pub fn new(shard: ShardId, cuts: u32, partition: Option<PartitionHash>) -> Self {
        Self { shard, cuts, partition }
    }
}

/// The response of `GET /v1/route` with `partition`.
///
/// The request gets 422 if the collection has no partitions, or if `partition` is empty, contains the separator, or is not the
/// partition of `key`. In a partitioned collection, a key without a partition gets 422 too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PartitionRoute {
    /// The requested partition.
    pub partition: String,
    /// Its hash, which the cuts that spread it have as `spread`.
    pub hash: PartitionHash,
    /// The shards that can have its keys, sorted by id. There is one, unless a cut has spread it.
    pub shards: Vec<ShardRoute>,
    /// The generation of the shard map.
    pub generation: u64,
    /// The revision of the shard map.
    pub revision: Revision,
}

impl PartitionRoute {
    /// Creates a response.
    pub fn new(partition: &Partition, shards: Vec<ShardRoute>, generation: u64, revision: Revision) -> Self {
        Self { partition: partition.name().to_owned(), hash: partition.hash(), shards, generation, revision }
    }
}

/// A shard of a partition, with its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ShardRoute {
    /// The shard's id.
    pub shard: ShardId,
    /// The shard's epoch.
    pub epoch: Epoch,
    /// The node that accepts the shard's writes.
    pub primary: Option<RouteNode>,
    /// The other nodes with a full copy.
    pub replicas: Vec<RouteNode>,
    /// The state of the shard and of those nodes.
    #[serde(flatten)]
    pub health: RouteHealth,
}

impl ShardRoute {
    /// Creates an entry whose health is unknown.
    pub fn new(shard: ShardId, epoch: Epoch, primary: Option<RouteNode>, replicas: Vec<RouteNode>) -> Self {
        Self { shard, epoch, primary, replicas, health: RouteHealth::default() }
    }
}

impl From<Route> for ShardRoute {
    fn from(route: Route) -> Self {
        let Route { shard, epoch, primary, replicas, health, .. } = route;
        Self { shard, epoch, primary, replicas, health }
    }
}
