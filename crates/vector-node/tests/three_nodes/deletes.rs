//! Tests of batch deletes.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_of_ids_is_deleted_through_any_node_with_one_request() {
    let cluster = Cluster::start_for_load().await;
    cluster.write("d1", (0..1_000).map(point).collect()).await;
    let ids = |numbers: std::ops::Range<usize>| numbers.map(|n| point(n).id).collect::<Vec<_>>();
    let response = cluster.post("d2", "/v1/delete", &json!({ "ids": ids(0..990) })).await;
    assert_eq!(response, (200, json!({"deleted": 990})));
    for node in NODES {
        assert_eq!(cluster.search(node, point(7).vector, 1_000).await.len(), 10, "{node}");
        assert_eq!(cluster.read(node, &path_of(7)).await, None);
        assert_eq!(cluster.read(node, &path_of(990)).await, Some(point(990)));
    }
    // As with a single delete, an id that does not exist is not an error.
    let response = cluster.post("d3", "/v1/delete", &json!({"ids": ["none", point(990).id, "none"]})).await;
    assert_eq!(response, (200, json!({"deleted": 3})));
    assert_eq!(cluster.read("d1", &path_of(990)).await, None);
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
        let (reported, problem) = cluster.post("d2", "/v1/delete", &body).await;
        assert_eq!(reported, status, "{problem}");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_by_filter_that_succeeds_leaves_no_point_that_updates_keep_changing() {
    let cluster = Cluster::start_for_load().await;
    let ids = Vec::from_iter((0..20).map(|n| point(n).id));
    let keep_updating = async |node: &str| {
        for count in 0_u64.. {
            let update = json!({"ids": ids, "set": {node: count}});
            if cluster.post(node, "/v1/update", &update).await.1["updated"] == 0 {
                break;
            }
        }
    };
    let delete = async || {
        cluster.query("d3", "/v1/delete", &json!({"filter": {"n": {"$exists": true}}})).await;
        assert_eq!(cluster.query("d1", "/v1/count", &json!({})).await, json!({"count": 0}));
    };
    for _ in 0..10 {
        cluster.write("d1", (0..20).map(point).collect()).await;
        tokio::join!(keep_updating("d1"), keep_updating("d2"), keep_updating("d3"), delete());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_runs_and_narrowed_requests_change_nothing() {
    let cluster = Cluster::start().await;
    cluster.write("d1", (0..5).map(point).collect()).await;
    let before = cluster.query("d1", "/v1/scroll", &json!({})).await;
    for (path, body, verb, count) in [
        ("/v1/delete", json!({"ids": [point(0).id]}), "deleted", 1),
        ("/v1/delete", json!({"filter": {"n": {"$gt": 1}}}), "deleted", 3),
        ("/v1/delete", json!({"all": true}), "deleted", 5),
        ("/v1/vectors", json!({"points": [point(9)]}), "written", 1),
    ] {
        let with = |name: &str, value: bool| {
            let mut body = body.clone();
            body[name] = json!(value);
            body
        };
        for (query, in_body) in [("", true), ("?dry_run=True", false), ("?dry_run=false", true)] {
            let response = cluster.query("d2", &format!("{path}{query}"), &with("dry_run", in_body)).await;
            assert_eq!(response, json!({verb: count, "dry_run": true}));
        }
        cluster.assert_rejected(&format!("{path}?dry_run"), &body, 400, "`dry_run`").await;
        for name in ["dryRun", "namespace", "partitionName", "shard_key", "where_document", "limit"] {
            cluster.assert_rejected(&format!("{path}?{name}=1"), &body, 422, name).await;
            cluster.assert_rejected(path, &with(name, true), 422, name).await;
        }
        let mut wrapped = body.clone();
        wrapped["options"] = json!({"dry_run": true});
        cluster.assert_rejected(path, &wrapped, 422, "unknown field `options`").await;
    }
    let scoped = json!({"points": [{"id": "a", "vector": point(0).vector, "tenant": "b"}]});
    cluster.assert_rejected("/v1/vectors", &scoped, 422, "points[0].tenant").await;
    let url = cluster.url("d3", &format!("/v1/vectors/{}", path_of(0)));
    let delete = |query: &str| cluster.http.delete(format!("{url}{query}"));
    for (request, status) in [
        (delete("?dry_run=true"), 204),
        (delete("").json(&json!({"dry_run": true})), 204),
        (delete("").body("\u{feff}{\"dry_run\": true}"), 204),
        (delete("").body("dry_run=true"), 204),
        (delete("").body("dry_rnu=true"), 422),
        (delete("").body("dry_run"), 400),
        (delete("").json(&json!({"dry_rnu": true})), 422),
        (delete("?dry_rnu=true"), 422),
        (delete("").body("namespace=a"), 422),
        (delete("?filter[n]=1"), 422),
        (delete("").json(&json!({"namespace": "a"})), 422),
        (delete("").header("if-match", "*"), 422),
    ] {
        assert_eq!(request.send().await.unwrap().status(), status);
    }
    assert_eq!(cluster.query("d1", "/v1/scroll", &json!({})).await, before);
    let real = "/v1/delete?consistency=linearizable&dry_run=false";
    assert_eq!(cluster.query("d1", real, &json!({"all": true})).await, json!({"deleted": 5}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filter_on_a_missing_id_field_does_not_delete_everything() {
    let cluster = Cluster::start().await;
    let all_but_first = |field: &str| json!({"filter": {"$or": [{field: {"$nin": [point(0).id]}}]}});
    let deleted = async |body| cluster.query("d2", "/v1/delete", &body).await["deleted"].clone();
    assert_eq!(deleted(all_but_first("id")).await, 0, "an empty cluster has nothing to lose");
    cluster.write("d1", (0..5).map(point).collect()).await;
    for (field, hint) in
        [("id", "`$id`"), ("_id", "`$id`"), ("tags.0", "position"), ("metadata.\"", "inside")]
    {
        cluster.assert_rejected("/v1/delete", &all_but_first(field), 422, hint).await;
    }
    assert_eq!(deleted(json!({"filter": {"id": {"$ne": 1, "$exists": true}}})).await, 0);
    assert_eq!(deleted(all_but_first("$id")).await, 4);
    assert_eq!(cluster.read("d3", &path_of(0)).await, Some(point(0)));
    let metadata = Some([("id".to_owned(), json!(point(0).id))].into());
    cluster.write("d1", vec![IdPoint { metadata, ..point(1) }]).await;
    assert_eq!(deleted(all_but_first("id")).await, 1, "the field is in use");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn negated_condition_on_a_misspelled_field_changes_nothing() {
    let cluster = Cluster::start().await;
    cluster.write("d1", (0..5).map(point).collect()).await;
    for filter in [
        json!({"m": {"$ne": 0}}),
        json!({"m": {"$nin": [0]}}),
        json!({"$not": {"m": 0}}),
        json!({"m": {"$exists": false}}),
        json!({"n": {"$gte": 0}, "n.m": null}),
    ] {
        let named = "no point has a metadata field";
        cluster.assert_rejected("/v1/delete", &json!({"filter": filter}), 422, named).await;
        cluster.assert_rejected("/v1/update", &json!({"filter": filter, "replace": null}), 422, named).await;
    }
    assert_eq!(cluster.query("d1", "/v1/count", &json!({"filter": {"n": {"$gte": 0}}})).await["count"], 5);

    let backfill = json!({"filter": {"seen.at": {"$exists": false}}, "set": {"seen": {"at": 1}}});
    assert_eq!(cluster.query("d2", "/v1/update", &backfill).await, json!({"updated": 5}));
    let mut unpinned = json!({"filter": {"n": 0, "pinned": {"$ne": true}}, "allow_absent_fields": true});
    assert_eq!(cluster.query("d2", "/v1/delete", &unpinned).await, json!({"deleted": 1}));
    unpinned["allow_absent_fields"] = json!(false);
    assert_eq!(
        cluster.query("d2", "/v1/delete", &unpinned).await,
        json!({"deleted": 0}),
        "it selects nothing"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_of_a_long_integer_spares_its_neighbours() {
    let cluster = Cluster::start().await;
    let account = |n: u128| 89_012_601_234_567_890_120 + n;
    let post = async |path: &str, body: String| {
        let response = cluster.http.post(cluster.url("d1", path)).body(body).send().await.unwrap();
        response.text().await.unwrap()
    };
    let vector = json!(point(0).vector);
    let points =
        (0..20).map(|n| format!(r#"{{"id":"p{n}","vector":{vector},"metadata":{{"a":{}}}}}"#, account(n)));
    let write = format!(r#"{{"points":[{}]}}"#, Vec::from_iter(points).join(","));
    assert_eq!(post("/v1/vectors", write).await, r#"{"written":20}"#);
    assert_eq!(
        post("/v1/delete", format!(r#"{{"filter":{{"a":{}}}}}"#, account(3))).await,
        r#"{"deleted":1}"#
    );
    let below = format!(r#"{{"filter":{{"a":{{"$lt":{}}}}}}}"#, account(10));
    assert_eq!(post("/v1/count", below).await, r#"{"count":9}"#);
}
