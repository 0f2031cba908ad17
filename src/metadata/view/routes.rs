//! Looks up the shards and nodes of a key or a partition.

use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{PartitionRoute, Route, RouteNode, ShardRoute};

use crate::metadata::Metadata;
use crate::metadata::collections::CollectionRow;

/// Returns the shard and nodes for a key of `default`, or `None` before bootstrap.
pub fn route(state: &Metadata, key: &str) -> Option<Route> {
    route_in(state, CollectionId::DEFAULT, key)
}

/// Returns the shard and nodes for a key, or `None` if there is no such collection.
pub(crate) fn route_in(state: &Metadata, collection: CollectionId, key: &str) -> Option<Route> {
    let (generation, revision) = (state.founded()?.generation, state.revision());
    let ShardRoute { shard, epoch, primary, replicas, .. } =
        shard_route(state, state.shard_of_key_in(collection, key)?)?;
    Some(Route { key: key.to_owned(), shard, epoch, primary, replicas, generation, revision })
}

/// Returns the shards and nodes for a partition of `collection`.
pub(crate) fn partition_route(
    state: &Metadata,
    collection: &CollectionRow,
    partition: &Partition,
) -> Option<PartitionRoute> {
    let ids = state.shards_of_partition(collection, partition.hash());
    let shards = ids.into_iter().map(|id| shard_route(state, id)).collect::<Option<Vec<_>>>()?;
    Some(PartitionRoute::new(partition, shards, state.founded()?.generation, state.revision()))
}

fn shard_route(state: &Metadata, id: ShardId) -> Option<ShardRoute> {
    let row = state.shard(id)?;
    let at = |id: &NodeId| state.node(id).map(|node| RouteNode { id: id.clone(), addr: node.addr.clone() });
    let replicas = row.replicas.iter().filter_map(at).collect();
    Some(ShardRoute::new(id, row.epoch, row.primary.as_ref().and_then(at), replicas))
}
