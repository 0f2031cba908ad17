//! Tests how a node handles its clients' input: metadata, invalid vectors, filters, limits and request bodies.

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

    /// Requires a rejection with this status, whose text contains `named`.
    pub(super) async fn assert_rejected(&self, path: &str, body: &Value, status: u16, named: &str) {
        let (got, problem) = self.post("d1", path, body).await;
        let code = if status == 400 { "malformed" } else { "invalid" };
        assert_eq!((got, &problem["code"]), (status, &json!(code)), "{path}, {named}: {problem}");
        assert!(problem["detail"].as_str().unwrap().contains(named), "{path}, {named}: {problem}");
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
        (r#""vector":[1,"2"]"#.to_owned(), 400, "expected a number at"),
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
        assert_eq!(problem["no_effect"], true, "{problem}");
        assert_eq!(problem["refused_field"], "points", "{problem}");
        assert_eq!(problem["refused_index"], 1, "{problem}");
        let alone = problem["cause"].as_str().unwrap();
        assert!(alone.contains(cause), "{problem}");
        assert!(!alone.contains("points[") && !alone.contains("nothing was"), "{problem}");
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
    // A node compares the epoch with that in its map, which may lag behind the migration.
    let (url, began) =
        (cluster.url("d1", &format!("/v1/vectors/{}", refused[0])), tokio::time::Instant::now());
    while cluster.http.get(&url).header("x-shard-epoch", stale.0).send().await.unwrap().status() != 409 {
        assert!(began.elapsed() < Duration::from_secs(30), "d1 never rejected the old epoch");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for (path, body, verb, left) in [
        ("/v1/vectors", json!({ "points": points }), "written", 40 - refused.len()),
        ("/v1/delete", json!({ "ids": ids }), "deleted", 0),
    ] {
        let request = cluster.http.post(cluster.url("d1", path)).header("x-shard-epoch", stale.0);
        let problem: Value = request.json(&body).send().await.unwrap().json().await.unwrap();
        assert_eq!((&problem["not_done"], &problem["unknown"]), (&json!(refused), &json!([])), "{problem}");
        assert_eq!(problem.get("no_effect"), None, "{problem}");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(&format!("{verb}: {} of 40", 40 - refused.len())), "{detail}");
        assert!(detail.contains(&format!("(id {:?})", refused[0])), "{detail}");
        assert_eq!(cluster.search("d2", point(0).vector, 40).await.len(), left);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_are_utf_8_in_the_declared_coding() {
    let cluster = Cluster::start().await;
    let body =
        format!("\u{feff}{{\"points\":[{{\"id\":\"a\",\"vector\":{VECTOR},\"metadata\":{{\"ü\":1}}}}]}}");
    let utf16: Vec<u8> = body.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (status, problem) = cluster.post_bytes("/v1/vectors", "identity", utf16).await;
    assert!(status == 400 && problem["detail"].as_str().unwrap().contains("save it as UTF-8"), "{problem}");
    assert_eq!(cluster.post_bytes("/v1/vectors", "identity", body).await, (200, json!({"written": 1})));
    cluster.assert_metadata("a", r#"{"ü":1}"#).await;
    let (status, problem) = cluster.post_bytes("/v1/delete", "br", GZIPPED_DELETE).await;
    assert!(status == 400 && problem["detail"].as_str().unwrap().contains("Content-Encoding"), "{problem}");
    assert_eq!(cluster.post_bytes("/v1/delete", "gzip", GZIPPED_DELETE).await, (200, json!({"deleted": 1})));
    assert_eq!(cluster.read("d2", "a").await, None);
}

/// Returns the body of a valid search, with one field added or replaced.
fn search_with(field: &str, value: Value) -> Value {
    let mut search = json!({"vector": point(0).vector, "k": 1});
    search[field] = value;
    search
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_vectors_and_fields_are_rejected_by_name() {
    let cluster = Cluster::start_indexed("cosine").await;
    for (vector, status, named) in [
        (json!([1, 2, 3]), 422, "must have 8 components"),
        (json!(base64_of(&[1.0; 9])), 422, "but has 9"),
        (json!(base64_of(&[f32::NAN; DIMENSIONS])), 422, "vector[0] is NaN"),
        (json!(base64_of(&[f32::INFINITY; DIMENSIONS])), 422, "vector[0] is beyond the range"),
        (json!(vec![0; DIMENSIONS]), 422, "the vector is zero"),
        (json!("[1, 2]"), 400, "not base64"),
        (json!("AAAAAAA="), 400, "has 5 bytes"),
        (json!(7), 400, "an array of numbers, or base64"),
    ] {
        let write =
            json!({"points": [{"id": "good", "vector": point(0).vector}, {"id": "bad", "vector": vector}]});
        cluster.assert_rejected("/v1/vectors", &write, status, named).await;
        cluster.assert_rejected("/v1/vectors", &write, status, "(id \"bad\")").await;
        cluster.assert_rejected("/v1/search", &search_with("vector", vector), status, named).await;
    }
    for (field, value, status) in [
        ("k", json!(10_001), 422),
        ("ef", json!(10_001), 422),
        ("ef", json!(-1), 400),
        ("exact", json!("yes"), 400),
        ("partial", json!(1), 400),
        ("with", json!("metadata"), 400),
        ("with", json!(["payload"]), 400),
    ] {
        let search = search_with(field, value);
        cluster.assert_rejected("/v1/search", &search, status, &format!("field `{field}")).await;
        let batch = json!({"searches": [search_with("k", json!(1)), search]});
        cluster.assert_rejected("/v1/search/batch", &batch, status, "searches[1]").await;
    }
    let batch = |count: usize, k: usize| json!({"searches": vec![search_with("k", json!(k)); count]});
    for (path, body, status, named) in [
        ("/v1/search/batch", batch(101, 1), 422, "at most 100 searches"),
        ("/v1/search/batch", batch(2, 5_001), 422, "sum of `k`"),
        ("/v1/get", json!({}), 400, "`ids`"),
        ("/v1/get", json!({"ids": ["a", ""]}), 422, "ids[1]"),
        ("/v1/get", json!({"ids": vec!["a"; 10_001]}), 422, "10000 ids"),
        ("/v1/get", json!({"ids": ["a"], "filter": {"n": 1}}), 422, "`filter`"),
        ("/v1/scroll", json!({"limit": 0}), 422, "`limit`"),
        ("/v1/scroll", json!({"limit": 10_001}), 422, "`limit`"),
        ("/v1/scroll", json!({"cursor": "an id"}), 422, "`cursor`"),
        ("/v1/count?consistency=eventual", json!({}), 400, "`consistency`"),
    ] {
        cluster.assert_rejected(path, &body, status, named).await;
    }
    for (path, body) in [
        ("/v1/search", search_with("ef", json!(10_000))),
        ("/v1/search/batch", batch(100, 100)),
        ("/v1/get", json!({"ids": vec!["a"; 10_000]})),
        ("/v1/scroll", json!({"limit": 10_000})),
    ] {
        cluster.query("d2", path, &body).await;
    }
    assert_eq!(cluster.query("d3", "/v1/count", &json!({})).await, json!({"count": 0}));
}

/// Returns filters that match `point(0)`, each with the name of a limit that it exceeds by `excess`.
fn filters_at_the_limits(excess: usize) -> [(Value, &'static str); 5] {
    let text = "x".repeat((1 << 20) - r#"{"n":{"$ne":""}}"#.len() + excess);
    [
        ((0..8 + excess).fold(json!({"n": 0}), |inner, _| json!({"$and": [inner]})), "8 levels"),
        (json!({"$or": vec![json!({"n": 0}); 256 + excess]}), "256 conditions"),
        (json!({"n": {"$in": Vec::from_iter(0..10_000 + excess)}}), "10000 values"),
        (json!({"x".repeat(256 + excess): null}), "256 bytes"),
        (json!({"n": {"$ne": text}}), "limit of 1048576"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_filter_is_rejected_on_every_route_and_deletes_nothing() {
    let cluster = Cluster::start().await;
    cluster.write("d1", vec![point(0)]).await;
    let malformed = [
        (json!("n = 0"), "`filter` must be an object"),
        (json!({"n": {"$near": 0}}), "`filter.n.$near`"),
        (json!({"must": [{"key": "n", "match": {"value": 0}}]}), "`filter.must` is Qdrant's syntax"),
        (json!({"$or": [{"n": 0}, {"n": {"$gt": true}}]}), "`filter.$or[1].n.$gt`"),
    ];
    let bad = malformed
        .into_iter()
        .chain(filters_at_the_limits(1))
        .map(|(filter, named)| ("filter", filter, named));
    let misnamed = ["filters", "where", "query_filter", "expr", "namespace"]
        .map(|field| (field, json!({"n": 1}), field));
    for (field, filter, named) in bad.chain(misnamed) {
        let (body, search) = (json!({ field: filter }), search_with(field, filter));
        for path in ["/v1/count", "/v1/scroll"] {
            cluster.assert_rejected(path, &body, 422, named).await;
        }
        // A delete with a misnamed filter must not fall back to its other selector.
        let mut delete = body;
        delete["all"] = json!(field != "filter");
        cluster.assert_rejected("/v1/delete", &delete, 422, named).await;
        cluster.assert_rejected("/v1/search", &search, 422, named).await;
        cluster.assert_rejected("/v1/search/batch", &json!({"searches": [search]}), 422, named).await;
    }
    for (body, status, named) in [
        (json!({"filter": {}}), 422, "empty filter"),
        (json!({"filter": null}), 400, "`filter`"),
        (json!({"all": false}), 400, "`filter`"),
        (json!({"filter": {"n": 0}, "ids": [point(0).id]}), 422, "only one of"),
        (json!({"filter": {"n": 0}, "all": true}), 422, "only one of"),
        (json!({"filter": {"n": 0}, "dry_rn": true}), 422, "unknown field `dry_rn`"),
        (json!({"all": true, "filtr": {"n": 1}}), 422, "unknown field `filtr`"),
    ] {
        cluster.assert_rejected("/v1/delete", &body, status, named).await;
    }
    cluster.assert_rejected("/v1/count", &json!({"filtr": {"n": 1}}), 422, "unknown field `filtr`").await;
    cluster.assert_rejected("/v1/scroll", &json!({"offset": "a"}), 422, "unknown field `offset`").await;
    for (filter, limit) in filters_at_the_limits(0) {
        let count = cluster.query("d2", "/v1/count", &json!({ "filter": filter })).await;
        assert_eq!(count, json!({"count": 1}), "{limit}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nan_and_infinity_literals_are_named() {
    let cluster = Cluster::start().await;
    for literal in ["NaN", "Infinity", "-Infinity"] {
        let body = format!("{{\"k\": 1,\n\"vector\": [1, {literal}]}}");
        let (status, problem) = cluster.post_bytes("/v1/search", "identity", body).await;
        let detail = problem["detail"].as_str().unwrap();
        assert!(
            status == 400 && detail.contains("vector[1]") && detail.contains("no NaN or Infinity"),
            "{problem}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_field_or_parameter_is_refused_on_every_route() {
    let cluster = Cluster::start().await;
    cluster.write("d1", vec![point(0)]).await;
    let (id, vector) = (point(0).id, point(1).vector);
    let search = search_with("k", json!(1));
    for (route, body) in [
        ("vectors", json!({"points": [{"id": id, "vector": vector}]})),
        ("delete", json!({"ids": [id]})),
        ("delete", json!({"all": true})),
        ("update", json!({"ids": [id], "replace": null})),
        ("get", json!({"ids": [id]})),
        ("count", json!({})),
        ("scroll", json!({})),
        ("search", search.clone()),
        ("search/batch", json!({"searches": [search]})),
    ] {
        let with_parameter = format!("/v1/{route}?consistenyc=stale");
        cluster.assert_rejected(&with_parameter, &body, 422, "(did you mean `consistency`?)").await;
        cluster.assert_rejected(&format!("/v1/{route}?filter=a"), &body, 422, "belongs in the body").await;
        let mut misspelled = body;
        misspelled["partiton"] = json!("a");
        cluster
            .assert_rejected(&format!("/v1/{route}"), &misspelled, 422, "(did you mean `partition`?)")
            .await;
    }
    let write = |name: &str| json!({"points": [{"id": id, "vector": vector, name: {"n": 1}}]});
    let batch = json!({"searches": [search_with("fliter", json!({"n": 1}))]});
    let long = "x".repeat(1_000);
    for (path, body, named) in [
        ("/v1/delete?dry_rnu=true", json!({"all": true}), "`dry_rnu` (did you mean `dry_run`?)"),
        ("/v1/vectors", write("metdata"), "`points[0].metdata` (did you mean `metadata`?)"),
        ("/v1/vectors", write("payload"), "belong in `metadata`"),
        (
            "/v1/vectors",
            write(&long),
            &format!("{long:.64}`: the fields here are `id`, `vector`, `metadata`"),
        ),
        ("/v1/search", search_with("offset", json!(1)), "a higher `k`"),
        ("/v1/search", json!({"vectr": vector, "k": 1}), "`vectr` (did you mean `vector`?)"),
        ("/v1/search/batch", batch, "`searches[0].fliter` (did you mean `filter`?)"),
    ] {
        cluster.assert_rejected(path, &body, 422, named).await;
    }
    let get = |path: &str| cluster.http.get(cluster.url("d1", path));
    let one = format!("/v1/vectors/{}", path_of(0));
    for (request, status) in [
        (get(&format!("{one}?tenant=a")), 422),
        (get(&one).json(&json!({"filter": {"n": 1}})), 422),
        (get("/v1/info?collection=a"), 422),
        (get("/v1/stats?shard=0"), 400),
        (get("/livez?probe=1"), 200),
    ] {
        assert_eq!(request.send().await.unwrap().status(), status);
    }
    assert_eq!(cluster.read("d2", &path_of(0)).await, Some(point(0)));
}
