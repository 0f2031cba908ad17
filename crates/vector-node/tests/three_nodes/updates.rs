//! Tests of updates of metadata, and of the score threshold. The model checks their ordinary results.

use serde_json::{Value, json};

use super::*;

async fn metadata_of(cluster: &Cluster, n: usize) -> Value {
    json!(cluster.read("d1", &path_of(n)).await.unwrap().metadata)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_updates_of_one_point_lose_no_field() {
    let cluster = Cluster::start_for_load().await;
    cluster.write("d1", vec![point(0)]).await;
    let set_fields = async |node: &str| {
        for n in 0..30 {
            let body = json!({"ids": [point(0).id], "set": {format!("{node}-{n}"): n}});
            assert_eq!(cluster.query(node, "/v1/update", &body).await, json!({"updated": 1, "missing": []}));
        }
    };
    tokio::join!(set_fields("d1"), set_fields("d2"), set_fields("d3"));
    let before = point(0).metadata.unwrap().len();
    assert_eq!(metadata_of(&cluster, 0).await.as_object().unwrap().len(), before + 90);
}

/// A point is either updated and then overwritten or deleted, or it no longer matches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_by_filter_undoes_no_concurrent_write_or_delete() {
    let cluster = Cluster::start_for_load().await;
    let update = json!({"filter": {"n": {"$exists": true}}, "set": {"seen": true}});
    for _ in 0..3 {
        cluster.write("d1", (0..1_000).map(point).collect()).await;
        let overwrite = async {
            for first in (0..1_000).step_by(100) {
                let points = (first..first + 50).map(|n| IdPoint { metadata: None, ..point(n) });
                cluster.write("d2", points.collect()).await;
                let ids: Vec<_> = (first + 50..first + 100).map(|n| point(n).id).collect();
                cluster.query("d2", "/v1/delete", &json!({ "ids": ids })).await;
            }
        };
        tokio::join!(cluster.query("d3", "/v1/update", &update), overwrite);
        let count = async |body: Value| cluster.query("d1", "/v1/count", &body).await["count"].take();
        assert_eq!(
            (count(json!({})).await, count(json!({"filter": {"seen": true}})).await),
            (json!(500), json!(0))
        );
    }
}

/// A node finds 2,048 points at a time, and reads 16 MiB at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_covers_several_pages_and_large_points() {
    let cluster = Cluster::start_for_load().await;
    cluster.write("d1", (0..2_100).map(point).collect()).await;
    for n in 0..5 {
        let metadata = Some([("text".to_owned(), json!("x".repeat(5 << 20)))].into());
        cluster.write("d1", vec![IdPoint { metadata, ..point(n) }]).await;
    }
    let mut body = json!({"all": true, "set": {"seen": true}, "dry_run": true});
    let seen =
        async || cluster.query("d1", "/v1/count", &json!({"filter": {"seen": true}})).await["count"].take();
    assert_eq!(cluster.query("d2", "/v1/update", &body).await, json!({"updated": 2_100, "dry_run": true}));
    assert_eq!(seen().await, 0);
    body["dry_run"] = json!(false);
    assert_eq!(cluster.query("d2", "/v1/update", &body).await, json!({"updated": 2_100}));
    assert_eq!(seen().await, 2_100);
    assert_eq!(cluster.read("d3", &path_of(7)).await.unwrap().vector, point(7).vector);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_update_names_its_cause_and_changes_nothing() {
    let cluster = Cluster::start().await;
    cluster.write("d1", vec![point(0)]).await;
    for (body, status, named) in [
        (json!({"set": {"a": 1}}), 400, "`ids`, `filter` or `all`"),
        (json!({"all": true}), 400, "`set`, `unset` or `replace`"),
        (json!({"all": true, "metadata": {"a": 1}}), 422, "unknown field `metadata`"),
        (json!({"all": true, "set": {"a": 1}, "vector": [1]}), 422, "unknown field `vector`"),
        (json!({"all": true, "set": [1]}), 422, "`set` must be a JSON object"),
        (json!({"all": true, "set": {"a.b": 1}}), 422, "top-level fields"),
        (json!({"all": true, "set": {"a": 1}, "unset": ["a"]}), 422, "twice"),
        (json!({"all": true, "set": {"a": 1}, "replace": null}), 422, "can't be combined"),
        (json!({"all": true, "set": {"a": "x".repeat(200_000)}}), 422, "more than the limit"),
        (json!({"filter": {}, "replace": null}), 422, "would update every point"),
        (json!({"filter": {"$not": {"id": "a"}}, "replace": null}), 422, "use `$id`"),
        (json!({"ids": [point(0).id, ""], "replace": null}), 422, "1 to 512 bytes"),
    ] {
        let (reported, problem) = cluster.post("d2", "/v1/update", &body).await;
        assert!(
            reported == status && problem["detail"].as_str().unwrap().contains(named),
            "{named}: {problem}"
        );
    }
    assert_eq!(cluster.read("d3", &path_of(0)).await, Some(point(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn max_score_keeps_the_hits_up_to_that_score() {
    let cluster = Cluster::start().await;
    cluster.write("d1", (0..50).map(point).collect()).await;
    let mut search = json!({"vector": point(7).vector, "k": 20, "with": ["metadata"]});
    let mut hits = cluster.query("d2", "/v1/search", &search).await["results"].as_array().unwrap().clone();
    search["max_score"] = hits[4]["score"].clone();
    hits.retain(|hit| hit["score"].as_f64() <= search["max_score"].as_f64());
    assert!((5..20).contains(&hits.len()));
    let none = json!({"vector": point(7).vector, "k": 20, "max_score": -1});
    let found = cluster.query("d3", "/v1/search/batch", &json!({"searches": [search, none]})).await;
    assert_eq!(
        [&found["searches"][0]["results"], &found["searches"][1]["results"]],
        [&json!(hits), &json!([])]
    );
}
