//! Tests that an index travels with its copy.

use super::*;

const POINTS: usize = 600;

/// Starts nodes that index every shard, and fills shard 0. Returns the numbers of its points, and the node without a copy of it.
async fn indexed_cluster() -> (Cluster, Vec<usize>, &'static str) {
    let cluster = Cluster::start_with_flags([HNSW; 3].map(str::to_owned)).await;
    let is_in_shard = |n: &usize| shard_of_key(&point(*n).id, SHARDS as u32).0 == 0;
    let numbers: Vec<usize> = (0..).filter(is_in_shard).take(POINTS).collect();
    for some in numbers.chunks(25) {
        cluster.write("d1", some.iter().copied().map(point).collect()).await;
    }
    cluster.until_indexed().await;
    let spare = NODES.into_iter().find(|node| !cluster.shard(0).in_sync.contains(&id(node))).unwrap();
    (cluster, numbers, spare)
}

impl Cluster {
    /// Returns the node's file of shard 0 that has this extension.
    fn file(&self, node: &str, extension: &str) -> Option<std::path::PathBuf> {
        let entries = std::fs::read_dir(self.dir.path().join(node).join("shards/000000")).unwrap();
        entries
            .map(|entry| entry.unwrap().path())
            .find(|path| path.extension().is_some_and(|it| it == extension))
    }

    /// Makes the node the primary of shard 0, and checks that its index finds the points.
    async fn assert_index_works(&self, node: &str, numbers: &[usize]) {
        self.migrate(0, &id(node), None).await;
        self.until_indexed().await;
        for point in numbers.iter().step_by(30).copied().map(point) {
            // So few candidates make a search of the graph faster than a scan.
            let body = serde_json::json!({"vector": point.vector, "k": 1, "ef": 20});
            assert_eq!(ids_in(&self.query(node, "/v1/search", &body).await["results"]), [point.id]);
        }
        assert_eq!(self.file(node, "received-index"), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_copy_gets_the_index_of_its_primary() {
    let (cluster, numbers, spare) = indexed_cluster().await;
    let before = cluster.shard(0);
    cluster.migrate(0, &id(spare), Some(&before.replicas[0])).await;
    cluster.until_metric(spare, "node_index_transfers_total 1").await;
    let read = |node: &str| std::fs::read(cluster.file(node, "hnsw").unwrap()).unwrap();
    assert!(read(spare) == read(before.primary.unwrap().as_str()));
    cluster.assert_index_works(spare, &numbers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn target_builds_its_own_index_if_the_others_are_damaged() {
    let (cluster, numbers, spare) = indexed_cluster().await;
    let before = cluster.shard(0);
    for node in before.in_sync.iter().map(NodeId::as_str) {
        // The request for an offer makes the node save its index.
        cluster.query(node, "/peer/v1/shards/0/index", &serde_json::Value::Null).await;
        let path = cluster.file(node, "hnsw").unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[5_000] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }
    cluster.migrate(0, &id(spare), Some(&before.replicas[0])).await;
    cluster.assert_index_works(spare, &numbers).await;
    cluster.until_metric(spare, "node_index_transfers_total 0").await;
    let metrics =
        cluster.http.get(cluster.url(spare, "/metrics")).send().await.unwrap().text().await.unwrap();
    assert!(!metrics.contains("node_index_transfer_failures_total 0"));
}
