//! Tests of stale reads, and of requests while a data node or the coordinator has failed.

use std::collections::BTreeSet;
use std::sync::mpsc;

use ruvector_cluster_protocol::wire::WithoutQuorum;
use serde_json::json;

use super::*;

/// The nodes of the shard of `point(0)`, which has two copies.
struct Roles {
    primary: &'static str,
    replica: &'static str,
    /// The node without a copy.
    outsider: &'static str,
}

impl Cluster {
    /// Starts a cluster that serves without the coordinator, and writes `point(0)`.
    async fn with_one_point() -> (Self, Roles) {
        Self::with_one_point_under(WithoutQuorum::Serve).await
    }

    async fn with_one_point_under(without_quorum: WithoutQuorum) -> (Self, Roles) {
        let options = CoordinatorOptions { num_shards: SHARDS as u32, ..CoordinatorOptions::default() };
        let coordinator = Coordinator::start(options).await;
        coordinator.set_without_quorum(without_quorum);
        let cluster = Self::start_under(coordinator, Default::default()).await;
        cluster.write("d1", vec![point(0)]).await;
        let row = cluster.shard(shard_of_key(&point(0).id, SHARDS as u32).0 as usize);
        let name = |node: &NodeId| NODES.into_iter().find(|name| id(name) == *node).unwrap();
        let (primary, replica) = (name(row.primary.as_ref().unwrap()), name(&row.replicas[0]));
        let outsider = NODES.into_iter().find(|node| ![primary, replica].contains(node)).unwrap();
        (cluster, Roles { primary, replica, outsider })
    }

    fn get_point(&self, node: &str, query: &str) -> reqwest::RequestBuilder {
        self.http.get(self.url(node, &format!("/v1/vectors/{}?{query}", path_of(0))))
    }

    /// Reads `point(0)` through `node`, and returns the node that served the read.
    async fn served_by(&self, node: &str, consistency: &str) -> String {
        let response = self.get_point(node, &format!("consistency={consistency}")).send().await.unwrap();
        assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
        let served_by = response.headers()["x-served-by"].to_str().unwrap().to_owned();
        assert_eq!(response.json::<IdPoint>().await.unwrap(), point(0));
        served_by
    }

    async fn assert_stale_search(&self, node: &str) {
        let query = json!({ "vector": point(0).vector, "k": 5 });
        let (status, found) = self.post(node, "/v1/search?consistency=stale", &query).await;
        assert_eq!((status, &found["shards_searched"]), (200, &json!(SHARDS)), "{found}");
        assert_eq!(found["results"].as_array().unwrap().len(), 1, "{found}");
    }

    pub(super) async fn until_metric(&self, node: &str, ending: &str) {
        for _ in 0..1_500 {
            let response = self.http.get(self.url(node, "/metrics")).send().await.unwrap();
            if response.text().await.unwrap().lines().any(|line| line.ends_with(ending)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("{node} never reported {ending}");
    }

    async fn until_readyz(&self, node: &str, status: u16) {
        for _ in 0..1_500 {
            if self.readyz(node).await == status {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("/readyz of {node} never returned {status}");
    }

    async fn readyz(&self, node: &str) -> u16 {
        self.http.get(self.url(node, "/readyz")).send().await.unwrap().status().as_u16()
    }

    /// Blocks the node's only worker thread until the result is dropped. Its connections stay open, as after SIGSTOP.
    async fn freeze(&self, node: &str) -> mpsc::Sender<()> {
        let ((thaw, thawed), (freeze, frozen)) = (mpsc::channel(), tokio::sync::oneshot::channel());
        self.nodes[node].runtime.as_ref().unwrap().spawn(async move {
            freeze.send(()).unwrap();
            thawed.recv().unwrap_or_default();
        });
        frozen.await.unwrap();
        thaw
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_stay_in_the_zone_while_its_copy_responds() {
    let (mut cluster, Roles { primary, replica, outsider }) = Cluster::with_one_point().await;
    for node in [outsider, replica] {
        cluster.flags.insert(node, "--zone a".to_owned());
        cluster.nodes.get_mut(node).unwrap().kill();
        cluster.restart(node);
        cluster.until_readyz(node, 200).await;
    }
    // The replica must first catch up. With a random choice, it would serve 40 reads in a row once in 10^12.
    let (deadline, mut in_a_row) = (tokio::time::Instant::now() + Duration::from_secs(30), 0);
    while in_a_row < 40 {
        assert!(tokio::time::Instant::now() < deadline, "stale reads keep leaving the zone");
        in_a_row = if cluster.served_by(outsider, "stale").await == replica { in_a_row + 1 } else { 0 };
    }
    let _frozen = cluster.freeze(replica).await;
    assert_eq!(cluster.served_by(outsider, "stale").await, primary);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_prefer_the_local_copy_and_otherwise_spread() {
    let (cluster, Roles { primary, replica, outsider }) = Cluster::with_one_point().await;
    let mut servers = BTreeSet::new();
    for _ in 0..40 {
        servers.insert(cluster.served_by(outsider, "stale").await);
    }
    assert_eq!(servers, BTreeSet::from([primary, replica].map(str::to_owned)));
    // The primary may win if a local read takes over 150 ms. A random choice would give it half of the reads.
    let mut local = 0;
    for _ in 0..20 {
        local += usize::from(cluster.served_by(replica, "stale").await == replica);
    }
    assert!(local >= 17, "only {local} of 20 reads were local");
    assert_eq!(cluster.served_by(replica, "linearizable").await, primary);
    cluster.assert_stale_search(outsider).await;

    let old_epoch = cluster.get_point(replica, "consistency=stale").header("x-shard-epoch", "0");
    assert_eq!(old_epoch.send().await.unwrap().status(), 200);
    let missing =
        cluster.http.get(cluster.url("d1", "/v1/vectors/none?consistency=stale")).send().await.unwrap();
    assert_eq!(missing.status(), 404);
    assert!(missing.headers().contains_key("x-served-by") && missing.headers().contains_key("x-shard-epoch"));
    for query in ["consistency=eventual", "consistency=", "consistency=stale&consistency=stale"] {
        assert_eq!(cluster.get_point("d1", query).send().await.unwrap().status(), 400, "{query}");
        let search = json!({ "vector": point(0).vector, "k": 1 });
        let (status, problem) = cluster.post("d1", &format!("/v1/search?{query}"), &search).await;
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains("consistency"), "{problem}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_continue_without_the_coordinator_and_the_primary() {
    let (mut cluster, Roles { primary, replica, outsider }) = Cluster::with_one_point().await;
    cluster.coordinator.fault(|faults| faults.unavailable = true);
    let outage = tokio::time::Instant::now();
    for node in NODES {
        cluster.until_metric(node, "node_has_lease 0.0").await;
    }
    while cluster.metric(primary, "node_without_lease_seconds").await < 2.0 {
        assert!(outage.elapsed() < Duration::from_secs(60), "the time without a lease does not rise");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.write(outsider, vec![point(0)]).await;
    assert_eq!(cluster.served_by(outsider, "linearizable").await, primary);
    let frozen = cluster.freeze(primary).await;
    for _ in 0..8 {
        assert_eq!(cluster.served_by(outsider, "stale").await, replica);
    }
    cluster.assert_stale_search(outsider).await;
    drop(frozen);
    cluster.nodes.get_mut(primary).unwrap().kill();
    for node in [replica, outsider].repeat(4) {
        assert_eq!(cluster.served_by(node, "stale").await, replica);
        cluster.assert_stale_search(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_cannot_rejoin_during_an_outage_leaves_its_node_ready() {
    let (cluster, Roles { primary, replica, .. }) = Cluster::with_one_point().await;
    cluster.until_readyz(replica, 200).await;
    let frozen = cluster.freeze(replica).await;
    cluster.write(primary, vec![point(0)]).await;
    cluster.coordinator.fault(|faults| faults.lose_requests("/reports", u32::MAX));
    drop(frozen);
    cluster.until_readyz(replica, 503).await;
    cluster.coordinator.fault(|faults| faults.unavailable = true);
    cluster.until_readyz(replica, 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_reaches_no_other_is_not_ready() {
    let (cluster, Roles { primary, replica, outsider }) = Cluster::with_one_point().await;
    cluster.until_readyz(outsider, 200).await;
    cluster.coordinator.fault(|faults| faults.unavailable = true);
    let first = cluster.freeze(replica).await;
    cluster.until_metric(outsider, "node_unreachable_peers 1.0").await;
    assert_eq!(cluster.readyz(outsider).await, 200);
    let second = cluster.freeze(primary).await;
    cluster.until_readyz(outsider, 503).await;
    drop((first, second));
    cluster.until_readyz(outsider, 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_says_whether_a_failed_call_may_have_arrived() {
    let (cluster, Roles { primary, outsider, .. }) = Cluster::with_one_point().await;
    let (shard, body) = (shard_of_key(&point(0).id, SHARDS as u32), json!({ "key": point(0).id }));
    let relay = async |to: &str, call: &str| {
        let url = cluster.url(outsider, &format!("/peer/v1/relay/{to}/shards/{shard}/{call}"));
        cluster.http.post(url).json(&body).send().await.unwrap()
    };
    assert_eq!(cluster.served_by(outsider, "linearizable").await, primary);
    assert_eq!(relay(primary, "reads").await.json::<serde_json::Value>().await.unwrap()["outcome"], "done");
    assert_eq!(relay(primary, "writes").await.status(), 400, "the target's status");
    assert_eq!(relay(primary, "messages").await.status(), 404);
    assert_eq!(relay("d9", "reads").await.status(), 421);
    let _frozen = cluster.freeze(primary).await;
    assert_eq!(relay(primary, "reads").await.status(), 502);
    cluster.until_metric(outsider, "node_unreachable_peers 1.0").await;
    assert_eq!(relay(primary, "reads").await.status(), 421);
}

/// A write that was sent to the frozen primary would end with an unknown outcome, and a search would wait for its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_a_suspected_primary_go_to_its_successor() {
    let (cluster, Roles { primary, replica, outsider }) = Cluster::with_one_point().await;
    let _frozen = cluster.freeze(primary).await;
    cluster.until_metric(outsider, "node_unreachable_peers 1.0").await;
    let fail_over = async {
        // This round trip lets the other requests reach the gateway first.
        cluster.served_by(outsider, "stale").await;
        cluster.coordinator.declare_down(&id(primary));
    };
    let requests = async {
        tokio::join!(
            cluster.write(outsider, vec![point(0)]),
            cluster.search(outsider, point(0).vector, 5),
            cluster.served_by(outsider, "linearizable"),
            fail_over,
        )
    };
    let ((), found, served_by, ()) =
        tokio::time::timeout(Duration::from_millis(3_500), requests).await.unwrap();
    assert_eq!((found.len(), served_by.as_str()), (1, replica));
}

/// Regression: the node served nothing itself, but forwarded every request to the nodes that had a lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_lease_forwards_nothing_with_stop() {
    let (cluster, Roles { primary, outsider, .. }) = Cluster::with_one_point_under(WithoutQuorum::Stop).await;
    cluster.until_metric(outsider, "node_has_lease 1.0").await;
    cluster.coordinator.fault(|faults| faults.lose_requests(&format!("/{outsider}/heartbeat"), u32::MAX));
    cluster.until_metric(outsider, "node_has_lease 0.0").await;
    let read = async |query| cluster.get_point(outsider, query).send().await.unwrap().status().as_u16();
    let search = json!({ "vector": point(0).vector, "k": 1, "partial": true });
    let delete = json!({ "ids": [point(0).id] });
    let (linearizable, stale, (searched, _), (deleted, problem)) = tokio::join!(
        read(""),
        read("consistency=stale"),
        cluster.post(outsider, "/v1/search", &search),
        cluster.post(outsider, "/v1/delete", &delete),
    );
    assert_eq!([linearizable, stale, searched, deleted], [503; 4], "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("`without_quorum` is `stop`"), "{problem}");

    cluster.coordinator.fault(|faults| faults.lost.clear());
    assert_eq!(cluster.served_by(outsider, "linearizable").await, primary);
}
