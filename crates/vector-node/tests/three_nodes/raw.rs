//! Tests of the routes under `raw/`. `lost.rs` covers damaged rows, and `tests/sidecar/test_raw.py` splits and aliases.

use ruvector_cluster_data_node::node::MAX_VALUE_BYTES;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_server::raw::{
    Key, MissingRow, MissingRows, PRIMARY_ADDR, Pieces, RowPage, Value, digest_of,
};
use serde_json::{Value as Json, json};

use super::*;

fn encode(vector: &[f32], metadata: &str) -> Value {
    let head = [1].into_iter().chain((vector.len() as u32).to_le_bytes());
    head.chain(vector.iter().flat_map(|component| component.to_le_bytes())).chain(metadata.bytes()).collect()
}

/// Returns the row of `point(n)`, to be written if it is absent.
pub(super) fn row(n: usize) -> MissingRow {
    let IdPoint { id, vector, metadata } = point(n);
    MissingRow { key: id.into(), value: encode(&vector, &json!(metadata).to_string()), lost_at: None }
}

impl Cluster {
    /// Reads about three rows of a shard.
    pub(super) async fn read_page(&self, node: &str, shard: u32, after: Option<Key>) -> RowPage {
        let request = json!({"collection_id": 0, "piece": {"shard": shard, "cuts": 0}, "after": after, "max_bytes": 150});
        let response = self.http.post(self.url(node, "/v1/raw/read")).json(&request).send().await.unwrap();
        assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
        RowPage::decode(response.bytes().await.unwrap()).unwrap()
    }

    pub(super) async fn states(&self, node: &str, keys: &[&str]) -> Json {
        self.query(node, "/v1/raw/states", &json!({"collection_id": 0, "keys": keys})).await["states"].clone()
    }

    pub(super) async fn write_missing(&self, node: &str, rows: Vec<MissingRow>) -> (u16, Json) {
        let body = MissingRows { collection_id: CollectionId::DEFAULT, rows }.encode();
        let response =
            self.http.post(self.url(node, "/v1/raw/write-missing")).body(body).send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_a_piece_are_exact_across_a_move_and_a_failover() {
    let mut cluster = Cluster::start().await;
    cluster.write("d1", (0..100).map(point).collect()).await;
    let listed = cluster.http.get(cluster.url("d1", "/v1/raw/pieces")).send().await.unwrap();
    let Pieces { kind, layout, pieces, .. } = listed.json().await.unwrap();
    assert_eq!(
        (kind.as_deref(), &*layout, pieces.len()),
        (Some("vector-node"), "vectors of 8 dimensions", SHARDS)
    );
    let primary = pieces[0].primary.clone().unwrap();
    let request = json!({"collection_id": 0, "piece": pieces[0].piece});
    let response = cluster.http.post(cluster.url("d1", "/v1/raw/read")).json(&request).send().await.unwrap();
    assert_eq!(response.headers()[PRIMARY_ADDR], cluster.nodes[primary.node.as_str()].addr);

    let outsider = NODES.into_iter().find(|node| !cluster.shard(0).in_sync.contains(&id(node))).unwrap();
    let mut pages = vec![cluster.read_page(outsider, 0, None).await];
    while let Some(after) = pages.last().unwrap().next.clone() {
        match pages.len() {
            2 => cluster.migrate(0, &id(outsider), Some(&primary.node)).await,
            3 => cluster.fail_over(outsider).await,
            _ => {}
        }
        pages.push(cluster.read_page(primary.node.as_str(), 0, Some(after)).await);
    }
    assert!(pages.len() > 3);
    let in_piece = (0..100).map(row).filter(|row| shard_of_key(&row.key, SHARDS as u32) == ShardId(0));
    let expected: BTreeMap<Key, Value> = in_piece.map(|row| (row.key, row.value)).collect();
    assert_eq!(Vec::from_iter(pages.into_iter().flat_map(|page| page.rows)), Vec::from_iter(expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_rows_are_written_once_and_replace_no_concurrent_write() {
    const COUNT: usize = 400;
    let cluster = Cluster::start().await;
    let restore = async |node: &str, count: usize| {
        let (status, response) = cluster.write_missing(node, (0..count).map(row).collect()).await;
        assert_eq!(status, 200, "{response}");
        response["written"].as_u64().unwrap()
    };
    let (first, second) = tokio::join!(restore("d1", 100), restore("d2", 100));
    assert_eq!(first + second, 100);

    let newer = (0..COUNT).step_by(2).map(|n| IdPoint { id: point(n).id, ..point(COUNT) }).collect();
    tokio::join!(restore("d1", COUNT), cluster.write("d2", newer));
    assert_eq!(restore("d3", COUNT).await, 0);
    let ids: Vec<String> = (0..=COUNT).map(|n| point(n).id).collect();
    let states = cluster.states("d3", &Vec::from_iter(ids.iter().map(String::as_str))).await;
    for (n, state) in states.as_array().unwrap().iter().take(COUNT).enumerate() {
        let value = row(if n.is_multiple_of(2) { COUNT } else { n }).value;
        assert_eq!(*state, json!({"state": "present", "digest": digest_of(&value)}), "{n}");
    }
    assert_eq!(states[COUNT], json!({"state": "absent"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_raw_requests_name_the_cause_and_write_nothing() {
    let cluster = Cluster::start_indexed("cosine").await;
    let with = |vector: &[f32], metadata: &str| MissingRow { value: encode(vector, metadata), ..row(1) };
    let (ones, long) = ([1.0; DIMENSIONS], format!(r#"{{"a":"{}"}}"#, "x".repeat(MAX_VALUE_BYTES)));
    for (bad, expected, cause) in [
        (with(&[1.0], ""), 422, "must have 8 components"),
        (with(&[f32::NAN; DIMENSIONS], ""), 422, "is NaN"),
        (with(&[0.0; DIMENSIONS], ""), 422, "is zero"),
        (with(&ones, "{"), 400, "not valid JSON"),
        (with(&ones, "[]"), 400, "must be a JSON object"),
        (with(&ones, r#"{"a":1e999}"#), 400, "beyond the range"),
        (with(&ones, &long), 413, "more than the limit"),
        (MissingRow { value: "{}".into(), ..row(1) }, 400, "not a valid encoding"),
        (MissingRow { key: "".into(), ..row(1) }, 422, "1 to 512 bytes"),
        (row(0), 422, "the same id"),
    ] {
        let (status, problem) = cluster.write_missing("d1", vec![row(0), bad]).await;
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(
            status == expected && detail.starts_with("rows[1]") && detail.contains(cause),
            "{cause}: {problem}"
        );
    }
    let piece = json!({"shard": 0, "cuts": 0});
    for (path, body, expected, cause) in [
        ("write-missing", json!({}), 400, "does not start with"),
        ("write-missing?dry_run=true", json!({}), 400, "no query parameters"),
        ("read", json!({"collection_id": 9, "piece": piece}), 409, "@9"),
        ("read", json!({"collection_id": 0, "piece": piece, "limit": 0}), 422, "`limit`"),
        ("read", json!({"collection_id": 0, "piece": piece, "filter": {}}), 422, "`filter`"),
        ("read", json!({"collection_id": 0, "piece": {"shard": 0, "cuts": 1}}), 503, "no piece 0-1"),
        ("states", json!({"collection_id": 0, "keys": vec!["a"; 10_001]}), 422, "at most 10000"),
    ] {
        let (status, problem) = cluster.post("d1", &format!("/v1/raw/{path}"), &body).await;
        assert!(status == expected && problem.to_string().contains(cause), "{cause}: {problem}");
    }
    assert_eq!(cluster.query("d1", "/v1/count", &json!({})).await["count"], 0);
}
