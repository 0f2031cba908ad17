//! Tests of partial searches, ties, hits that change during a search, and the options `--metric` and `--index`.

use std::cell::Cell;
use std::collections::BTreeSet;

use ruvector_cluster_data_node::node::HOLD_MS;
use serde_json::{Value, json};

use super::*;

/// Returns a search that finds every point of the shards that can serve.
fn partial_search() -> Value {
    json!({"vector": point(0).vector, "k": 100, "with": ["metadata"], "partial": true})
}

impl Cluster {
    /// Repeats a partial search until it lacks only the shards in `missing`, since the other shards may first have to drop a dead
    /// copy. Requires their points among `0..40` as the hits. No attempt may wait for a failover.
    async fn assert_partial(&self, node: &str, path: &str, missing: &[u32]) {
        let (search, mut response) = (partial_search(), Value::Null);
        for _ in 0..100 {
            let attempt =
                tokio::time::timeout(Duration::from_millis(HOLD_MS / 2), self.post(node, path, &search));
            response = attempt.await.expect("a partial search must not wait").1;
            if response["shards_missing"] == json!(missing) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(response["shards_missing"], json!(missing), "{response}");
        assert_eq!(response["shards_searched"], SHARDS - missing.len());
        let is_served = |n: &usize| !missing.contains(&shard_of_key(&point(*n).id, SHARDS as u32).0);
        assert_eq!(ids_in(&response["results"]), nearest((0..40).filter(is_served), &point(0).vector, 100));
        let has_metadata = |hit: &Value| hit["metadata"]["n"].is_number();
        assert!(response["results"].as_array().unwrap().iter().all(has_metadata), "{response}");
    }

    pub(crate) async fn metric(&self, node: &str, name: &str) -> f64 {
        let text = self.http.get(self.url(node, "/metrics")).send().await.unwrap().text().await.unwrap();
        let prefix = format!("ruvector_cluster_{name} ");
        text.lines().find_map(|line| line.strip_prefix(&prefix)).expect(&text).parse().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partial_search_skips_a_dead_node_and_shards_without_a_primary() {
    let mut cluster = Cluster::start().await;
    cluster.write("d1", (0..40).map(point).collect()).await;
    cluster.assert_partial("d2", "/v1/search", &[]).await;
    let whole = cluster.query("d2", "/v1/search", &json!({"vector": point(0).vector, "k": 1})).await;
    assert_eq!(whole, json!({"results": [{"id": point(0).id, "score": 0.0}], "shards_searched": SHARDS}));

    // d1 is the primary of the shards 0 and 3, and d2 has their other copies.
    cluster.nodes.get_mut("d1").unwrap().kill();
    cluster.assert_partial("d2", "/v1/search", &[0, 3]).await;
    cluster.assert_partial("d3", "/v1/search?consistency=stale", &[]).await;

    cluster.nodes.get_mut("d2").unwrap().kill();
    cluster.coordinator.declare_down(&id("d2"));
    cluster.coordinator.declare_down(&id("d1"));
    cluster.assert_partial("d3", "/v1/search", &[0, 3]).await;
    cluster.assert_partial("d3", "/v1/search?consistency=stale", &[0, 3]).await;
    let plain = json!({"vector": point(0).vector, "k": 1});
    for batch in
        [json!({"searches": [plain, plain], "partial": true}), json!({"searches": vec![partial_search(); 2]})]
    {
        let response = cluster.query("d3", "/v1/search/batch", &batch).await;
        assert_eq!(response["searches"][1]["shards_missing"], json!([0, 3]), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ties_are_ordered_by_id_on_every_copy() {
    let cluster = Cluster::start_indexed("dot").await;
    let ids: Vec<String> = (0..120).map(|n| format!("p{n:03}")).collect();
    let equal = |id: &String| IdPoint { id: id.clone(), ..point(0) };
    let assert_first_ids = async || {
        for (node, exact) in NODES.into_iter().flat_map(|node| [(node, true), (node, false)]) {
            let search = json!({"vector": point(1).vector, "k": 7, "exact": exact});
            let response = cluster.query(node, "/v1/search", &search).await;
            assert_eq!(ids_in(&response["results"]), ids[..7], "{node}, exact: {exact}");
        }
    };
    // The first ids are written last, so they follow the others in memory.
    cluster.write("d1", ids[4..].iter().map(equal).collect()).await;
    cluster.until_indexed().await;
    cluster.write("d1", ids[..4].iter().map(equal).collect()).await;
    assert_first_ids().await;
    cluster.until_indexed().await;
    assert_first_ids().await;
    for shard in 0..SHARDS {
        cluster.migrate(shard, &cluster.shard(shard).replicas[0], None).await;
    }
    assert_first_ids().await;
}

/// A node reads the metadata of the hits after the shards have found them. The vectors never change here, so only the filter
/// can reveal an overwrite in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwritten_hit_never_has_the_metadata_of_another_tenant() {
    let cluster = Cluster::start_for_load().await;
    let owned_by = |tenant: &str, n: usize| IdPoint {
        metadata: Some(BTreeMap::from([("tenant".to_owned(), json!(tenant))])),
        ..point(n)
    };
    cluster.write("d1", vec![owned_by("a", 0)]).await;
    let is_writing = Cell::new(true);
    let overwrite = async {
        for tenant in ["a", "b"].repeat(40) {
            cluster.write("d1", (1..9).map(|n| owned_by(tenant, n)).collect()).await;
        }
        is_writing.set(false);
    };
    let search = json!({"vector": point(0).vector, "k": 9, "filter": {"tenant": "a"}, "with": ["metadata"]});
    let hit_counts = async |node: &str| {
        let mut counts = BTreeSet::new();
        while is_writing.get() {
            let response = cluster.query(node, "/v1/search", &search).await;
            let hits = response["results"].as_array().unwrap();
            assert!(hits.iter().all(|hit| hit["metadata"] == json!({"tenant": "a"})), "{response}");
            assert_eq!(hits[0]["id"], point(0).id);
            counts.insert(hits.len());
        }
        counts
    };
    let ((), first, second) = tokio::join!(overwrite, hit_counts("d2"), hit_counts("d3"));
    assert!(first.union(&second).count() > 1, "the searches must overlap the writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_another_metric_cannot_search_the_cluster_or_open_a_directory() {
    let mut cluster = Cluster::start_indexed("cosine").await;
    cluster.write("d1", (0..40).map(point).collect()).await;
    cluster.ports.insert("d4", PortPair::reserve());
    cluster.flags.insert("d4", "--metric dot".to_owned());
    cluster.restart("d4");
    // Any other search would wait for its deadline before it fails.
    let (status, problem) = cluster.post("d4", "/v1/search", &partial_search()).await;
    assert_eq!(status, 503, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("no shard can be searched"), "{problem}");
    assert_eq!(cluster.search("d1", point(0).vector, 100).await.len(), 40);

    cluster.nodes.get_mut("d1").unwrap().stop();
    for flags in ["", "--metric dot"] {
        cluster.flags.insert("d1", flags.to_owned());
        cluster.restart("d1");
        let node = cluster.nodes.get_mut("d1").unwrap();
        let error = node.ended.recv_timeout(Duration::from_secs(15)).unwrap().unwrap_err();
        assert!(error.is_misconfiguration(), "{error}");
        assert!(
            error.to_string().contains("was created for vectors of 8 dimensions with --metric cosine"),
            "{error}"
        );
        node.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn info_and_metrics_count_the_indexed_vectors() {
    // The shards of d3 are below the default threshold.
    let cluster =
        Cluster::start_with_flags(["", HNSW, "--index hnsw --quantization i8"].map(str::to_owned)).await;
    cluster.write("d1", (0..100).map(point).collect()).await;
    cluster.until_indexed().await;
    let held = cluster.vector_count("d2").await;
    assert!(held > 0);
    for (node, index, indexed, quantization) in
        [("d1", "flat", 0, "none"), ("d2", "hnsw", held, "none"), ("d3", "hnsw", 0, "i8")]
    {
        let info = json!({"version": env!("CARGO_PKG_VERSION"), "dimensions": DIMENSIONS, "metric": "euclidean",
            "index": index, "indexed": indexed, "index_backlog": 0, "quantization": quantization,
            "instructions": ruvector_cluster_matrix::instructions(), "capabilities": ["raw"]});
        assert_eq!(cluster.info(node).await, info);
        assert_eq!(cluster.metric(node, "node_indexed_vectors").await, indexed as f64, "{node}");
        assert_eq!(cluster.metric(node, "node_index_backlog").await, 0.0, "{node}");
    }
}
