//! Tests of writes with an id. A late attempt is a request that the test sends after the attempt that followed it.

use serde_json::{Value, json};

use super::*;

const WRITER: &str = "9f3c2a7be01d44c5";

impl Cluster {
    /// Posts an attempt. `call` is the part of its id after the writer.
    async fn attempt(&self, node: &str, path: &str, call: &str, body: &Value) -> (u16, Value) {
        let request = self.http.post(self.url(node, path)).header("x-write-id", format!("{WRITER}-{call}"));
        let response = request.json(body).send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    async fn count(&self, filter: Value) -> Value {
        self.query("d1", "/v1/count", &json!({ "filter": filter })).await["count"].take()
    }
}

fn without_metadata(count: usize) -> Vec<IdPoint> {
    (0..count).map(|n| IdPoint { metadata: None, ..point(n) }).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_batch_writes_only_what_is_missing_even_after_a_failover() {
    let mut cluster = Cluster::start().await;
    let batch = |count| json!({"points": (0..count).map(point).collect::<Vec<_>>()});
    assert_eq!(cluster.attempt("d1", "/v1/vectors", "10-1", &batch(30)).await.0, 200);
    cluster.write("d2", without_metadata(30)).await;
    cluster.fail_over("d3").await;
    assert_eq!(cluster.attempt("d2", "/v1/vectors", "10-2", &batch(40)).await, (200, json!({"written": 40})));
    assert_eq!(cluster.count(json!({"n": {"$exists": true}})).await, 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_attempt_of_an_ended_call_is_fenced() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.attempt("d1", "/v1/vectors", "11-1", &json!({"points": [point(0)]})).await.0, 200);
    for node in NODES {
        let (status, problem) =
            cluster.attempt(node, "/v1/delete", "10-1", &json!({"ids": [point(0).id]})).await;
        assert_eq!((status, &problem["code"]), (409, &json!("write_fenced")), "{problem}");
        assert_eq!(problem["next_sequence"], 12);
        assert_eq!(problem["no_effect"], true);
        assert_eq!(problem["not_done"], json!([point(0).id]));
    }
    assert_eq!(cluster.read("d1", &path_of(0)).await, Some(point(0)));

    let points: Vec<_> = (0..40).map(point).collect();
    let (status, problem) = cluster.attempt("d1", "/v1/vectors", "10-1", &json!({ "points": points })).await;
    assert_eq!(
        (status, &problem["no_effect"]),
        (409, &Value::Null),
        "the other shards don't know the writer"
    );
    let written = 40 - problem["not_done"].as_array().unwrap().len();
    assert_eq!(cluster.count(json!({"n": {"$gt": 0}})).await, written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_attempt_does_not_change_points_that_its_repeat_did_not_find() {
    let cluster = Cluster::start().await;
    let requests = [
        ("/v1/delete", json!({"filter": {"n": 0}})),
        ("/v1/delete", json!({"all": true})),
        ("/v1/update", json!({"ids": [point(0).id], "set": {"n": 1}})),
        ("/v1/update", json!({"filter": {"n": 0}, "set": {"n": 1}})),
    ];
    for (sequence, (path, body)) in (1..).zip(requests) {
        cluster.query("d1", "/v1/delete", &json!({"all": true})).await;
        let (status, response) = cluster.attempt("d1", path, &format!("{sequence}-2"), &body).await;
        assert_eq!(status, 200, "{body}: {response}");
        cluster.write("d2", vec![point(0)]).await;
        let (_, problem) = cluster.attempt("d3", path, &format!("{sequence}-1"), &body).await;
        assert_eq!(problem["code"], "write_fenced", "{body}: {problem}");
        assert_eq!(cluster.read("d1", &path_of(0)).await, Some(point(0)), "{body}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_an_invalid_id_or_for_another_collection_does_nothing() {
    let cluster = Cluster::start().await;
    let body = json!({"points": [point(0)]});
    assert_eq!(cluster.attempt("d1", "/v1/vectors", "10", &body).await.0, 422);
    let path = "/v1/collections/default/vectors";
    let (status, problem) = cluster.attempt("d1", path, "10-1-64", &body).await;
    assert_eq!((status, &problem["code"]), (409, &json!("wrong_collection")), "{problem}");
    assert_eq!(cluster.read("d1", &path_of(0)).await, None);
    let call = format!("10-2-{}", problem["collection_id"]);
    assert_eq!(cluster.attempt("d1", path, &call, &body).await.0, 200);
}
