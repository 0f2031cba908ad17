//! Tests how a node handles its clients' input: metadata, invalid vectors and request bodies.

use serde_json::{Value, json};

use super::*;

const VECTOR: &str = "[1,2,3,4,5,6,7,8]";
/// `{"ids":["a"]}`, compressed with gzip.
const GZIPPED_DELETE: &[u8] = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\
    \xab\x56\xca\x4c\x29\x56\xb2\x8a\x56\x4a\x54\x8a\xad\x05\x00\x72\x04\x02\x6f\x0d\x00\x00\x00";

impl Cluster {
    async fn post_bytes(&self, path: &str, encoding: &str, body: impl Into<reqwest::Body>) -> (u16, Value) {
        let request = self.http.post(self.url("d1", path)).header("content-type", "application/json");
        let response = request.header("content-encoding", encoding).body(body).send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    async fn assert_metadata(&self, id: &str, metadata: &str) {
        for node in NODES {
            let response = self.http.get(self.url(node, &format!("/v1/vectors/{id}"))).send().await.unwrap();
            let text = response.text().await.unwrap();
            assert!(text.ends_with(&format!("\"metadata\":{metadata}}}")), "{node}: {text}");
        }
    }
}

/// Parsing the metadata would change the last digit of one float in nine, and round large integers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_are_unchanged_by_forwarding_replication_a_copy_and_a_restart() {
    let mut cluster = Cluster::start().await;
    let floats: Vec<f64> = (1..200).map(|n| 180.0 * f64::from(n).sin()).collect();
    let metadata = format!(r#"{{"z":{},"big":{},"a":1.50,"a":"ü"}}"#, json!(floats), u128::MAX);
    let body = format!(r#"{{"points":[{{"id":"a","vector":{VECTOR},"metadata":{metadata}}}]}}"#);
    assert_eq!(cluster.post_bytes("/v1/vectors", "identity", body).await, (200, json!({"written": 1})));
    cluster.assert_metadata("a", &metadata).await;

    let shard = shard_of_key("a", SHARDS as u32).0 as usize;
    let before = cluster.shard(shard);
    let replica = before.in_sync.iter().find(|node| Some(*node) != before.primary.as_ref()).unwrap();
    let outsider = NODES.into_iter().find(|node| !before.in_sync.contains(&id(node))).unwrap();
    for target in [replica, &id(outsider)] {
        cluster.migrate(shard, target, None).await;
        assert_eq!(cluster.shard(shard).primary.as_ref(), Some(target));
        cluster.assert_metadata("a", &metadata).await;
    }
    for node in NODES {
        cluster.nodes.get_mut(node).unwrap().kill();
    }
    NODES.into_iter().for_each(|node| cluster.restart(node));
    cluster.assert_metadata("a", &metadata).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_point_is_named_and_nothing_of_its_batch_is_written() {
    let cluster = Cluster::start().await;
    let with_metadata = |metadata: &str| format!(r#""vector":{VECTOR},"metadata":{metadata}"#);
    for (fields, status, cause) in [
        (r#""vector":[1,2,3]"#.to_owned(), 422, "must have 8 components (--dimensions), but has 3"),
        (r#""vector":[1,2,3,4,5,6,7,1e39]"#.to_owned(), 422, "vector[7]"),
        (r#""vector":[1,null]"#.to_owned(), 400, "vector[1]"),
        (r#""vectr":[]"#.to_owned(), 400, "missing field `vector`"),
        (with_metadata("[]"), 400, "must be a JSON object"),
        (with_metadata(r#"{"a":"\ud800"}"#), 400, "surrogate"),
        (with_metadata(r#"{"a":{"t":1,"$serde_json::private::RawValue":"x"}}"#), 400, "reserved"),
    ] {
        let body = format!(r#"{{"points":[{{"id":"good","vector":{VECTOR}}},{{{fields},"id":"bad"}}]}}"#);
        let (got, problem) = cluster.post_bytes("/v1/vectors", "identity", body).await;
        assert_eq!(got, status, "{problem}");
        for part in ["points[1]", "(id \"bad\")", cause, "nothing was"] {
            assert!(problem["detail"].as_str().unwrap().contains(part), "{part}: {problem}");
        }
    }
    assert_eq!(cluster.search("d2", point(0).vector, 1).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_failed_batch_lists_unwritten_ids() {
    let cluster = Cluster::start().await;
    let stale = cluster.shard(0).epoch;
    let moved = cluster.shard(0);
    let replica = moved.in_sync.iter().find(|node| Some(*node) != moved.primary.as_ref()).unwrap();
    cluster.migrate(0, replica, None).await;
    let ids: Vec<String> = (0..40).map(|n| format!("p{n}")).collect();
    let refused: Vec<&String> = ids.iter().filter(|id| shard_of_key(id, SHARDS as u32).0 == 0).collect();
    let points: Vec<Value> = ids.iter().map(|id| json!({"id": id, "vector": point(0).vector})).collect();
    for (path, body, verb, left) in [
        ("/v1/vectors", json!({ "points": points }), "written", 40 - refused.len()),
        ("/v1/delete", json!({ "ids": ids }), "deleted", 0),
    ] {
        let request = cluster.http.post(cluster.url("d1", path)).header("x-shard-epoch", stale.0);
        let problem: Value = request.json(&body).send().await.unwrap().json().await.unwrap();
        assert_eq!((&problem["not_done"], &problem["unknown"]), (&json!(refused), &json!([])), "{problem}");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(&format!("{verb}: {} of 40", 40 - refused.len())), "{detail}");
        assert!(detail.contains(&format!("(id {:?})", refused[0])), "{detail}");
        assert_eq!(cluster.search("d2", point(0).vector, 40).await.len(), left);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_and_utf16_bodies_are_decoded() {
    let cluster = Cluster::start().await;
    let body =
        format!("\u{feff}{{\"points\":[{{\"id\":\"a\",\"vector\":{VECTOR},\"metadata\":{{\"ü\":1}}}}]}}");
    let utf16: Vec<u8> = body.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(cluster.post_bytes("/v1/vectors", "identity", utf16).await, (200, json!({"written": 1})));
    cluster.assert_metadata("a", r#"{"ü":1}"#).await;
    let (status, problem) = cluster.post_bytes("/v1/delete", "br", GZIPPED_DELETE).await;
    assert!(status == 400 && problem["detail"].as_str().unwrap().contains("Content-Encoding"), "{problem}");
    assert_eq!(cluster.post_bytes("/v1/delete", "gzip", GZIPPED_DELETE).await, (200, json!({"deleted": 1})));
    assert_eq!(cluster.read("d2", "a").await, None);
}
