//! Data nodes of this build beside those of the last release, and downgrades to it. The control node is the release's.

use std::ops::Range;
use std::path::Path;

use ruvector_cluster_protocol::hashing::shard_of_key;
use serde_json::{Value, json};

use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

const SHARDS: u32 = 4;
const HNSW: [&str; 4] = ["--index", "hnsw", "--index-threshold", "1"];

async fn control_node_of(release: &Path, copies: &str) -> ControlCluster {
    let options = Options { count: 1, ..Options::default() }.shards(SHARDS);
    let mut cluster = ControlCluster::prepare(options.flags(&["--replication-factor", copies]));
    cluster.spawn_program(&release.join("ruvector-cluster"), 0, &[]);
    cluster.wait_for_leader().await;
    cluster
}

/// Returns a point at the distance `n` from the origin.
fn point(n: usize) -> Value {
    json!({"id": format!("p{n}"), "vector": [n as f32, 0.0, 0.0, 0.0], "metadata": {"even": n.is_multiple_of(2)}})
}

/// Repeats a request until it succeeds, since the node may still be starting.
async fn post(node: &DataNode, path: &str, body: &Value) -> Value {
    wait_for(path, DEADLINE, async || node.api().post_as(path, body).await).await
}

async fn write(node: &DataNode, numbers: &[usize]) {
    post(node, "/v1/vectors", &json!({"points": Vec::from_iter(numbers.iter().copied().map(point))})).await;
}

/// Searches from the origin with the additional `fields`, and requires exactly the points with these numbers.
async fn assert_hits(node: &DataNode, path: &str, mut fields: Value, numbers: &[usize]) {
    (fields["vector"], fields["k"]) = (json!([0, 0, 0, 0]), json!(100));
    let hits: Vec<Value> =
        numbers.iter().map(|n| json!({"id": point(*n)["id"], "score": *n as f32})).collect();
    assert_eq!(post(node, path, &fields).await["results"], json!(hits), "{}: {fields}", node.name());
}

/// A released primary serves its pieces. It never takes the write of a missing row for an ordinary one.
async fn assert_raw_routes(node: &DataNode) {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = |operation: &str| http.post(format!("http://{}/v1/raw/{operation}", node.addr()));
    for shard in 0..SHARDS {
        let numbers = numbers_in(shard..shard + 1);
        let id = format!("p{}", numbers[0]);
        // One row of `default`, with a zero vector and no stamp.
        let mut body = b"RVW1\0\0\0\0\x01\0\0\0".to_vec();
        body.extend((id.len() as u32).to_le_bytes().into_iter().chain(id.bytes()));
        body.extend([21_u8, 0, 0, 0, 1, 4, 0, 0, 0].into_iter().chain([0; 17]));
        let response: Value = request("write-missing").body(body).send().await.unwrap().json().await.unwrap();
        assert_eq!(response["skipped"], json!([id]), "{response}");
        assert_eq!(node.api().get_as::<Value>(&format!("/v1/vectors/{id}")).await, Ok(point(numbers[0])));
        let read = json!({"collection_id": 0, "piece": {"shard": shard, "cuts": 0}});
        let page = request("read").json(&read).send().await.unwrap().bytes().await.unwrap();
        assert!(page.starts_with(&[*b"RVP1", (numbers.len() as u32).to_le_bytes()].concat()), "{page:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_cluster_serves_searches_and_filters() {
    let Some(release) = super::last_release() else { return };
    let cluster = control_node_of(&release, "2").await;
    let [mut old, mut new] = ["released", "current"].map(|name| DataNode::prepare(&cluster, name));
    old.spawn_program(&release.join("vector-node"), &[]);
    new.spawn_program(&program("vector-node"), &HNSW);
    cluster.wait_for_healthy(2).await;
    wait_for("primaries on both nodes", DEADLINE, async || {
        let map: Value = cluster.any().get_as("/v1/map").await?;
        let leads = |name: &&str| map["shards"].as_array().unwrap().iter().any(|row| row["primary"] == *name);
        if [old.name(), new.name()].iter().all(leads) { Ok(()) } else { Err(map.to_string()) }
    })
    .await;
    let all = Vec::from_iter(0..40);
    write(&old, &all[..20]).await;
    write(&new, &all[20..]).await;
    assert_hits(&old, "/v1/search", json!({}), &all).await;
    assert_hits(&new, "/v1/search", json!({}), &all).await;
    assert_hits(&new, "/v1/search", json!({"exact": true, "ef": 8, "partial": true}), &all).await;

    assert_raw_routes(&new).await;

    let filter = json!({"even": true});
    let even = Vec::from_iter((0..40).step_by(2));
    for node in [&old, &new] {
        assert_hits(node, "/v1/search", json!({ "filter": filter }), &even).await;
        assert_eq!(post(node, "/v1/count", &json!({ "filter": filter })).await["count"], even.len());
    }
    // The new node has a copy of every shard, so a stale search doesn't need the old one.
    assert_hits(&new, "/v1/search?consistency=stale", json!({ "filter": filter }), &even).await;
}

/// Returns those of the first 40 points that belong to `shards`.
fn numbers_in(shards: Range<u32>) -> Vec<usize> {
    (0..40).filter(|n| shards.contains(&shard_of_key(&format!("p{n}"), SHARDS).0)).collect()
}

/// Returns the extension and the size of each database file of a shard.
fn database_files(node: &DataNode, shard: u32) -> Vec<(String, u64)> {
    let entries = std::fs::read_dir(node.folder().join(format!("shards/{shard:06}"))).unwrap();
    let file = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().unwrap();
        let extension = name.strip_prefix("database-")?.split('.').nth(1).unwrap_or_default();
        Some((extension.to_owned(), entry.metadata().unwrap().len()))
    };
    entries.map(Result::unwrap).filter_map(file).collect()
}

/// Each shard has one copy, so that no other node can make up for a file that doesn't open.
#[tokio::test(flavor = "multi_thread")]
async fn the_release_serves_a_directory_of_this_build_and_leaves_it_intact() {
    let Some(release) = super::last_release() else { return };
    let cluster = control_node_of(&release, "1").await;
    let mut node = DataNode::prepare(&cluster, "d1");
    node.spawn_program(&program("vector-node"), &HNSW);
    let written = numbers_in(0..2);
    write(&node, &written).await;
    wait_for("the index", DEADLINE, async || {
        let info: Value = node.api().get_as("/v1/info").await?;
        if info["indexed"] == written.len() { Ok(()) } else { Err(info.to_string()) }
    })
    .await;
    assert_hits(&node, "/v1/search", json!({}), &written).await;
    node.stop().await;
    assert_eq!(database_files(&node, 3), [(String::new(), 0)]);
    assert!(database_files(&node, 0).iter().any(|(extension, _)| extension == "hnsw"));

    node.spawn_program(&release.join("vector-node"), &[]);
    assert_hits(&node, "/v1/search", json!({}), &written).await;
    node.stop().await;

    node.spawn();
    assert_hits(&node, "/v1/search", json!({}), &written).await;
    let path = format!("/v1/vectors/p{}", written[0]);
    assert_eq!(node.api().get_as::<Value>(&path).await, Ok(point(written[0])));
    // A node without an index doesn't update the saved index, so the index no longer fits the rows.
    node.api().send("DELETE", &path, &[], None).await.unwrap().ok::<Value>().unwrap();
    write(&node, &numbers_in(2..SHARDS)).await;
    node.stop().await;

    node.spawn_program(&program("vector-node"), &HNSW);
    let remaining: Vec<usize> = (0..40).filter(|n| *n != written[0]).collect();
    assert_hits(&node, "/v1/search", json!({}), &remaining).await;
}

/// Each build must notice what the other has written, and not trust files that it left behind earlier. The other two
/// nodes stay on the release, so that the cluster keeps its command version.
#[tokio::test(flavor = "multi_thread")]
async fn a_control_node_alternates_between_this_build_and_the_release() {
    let Some(release) = super::last_release() else { return };
    let mut cluster = ControlCluster::prepare(Options::default().shards(SHARDS));
    (0..cluster.len()).for_each(|node| cluster.spawn_program(&release.join("ruvector-cluster"), node, &[]));
    cluster.wait_for_leader().await;
    // A node responds to a linearizable read from its own state, once that is current.
    let stored = async |cluster: &ControlCluster| -> Value {
        wait_for("the settings", DEADLINE, async || cluster.api(0).get_as("/v1/settings").await).await
    };
    let builds = [program("ruvector-cluster"), release.join("ruvector-cluster")];
    for (round, build) in (1..=5).zip(builds.iter().cycle()) {
        let change = json!({"split_interval_ms": round * 60_000});
        wait_for("the change", DEADLINE, async || {
            cluster.any().send("PATCH", "/v1/settings", &[], Some(&change)).await?.ok::<Value>()
        })
        .await;
        stored(&cluster).await;
        // In the last two rounds, each build is killed once.
        if round <= 3 {
            assert!(cluster.process(0).terminate(DEADLINE).await.success());
            cluster.forget(0);
        } else {
            cluster.kill(0);
        }
        cluster.spawn_program(build, 0, &[]);
        let found = stored(&cluster).await;
        assert_eq!(found["split_interval_ms"], change["split_interval_ms"], "round {round}");
    }
}
