//! Reads where the shards of the demo's collection are.

use anyhow::{Result, ensure};
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::map::{CollectionView, CompactMap, NodeView, ShardView};
use ruvector_cluster_witness::control::get;

use crate::data::ALIAS;

/// A shard map in which the demo's alias exists.
pub(crate) struct Map(CompactMap);

impl Map {
    pub(crate) async fn read(control: &ControlClient) -> Result<Self> {
        let map = CompactMap::from_full(get(control, "/v1/map").await?);
        ensure!(map.collection(ALIAS).is_some(), "the map lacks the alias {ALIAS}");
        Ok(Self(map))
    }

    /// Returns the collection that has the alias.
    pub(crate) fn digits(&self) -> CollectionView<'_> {
        self.0.collection(ALIAS).expect("`read` has checked this")
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.0.nodes()
    }

    /// Returns the shards whose primary is `node`.
    pub(crate) fn led_by(&self, node: &NodeId) -> Vec<ShardId> {
        let is_led = |shard: &ShardView<'_>| shard.primary().is_some_and(|primary| primary.id == node);
        self.digits().shards().filter(is_led).map(|shard| shard.id).collect()
    }
}

/// Iterates over the nodes with a full copy of `shard`, the primary first.
pub(crate) fn holders<'a>(shard: ShardView<'a>) -> impl Iterator<Item = NodeView<'a>> {
    shard.primary().into_iter().chain(shard.replicas())
}
