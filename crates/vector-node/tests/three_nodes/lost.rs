//! Tests of requests that need a damaged point.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_server::raw::MissingRow;
use serde_json::{Value, json};

use super::*;

/// Occurs only in the metadata of the point to damage.
const MARKER: &str = "marker of the damaged point";
const LOST: &str = r#""victim" is damaged in every copy of shard"#;
const UNREPAIRED: &str = r#""victim" is damaged in shard"#;

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}

/// Returns the databases that contain `marker`, and its offset in each.
fn marked_databases(cluster: &Cluster, marker: &str) -> Vec<(PathBuf, u64)> {
    let is_database = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("database-");
    let find = |path: PathBuf| {
        let bytes = std::fs::read(&path).ok()?;
        let offset = bytes.windows(marker.len()).position(|window| window == marker.as_bytes())?;
        Some((path, offset as u64))
    };
    files_under(cluster.dir.path()).into_iter().filter(is_database).filter_map(find).collect()
}

fn damage(cluster: &Cluster) {
    for (path, offset) in marked_databases(cluster, MARKER) {
        std::fs::File::options().write(true).open(path).unwrap().write_all_at(b"M", offset).unwrap();
    }
}

/// Writes the point "victim" and one more to its shard. Returns once neither copy has the victim in memory.
///
/// A copy keeps a point in memory until its flush has ended, and would repair the other copy from there. A flush has ended
/// once the next one shows in the file.
async fn with_flushed_point() -> Cluster {
    let cluster = Cluster::start().await;
    let is_neighbor = |id: &String| shard_of_key(id, SHARDS as u32) == shard_of_key("victim", SHARDS as u32);
    let neighbor = (0..u32::MAX).map(|n| format!("neighbor-{n}")).find(is_neighbor).unwrap();
    for (id, marker) in [("victim".to_owned(), MARKER), (neighbor, "marker of the next flush")] {
        let metadata = Some(BTreeMap::from([("text".to_owned(), json!(marker))]));
        cluster.write("d1", vec![IdPoint { id, metadata, ..point(1) }]).await;
        cluster.until(marker, |cluster| marked_databases(cluster, marker).len() == 2).await;
    }
    cluster
}

/// Damages both copies of the point "victim". Returns once a read has noticed that.
async fn with_damaged_point() -> Cluster {
    let cluster = with_flushed_point().await;
    damage(&cluster);
    for node in NODES {
        assert_eq!(get_one(&cluster, node, "?consistency=stale").await.0, 503, "{node}");
    }
    cluster
}

async fn get_one(cluster: &Cluster, node: &str, query: &str) -> (u16, Value) {
    let response =
        cluster.http.get(cluster.url(node, &format!("/v1/vectors/victim{query}"))).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Writes the victim if it is missing. Returns whether it was written.
async fn restore(cluster: &Cluster, node: &str, lost_at: Option<Position>) -> bool {
    let row = MissingRow { key: "victim".into(), lost_at, ..raw::row(3) };
    let (status, response) = cluster.write_missing(node, vec![row]).await;
    assert_eq!(status, 200, "{response}");
    response["written"] == 1
}

/// Returns the stamp of the first write to the victim's shard. Call this before the shard's epoch changes.
fn first_stamp(cluster: &Cluster) -> Position {
    Position { epoch: cluster.shard(shard_of_key("victim", SHARDS as u32).0 as usize).epoch, n: 1 }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_point_is_listed_and_replaced_only_at_its_stamp() {
    let cluster = with_damaged_point().await;
    let page = cluster.read_page("d1", shard_of_key("victim", SHARDS as u32).0, None).await;
    assert_eq!(json!(page.lost), json!(["victim"]));
    let states = cluster.states("d1", &["victim"]).await;
    assert_eq!(states[0]["state"], "lost");
    let stamp: Position = serde_json::from_value(states[0]["stamp"].clone()).unwrap();
    // The stamp of the shard's next write, which follows the neighbor's.
    let next = Position { n: stamp.n + 2, ..stamp };
    for node in NODES {
        assert_eq!(cluster.states(node, &["victim"]).await, states);
        for wrong in [None, Some(Position::default()), Some(next)] {
            assert!(!restore(&cluster, node, wrong).await, "{node}: {wrong:?}");
        }
    }
    assert!(restore(&cluster, "d1", Some(stamp)).await);
    assert_eq!(cluster.read("d2", "victim").await.unwrap().vector, point(3).vector);
    for node in NODES {
        assert!(!restore(&cluster, node, Some(stamp)).await, "a retry");
        assert!(!restore(&cluster, node, Some(next)).await, "the stamp of an intact row, as after a repair");
    }
}

/// The three nodes are the shard's primary, its replica, and a node without a copy. A request that reaches its deadline has
/// another error: [`UNREPAIRED`], or that no copy has responded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_a_lost_point_name_it_without_waiting() {
    let cluster = with_damaged_point().await;
    cluster.write("d1", vec![IdPoint { id: "intact".to_owned(), ..point(2) }]).await;
    let ids = json!(["intact", "victim", "absent"]);
    for node in NODES {
        for query in ["", "?consistency=stale"] {
            let batch = cluster.post(node, &format!("/v1/get{query}"), &json!({"ids": ids})).await;
            for (status, problem) in [batch, get_one(&cluster, node, query).await] {
                let is_named = problem["detail"].as_str().is_some_and(|detail| detail.starts_with(LOST));
                assert!(status == 503 && is_named, "{node}{query}: {problem}");
            }
        }
        let update = cluster.query(node, "/v1/update", &json!({"ids": ids, "set": {"a": 1}})).await;
        assert_eq!(update, json!({"updated": 1, "missing": ["victim", "absent"], "lost": ["victim"]}));
    }
    cluster.write("d1", vec![IdPoint { id: "victim".to_owned(), ..point(3) }]).await;
    for node in NODES {
        let found = cluster.query(node, "/v1/get", &json!({"ids": ids})).await;
        assert_eq!(ids_in(&found["points"]), ["intact", "victim"], "no node remembers the loss");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_an_unrepaired_point_wait_and_then_name_it() {
    let mut cluster = with_flushed_point().await;
    // The replica may have the point intact, so the primary can't declare it lost while the replica is away.
    let has_copy = |node: &&str| {
        let dir = cluster.dir.path().join(node);
        marked_databases(&cluster, MARKER).iter().any(|(path, _)| path.starts_with(&dir))
    };
    let away = NODES.into_iter().find(has_copy).unwrap();
    let stamp = first_stamp(&cluster);
    cluster.fail_over(away).await;
    damage(&cluster);
    let cluster = &cluster;
    let check = async |node: &str| {
        let get = json!({"ids": ["victim"]});
        let (single, batch) = tokio::join!(get_one(cluster, node, ""), cluster.post(node, "/v1/get", &get));
        for (status, problem) in [single, batch] {
            let is_named = problem["detail"].as_str().is_some_and(|detail| detail.starts_with(UNREPAIRED));
            assert!(status == 503 && is_named, "{node}: {problem}");
        }
        assert_eq!(cluster.states(node, &["victim"]).await, json!([{"state": "unreadable"}]));
        assert!(!restore(cluster, node, None).await && !restore(cluster, node, Some(stamp)).await);
    };
    let others: Vec<&str> = NODES.into_iter().filter(|node| *node != away).collect();
    tokio::join!(check(others[0]), check(others[1]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_that_skips_a_lost_point_names_it() {
    let cluster = with_damaged_point().await;
    for node in NODES {
        for (route, mut body) in [
            ("count", json!({})),
            ("count?consistency=stale", json!({})),
            ("search", json!({"vector": point(1).vector, "k": 1, "exact": true})),
            ("delete", json!({"filter": {"n": 7}})),
            ("update", json!({"filter": {"n": 7}, "set": {"a": 1}})),
        ] {
            let path = format!("/v1/{route}");
            assert_eq!(cluster.query(node, &path, &body).await["lost"], json!(["victim"]), "{node}: {route}");
            body["filter"] = json!({"n": 7, "$id": {"$ne": "victim"}});
            assert_eq!(cluster.query(node, &path, &body).await.get("lost"), None, "{node}: {route}");
        }
    }
    let update = cluster.query("d1", "/v1/update", &json!({"all": true, "set": {"a": 1}})).await;
    assert_eq!(update, json!({"updated": 1, "lost": ["victim"]}));
    cluster.query("d1", "/v1/delete", &json!({"ids": ["victim"]})).await;
    assert_eq!(cluster.query("d2", "/v1/count", &json!({})).await, json!({"count": 1}));
}
