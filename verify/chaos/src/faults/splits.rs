//! Requests and cancels splits of shards.

use std::time::Duration;

use reqwest::Method;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_witness::{ApiRequest, ApiResponse, HistoryRecorder};
use serde_json::{Value, json};

use super::Faults;
use crate::cluster::Cluster;
use crate::keys::{KEYS, MAX_DEPTH, keys_in};

/// About the time from a request to its cut: two rounds of the leader's task, and a heartbeat.
const SPLIT_MS: u64 = 500;
/// After faults are healed, all splits must end within this time.
const TIMEOUT: Duration = Duration::from_secs(60);

impl Faults {
    /// Requests the split of a random shard, and returns at a random point of that split. Returns the shard if it was accepted.
    pub(super) async fn split_any(&mut self, cluster: &Cluster) -> Option<ShardId> {
        let addr = cluster.addr(self.any(cluster)?);
        let response = cluster.api.send(&addr, &ApiRequest::get("/v1/map?consistency=stale")).await.ok()?;
        let map = CompactMap::from_full(serde_json::from_value(response.body).ok()?);
        let shard = self.pick_divisible(&map, map.shards().map(|shard| shard.id))?;
        self.split(cluster, &map, shard).await
    }

    pub(super) fn pick_divisible(
        &self,
        map: &CompactMap,
        shards: impl Iterator<Item = ShardId>,
    ) -> Option<ShardId> {
        let divisible: Vec<ShardId> = shards.filter(|shard| map.cut_count(*shard) < MAX_DEPTH).collect();
        self.rng.pick(&divisible).copied()
    }

    /// Like [`Self::split_any`], for a given shard.
    pub(super) async fn split(
        &mut self,
        cluster: &Cluster,
        map: &CompactMap,
        shard: ShardId,
    ) -> Option<ShardId> {
        cluster.depths.raise(&keys_in(map, shard), map.cut_count(shard) + 1);
        // The condition fails if the shard has more cuts than the map shows.
        let body = json!({ "if_epoch": map.shard(shard)?.epoch });
        let accepted = self.send_split(cluster, Method::POST, shard, Some(body)).await?;
        self.shards.extend(serde_json::from_value::<ShardId>(accepted["split"]["into"].clone()));
        self.rng.wait_ms(0, SPLIT_MS).await;
        Some(shard)
    }

    /// Requests a split and cancels it. Returns `None` if the cut came first, or a request failed.
    pub(super) async fn cancel_split(&mut self, cluster: &Cluster) -> Option<()> {
        let known = self.shards.len();
        let shard = self.split_any(cluster).await?;
        self.send_split(cluster, Method::DELETE, shard, None).await?;
        self.shards.truncate(known);
        Some(())
    }

    /// Returns the shard's row if the request was accepted.
    async fn send_split(
        &mut self,
        cluster: &Cluster,
        method: Method,
        shard: ShardId,
        body: Option<Value>,
    ) -> Option<Value> {
        self.last_key += 1;
        let path = format!("/v1/shards/{shard}/split");
        let request = ApiRequest {
            key: Some(format!("split-{}", self.last_key)),
            ..ApiRequest::write(method.clone(), &path, body)
        };
        let response = cluster.api.send(&cluster.addr(self.any(cluster)?), &request).await;
        cluster.log(&format!("{method} {path}: {:?}", response.as_ref().map(|response| response.status)));
        response.ok().filter(|response| response.status == 202).map(|response| response.body)
    }

    /// Waits until no split is in progress, and counts the completed ones. Records a violation on a timeout.
    pub(crate) async fn wait_for_splits(&mut self, cluster: &Cluster) {
        if !cluster.config.splits_shards {
            return;
        }
        let count = |response: &ApiResponse, field: &str| {
            Some(response.body["shards"].as_array()?.iter().filter(|shard| !shard[field].is_null()).count())
        };
        let request = ApiRequest::get(format!("/v1/shards?limit={KEYS}"));
        match cluster.retry_until(&request, TIMEOUT, |response| count(response, "split") == Some(0)).await {
            Ok(response) => self.cuts = count(&response, "from"),
            Err(why) => cluster.recorder.violation("every split ends after faults are healed", why),
        }
    }
}
