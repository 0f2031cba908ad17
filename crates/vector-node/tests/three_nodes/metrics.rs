//! Tests the metrics of a collection.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_counts_once_at_the_node_that_received_it() {
    let cluster = Cluster::start_with_flags(["--slow-search=0s"; 3].map(str::to_owned)).await;
    cluster.write("d1", (0..40).map(point).collect()).await;
    let search = json!({"vector": point(0).vector, "k": 1});
    let found = cluster.query("d2", "/v1/search", &search).await;
    assert_eq!(cluster.post("d1", "/v1/search", &json!({})).await.0 / 100, 4);

    let metric = async |node: &str, name: &str, labels: &str| {
        cluster.metric(node, &format!("node_collection_{name}{{collection=\"default\"{labels}}}")).await
            as usize
    };
    assert_eq!(metric("d1", "request_duration_seconds_count", r#",operation="write""#).await, 1);
    assert_eq!(metric("d2", "request_duration_seconds_count", r#",operation="write""#).await, 0);
    assert_eq!(metric("d1", "errors_total", r#",operation="search",cause="client""#).await, 1);
    assert_eq!(metric("d2", "received_bytes_total", "").await, search.to_string().len());
    assert_eq!(metric("d2", "sent_bytes_total", "").await, found.to_string().len());
    assert_eq!(metric("d2", "slow_searches_total", "").await, 1);
    assert_eq!(metric("d2", "vectors", "").await as u64, cluster.vector_count("d2").await);
    assert!(metric("d2", "stored_bytes", "").await > 0 && metric("d2", "memory_bytes", "").await > 0);
}
