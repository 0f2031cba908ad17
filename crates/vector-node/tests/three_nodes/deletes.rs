//! Tests of batch deletes.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_of_ids_is_deleted_through_any_node_with_one_request() {
    let cluster = Cluster::start_for_load().await;
    cluster.write("d1", (0..1_000).map(point).collect()).await;
    let ids = |numbers: std::ops::Range<usize>| numbers.map(|n| point(n).id).collect::<Vec<_>>();
    let answer = cluster.post("d2", "/v1/delete", &json!({ "ids": ids(0..990) })).await;
    assert_eq!(answer, (200, json!({"deleted": 990})));
    for node in NODES {
        assert_eq!(cluster.search(node, point(7).vector, 1_000).await.len(), 10, "{node}");
        assert_eq!(cluster.read(node, &path_of(7)).await, None);
        assert_eq!(cluster.read(node, &path_of(990)).await, Some(point(990)));
    }
    // As with a single delete, an id that does not exist is not an error.
    let answer = cluster.post("d3", "/v1/delete", &json!({"ids": ["none", point(990).id, "none"]})).await;
    assert_eq!(answer, (200, json!({"deleted": 3})));
    assert_eq!(cluster.read("d1", &path_of(990)).await, None);
    let named = json!({"ids": [point(991).id], "shard": 1});
    assert_eq!(
        cluster.post("d1", "/v1/delete", &named).await,
        (200, json!({"deleted": 1, "ignored": ["shard"]}))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_batch_is_rejected_and_deletes_nothing() {
    let cluster = Cluster::start().await;
    cluster.write("d1", vec![point(0)]).await;
    let kept = point(0).id;
    for (body, status, named) in [
        (json!({}), 400, "ids"),
        (json!({"ids": "a"}), 400, "ids"),
        (json!({"ids": [kept, 7]}), 400, "ids[1]"),
        (json!({"ids": [kept, ""]}), 422, "1 to 512 bytes"),
        (json!({"ids": [kept, "x".repeat(513)]}), 422, "1 to 512 bytes"),
        (json!({"ids": vec![&kept; 10_001]}), 422, "10000 ids"),
    ] {
        let (told, problem) = cluster.post("d2", "/v1/delete", &body).await;
        assert_eq!(told, status, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(named), "{problem}");
    }
    assert_eq!(cluster.read("d3", &path_of(0)).await, Some(point(0)));
}

/// A node finds and deletes 2,048 points at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_by_filter_covers_several_pages_and_can_be_repeated() {
    let cluster = Cluster::start_for_load().await;
    cluster.write("d1", (0..4_200).map(point).collect()).await;
    let by_filter = json!({"filter": {"n": {"$gte": 50}}});
    assert_eq!(cluster.query("d2", "/v1/delete", &by_filter).await, json!({"deleted": 4_150}));
    assert_eq!(cluster.query("d3", "/v1/delete", &by_filter).await, json!({"deleted": 0}));
    assert_eq!(cluster.read("d1", &path_of(49)).await, Some(point(49)));
    assert_eq!(cluster.query("d1", "/v1/delete", &json!({"all": true})).await, json!({"deleted": 50}));
    assert_eq!(cluster.query("d2", "/v1/count", &json!({})).await, json!({"count": 0}));
}

/// Each point is either deleted and then written again, or overwritten and then no longer matches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_by_filter_keeps_points_that_are_overwritten_meanwhile() {
    let cluster = Cluster::start_for_load().await;
    let old = json!({"filter": {"n": {"$exists": true}}});
    for _ in 0..3 {
        cluster.write("d1", (0..1_000).map(point).collect()).await;
        let overwrite = async {
            for first in (0..1_000).step_by(50) {
                let points = (first..first + 50).map(|n| IdPoint { metadata: None, ..point(n) });
                cluster.write("d2", points.collect()).await;
            }
        };
        tokio::join!(overwrite, cluster.query("d3", "/v1/delete", &old));
        assert_eq!(cluster.query("d1", "/v1/count", &json!({})).await, json!({"count": 1_000}));
    }
}
