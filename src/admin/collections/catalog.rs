//! Lets the commands about shards and nodes cover all collections.

use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::wire::{Collection, CollectionRecord, DEFAULT_COLLECTION, Shard};
use serde_json::Value;

use crate::admin::connected::Connected;
use crate::admin::failure::Failure;

/// All collections of a cluster, including the dropped ones.
#[derive(Default)]
pub(in crate::admin) struct Catalog(pub(in crate::admin) Vec<Collection>);

impl Catalog {
    pub(in crate::admin) async fn fetch(cluster: &Connected) -> Result<Self, Failure> {
        Self::fetch_with(cluster, "linearizable").await
    }

    pub(in crate::admin) async fn fetch_with(
        cluster: &Connected,
        consistency: &str,
    ) -> Result<Self, Failure> {
        let call = Call::get("/v1/collections").query("dropped", true).query("consistency", consistency);
        let (_, collections) = cluster.list("collections", &call).await?;
        Ok(Self(collections))
    }

    /// Whether the cluster has a collection besides `default`.
    pub(in crate::admin) fn has_named(&self) -> bool {
        self.0.iter().any(|one| !one.record.id.is_default())
    }

    /// Whether no data node holds `default`.
    pub(in crate::admin) fn is_default_unused(&self) -> bool {
        self.0.iter().any(|one| one.record.id.is_default() && one.shards == 0)
    }

    /// Returns the record of a shard's collection, unless that is `default`, or was purged meanwhile.
    fn of_shard(&self, shard: &Shard) -> Option<&CollectionRecord> {
        self.0.iter().map(|one| &one.record).find(|record| Some(record.id) == shard.collection)
    }

    /// Returns the name of a shard's collection, or the `@ID` of a dropped one.
    pub(in crate::admin) fn name_of(&self, shard: &Shard) -> String {
        let unnamed = || shard.collection.map_or(DEFAULT_COLLECTION.to_owned(), |id| format!("@{id}"));
        self.of_shard(shard).map_or_else(unnamed, super::handle)
    }
}

/// Sends a `GET /v1/shards` for the shards of all collections. Returns the same as [`Connected::list`].
pub(in crate::admin) async fn all_shards(
    cluster: &Connected,
    call: &Call,
) -> Result<(Value, Vec<Shard>), Failure> {
    cluster.list("shards", &call.clone().query("collection", "*")).await
}
