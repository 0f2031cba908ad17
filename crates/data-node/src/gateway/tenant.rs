//! Names the [`Tenant`] whose share of the node's permits a request uses: the node, the collection, the shard and the partition
//! that it goes to. A request may wait for any of those, and must then leave permits for the requests that don't.

use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;

use super::Gateway;
use super::fence::Scope;
use super::limits::Tenant;
use crate::store::ShardStore;

impl<S: ShardStore> Gateway<S> {
    /// Returns the tenant of a read or write of `keys`.
    pub(super) fn tenant_of_keys<'a>(
        &self,
        scope: &Scope,
        keys: impl Iterator<Item = &'a str> + Clone,
    ) -> Tenant {
        let partition = common(keys.clone().map(|key| scope.separator()?.partition_of(key).ok()));
        let map = self.router.cache().load();
        match map.as_deref().and_then(|map| Some((map, map.collection_by_id(scope.id())?))) {
            Some((map, view)) => tenant(map, scope, keys.map(|key| view.shard_of_key(key)), partition),
            None => Tenant::new((), scope.id(), (), partition),
        }
    }
}

/// Returns the tenant of a search of `shards`.
pub(super) fn of_search(
    map: &CompactMap,
    scope: &Scope,
    shards: impl Iterator<Item = ShardId> + Clone,
) -> Tenant {
    tenant(map, scope, shards, scope.partition.as_ref().map(Partition::name))
}

fn tenant(
    map: &CompactMap,
    scope: &Scope,
    shards: impl Iterator<Item = ShardId> + Clone,
    partition: Option<&str>,
) -> Tenant {
    let node = common(shards.clone().map(|shard| Some(map.shard(shard)?.primary().map(|node| node.id))));
    // Requests for several nodes form one group for each collection. The shards without a primary count as one node.
    Tenant::new(node.ok_or(scope.id()), scope.id(), common(shards.map(Some)), partition)
}

/// Returns the value that all items have, if there is one.
fn common<T: PartialEq>(mut items: impl Iterator<Item = Option<T>>) -> Option<T> {
    let first = items.next()??;
    items.all(|item| item.as_ref() == Some(&first)).then_some(first)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::gateway::limits::Limits;

    /// Returns a map whose last shard is on `d1`, and whose other 99 have `primary`.
    fn map(primary: Option<&str>) -> CompactMap {
        let row =
            |primary: Option<&str>| json!({"epoch": 1, "primary": primary, "replicas": [], "in_sync": []});
        let shards: Vec<_> = std::iter::repeat_n(primary, 99).chain([Some("d1")]).map(row).collect();
        let node = json!({"addr": "h:1", "status": "alive"});
        let map = json!({
            "generation": 1, "revision": 1, "cluster_id": "c", "key_hash": "xxh64", "shard_hash": "jump",
            "num_shards": 100, "replication_factor": 1, "nodes": {"d1": node, "d2": node}, "shards": shards,
        });
        CompactMap::from_full(serde_json::from_value(map).unwrap())
    }

    #[test]
    fn searches_that_wait_for_dead_shards_leave_permits_for_a_working_one() {
        // One shard of the same node, all shards of another node, and shards without a primary.
        for (primary, dead_shards) in [(Some("d1"), 1), (Some("d2"), 99), (None, 99)] {
            let (map, limits, scope) = (map(primary), Limits::new(2), Scope::default());
            let take = |shard, partition: u32| {
                let (shards, partition) = (std::iter::once(ShardId(shard)), partition.to_string());
                limits.searches.take(tenant(&map, &scope, shards, Some(&partition))).ok()
            };
            let waiting: Vec<_> = (0..1_000).filter_map(|n| take(n % dead_shards, n)).collect();
            assert!((128..192).contains(&waiting.len()), "{} wait", waiting.len());
            let working: Vec<_> = (0..8).filter_map(|_| take(99, 0)).collect();
            assert_eq!(working.len(), 8, "{primary:?}");
        }
    }
}
