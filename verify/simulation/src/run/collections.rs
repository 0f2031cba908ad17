//! An operator who keeps replacing the collection behind an alias while faults are injected, and the checks that follow.
//!
//! The checks end by purging all collections, since the later phases of a run expect only the shards of `default`.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use ruvector_cluster_check::key_set::KeySet;
use ruvector_cluster_protocol::chance::seeded;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_witness::{ApiRequest, ApiResponse};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{Run, repair};
use crate::cluster::Cluster;
use crate::gateway::{ALIAS, AliasHistory, Gateway};

const POLL: Duration = Duration::from_millis(100);
/// Enough for a spread partition to have keys in both halves.
const WRITES_BEFORE_SPLIT: usize = 8;

impl Run {
    /// Starts the operator and two gateways.
    pub(super) fn start_rebuilds(&mut self) {
        self.rebuilds.spawn(rebuild_repeatedly(self.cluster.clone(), self.aliases.clone()));
        for name in ["g1", "g2"] {
            let (seed, gateway) = (self.world().rng.bits(), self.gateway(name));
            self.rebuilds.spawn(seeded(seed, async move { gateway.await.run().await }));
        }
    }

    fn gateway(&self, name: &'static str) -> impl Future<Output = Gateway> + use<> {
        let (parts, history, rng) = (self.data.clone(), self.aliases.clone(), self.world().rng.fork());
        seeded(rng.bits(), async move { Gateway::new(name, parts, history, rng) })
    }

    /// Creates a collection with the alias, and writes to it.
    pub(super) async fn fill_collection(&mut self, bound: Duration) -> Result<(), String> {
        let (cluster, mut gateway) = (self.cluster.clone(), self.gateway("g3").await);
        let filling = seeded(self.world().rng.bits(), async move {
            let new = create(&cluster, "after-backup").await;
            switch(&cluster, None, new).await;
            // Only the nodes can tell a restored cluster about the alias.
            settle(&cluster, new).await;
            gateway.write().await;
            if cluster.world.plan.has_partitions() {
                for _ in 0..WRITES_BEFORE_SPLIT {
                    gateway.write().await;
                }
                split_partitioned(&cluster, new).await;
            }
        });
        self.watching(timeout(bound, filling))
            .await
            .map_err(|_| "a collection could not be filled".to_owned())
    }

    /// Checks the data of the collection that has the alias. Then purges all collections, and checks that their copies vanish.
    pub(super) async fn check_collections(
        &mut self,
        bound: Duration,
        needs_alias: bool,
    ) -> Result<(), String> {
        let (cluster, mut gateway) = (self.cluster.clone(), self.gateway("g3").await);
        let lost = self.monitor.lost.clone();
        let reading = seeded(self.world().rng.bits(), async move {
            let target = target_of_alias(&cluster).await?;
            let is_lost = |origin| lost.iter().any(|keys| keys.overlaps(KeySet::of_shard(origin, &[])));
            gateway.read_back(target, is_lost).await;
            Some(())
        });
        let read =
            self.watching(timeout(bound, reading)).await.map_err(|_| "a collection could not be read")?;
        if needs_alias && read.is_none() {
            return Err("the alias is gone".to_owned());
        }
        let cluster = self.cluster.clone();
        let purging = timeout(bound, async move {
            purge_all(&cluster).await;
            repair(cluster).await;
        });
        self.watching(purging).await.map_err(|_| "the collections were not purged from all disks".to_owned())
    }
}

/// Runs until the future is dropped.
async fn rebuild_repeatedly(cluster: Arc<Cluster>, history: AliasHistory) {
    let (rng, mut target) = (cluster.world.rng.fork(), None);
    for number in 1_u32..=u32::MAX {
        let new = create(&cluster, &format!("v{number}")).await;
        switch(&cluster, target, new).await;
        if let Some(old) = target.replace(new) {
            settle(&cluster, old).await;
            history.settled(old);
            // The gateways now try the old target, which still has its data.
            rng.wait_ms(100, 1_500).await;
            if rng.per_mille(300) {
                drop_collection(&cluster, old, rng.between(1, 2_000)).await;
                rng.wait_ms(0, 2_000).await;
                // It may be purged by now.
                drop(cluster.operate(&post(format!("/v1/collections/@{old}/undrop"), json!({}))).await);
            }
            drop_collection(&cluster, old, if rng.per_mille(500) { 0 } else { rng.between(1, 3_000) }).await;
        }
        rng.wait_ms(0, 1_500).await;
        split_partitioned(&cluster, new).await;
    }
}

/// Requests two splits of a partitioned collection's first shard, and gives each some time. Either may be refused.
async fn split_partitioned(cluster: &Cluster, id: CollectionId) {
    if !cluster.world.plan.has_partitions() || !cluster.world.plan.splits() {
        return;
    }
    for _ in 0..2 {
        drop(cluster.operate(&post(format!("/v1/shards/{id}/split"), json!({}))).await);
        cluster.world.rng.wait_ms(1_500, 3_000).await;
    }
}

fn post(path: impl Into<String>, body: Value) -> ApiRequest {
    ApiRequest::write(Method::POST, path.into(), Some(body))
}

fn id_of(collection: &Value) -> Option<CollectionId> {
    serde_json::from_value(collection["id"].clone()).ok()
}

async fn insist(
    cluster: &Cluster,
    request: &ApiRequest,
    accepts: impl Fn(&ApiResponse) -> bool,
) -> ApiResponse {
    cluster.insist(request, u32::MAX, accepts).await.expect("a run ends before the attempts do")
}

/// Creates a collection, and waits until it is active.
async fn create(cluster: &Cluster, name: &str) -> CollectionId {
    let rng = &cluster.world.rng;
    let mut body =
        json!({"name": name, "num_shards": rng.between(1, 2), "replication_factor": rng.between(2, 3)});
    if cluster.world.plan.has_partitions() {
        body["partition_separator"] = json!("/");
    }
    // 409: an attempt without a response has created it.
    insist(cluster, &post("/v1/collections", body), |reply| matches!(reply.status, 202 | 409)).await;
    let request = ApiRequest::get(format!("/v1/collections/{name}?wait_ms=500"));
    let reply = insist(cluster, &request, |reply| reply.body["state"] == "active").await;
    id_of(&reply.body).expect("a collection has an id")
}

async fn target_of_alias(cluster: &Cluster) -> Option<CollectionId> {
    let request = ApiRequest::get(format!("/v1/collections/{ALIAS}"));
    id_of(&insist(cluster, &request, |reply| matches!(reply.status, 200 | 404)).await.body)
}

fn change_alias(from: Option<CollectionId>, to: Option<CollectionId>) -> ApiRequest {
    let [from, to] = [from, to].map(|id| id.map(|id| format!("@{id}")));
    post("/v1/aliases", json!({"changes": [{"alias": ALIAS, "from": from, "to": to}]}))
}

async fn switch(cluster: &Cluster, from: Option<CollectionId>, to: CollectionId) {
    while target_of_alias(cluster).await != Some(to) {
        drop(cluster.operate(&change_alias(from, Some(to))).await);
    }
}

/// Waits until the last change of a collection has settled.
async fn settle(cluster: &Cluster, id: CollectionId) {
    let request = ApiRequest::get(format!("/v1/collections/@{id}?wait_ms=500"));
    insist(cluster, &request, |reply| reply.body["waiting_for"] == json!([])).await;
}

async fn drop_collection(cluster: &Cluster, id: CollectionId, grace_ms: u64) {
    let request =
        ApiRequest::write(Method::DELETE, format!("/v1/collections/@{id}?grace_ms={grace_ms}"), None);
    insist(cluster, &request, |reply| matches!(reply.status, 200 | 202 | 404)).await;
}

/// Purges all named collections, and waits until no disk has a record or a copy of any.
async fn purge_all(cluster: &Cluster) {
    loop {
        if let Some(target) = target_of_alias(cluster).await {
            drop(cluster.operate(&change_alias(Some(target), None)).await);
            continue;
        }
        let request = ApiRequest::get("/v1/collections?dropped=true");
        let listed = insist(cluster, &request, |reply| reply.status == 200).await.body;
        let named = listed["collections"].as_array().into_iter().flatten().filter_map(id_of);
        let named: Vec<CollectionId> = named.filter(|id| !id.is_default()).collect();
        if named.is_empty() && !has_leftovers(cluster) {
            return;
        }
        for id in named {
            drop_collection(cluster, id, 0).await;
        }
        sleep(POLL).await;
    }
}

/// Whether a disk has a record, or a copy of a shard that the state lacks.
fn has_leftovers(cluster: &Cluster) -> bool {
    let Some(state) = cluster.newest_state() else { return true };
    let mut disks =
        (0..cluster.data_nodes()).filter_map(|at| cluster.with_data(at, |node| node.machine().disk.clone()));
    disks.any(|disk| {
        !disk.collections().is_empty() || disk.copies().keys().any(|shard| state.shard(*shard).is_none())
    })
}
