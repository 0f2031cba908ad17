//! Released clients and data nodes keep working on other collections, and never route a partitioned one wrongly.
//!
//! `plain` has no partitions, and `tenants` has. The alias `docs` moves from the first to the second.

use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::hashing::hash_of_key;
use serde_json::{Value, json};

use crate::support::kind::{Kind, post};
use crate::support::process::{Process, program};
use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for};
use crate::upgrade::clients::{built_clients, wait_for_rounds};
use crate::upgrade::splits::{assert_exits_with, split};

/// Returns the releases that have collections, but no partitions.
fn releases() -> impl Iterator<Item = PathBuf> {
    let lacks_partitions =
        |release: &PathBuf| super::has_collections(release) && !super::has_partitions(release);
    super::sampled_releases().into_iter().filter(lacks_partitions)
}

/// Returns 5 keys for each of 4 tenants. verify/released/partitioned.py expects the same.
fn keys() -> Vec<String> {
    (0..20).map(|n| format!("t{}/{n}", n % 4)).collect()
}

/// Repeats a change until it succeeds. It takes effect once.
async fn change(cluster: &ControlCluster, method: &str, path: &str, body: Value) -> Value {
    let key = hash_of_key(&format!("{path} {body}")).to_string();
    wait_for(path, DEADLINE, async || {
        cluster.any().send(method, path, &[("idempotency-key", &key)], Some(&body)).await?.ok::<Value>()
    })
    .await
}

/// Waits until a request fails with an error that is not retryable, and returns that error. The request must never succeed.
async fn refusal(node: &Api, path: &str, body: &Value) -> Value {
    wait_for(path, DEADLINE, async || {
        let response = node.post(path, body).await?;
        assert!(response.status >= 400, "{path} {body}: {response:?}");
        if response.body["retryable"] == false { Ok(response.body) } else { Err(format!("{response:?}")) }
    })
    .await
}

async fn wait_until_settled(cluster: &ControlCluster, name: &str) {
    wait_for(name, DEADLINE, async || {
        let collection: Value = cluster.any().get_as(&format!("/v1/collections/{name}")).await?;
        let is_settled = collection["state"] == "active" && collection["waiting_for"] == json!([]);
        if is_settled { Ok(()) } else { Err(collection.to_string()) }
    })
    .await;
}

/// Starts a released and a current data node, which both hold `plain`.
async fn start(kind: Kind, release: &Path) -> (ControlCluster, DataNode, DataNode) {
    let options = Options { count: 1, ..Options::default() }.shards(1);
    let cluster = ControlCluster::start_with(options.flags(&["--replication-factor", "2"])).await;
    let [mut old, mut new] = ["released", "current"].map(|name| DataNode::prepare(&cluster, name));
    old.spawn_program(&release.join(kind.binary()), &[]);
    new.spawn_program(&program(kind.binary()), &[]);
    cluster.wait_for_healthy(2).await;
    change(
        &cluster,
        "POST",
        "/v1/collections",
        json!({"name": "plain", "num_shards": 2, "config": {"dimensions": 4}}),
    )
    .await;
    wait_until_settled(&cluster, "plain").await;
    change(&cluster, "POST", "/v1/aliases", json!({"changes": [{"alias": "docs", "to": "plain"}]})).await;
    kind.write(&old.api(), "docs", &keys(), "plain").await;
    (cluster, old, new)
}

fn tenants_request() -> Value {
    json!({"name": "tenants", "partition_separator": "/", "num_shards": 3, "replication_factor": 1, "config": {"dimensions": 4}})
}

/// Creates, fills and splits `tenants`, and switches the alias to it. Returns its id.
async fn create_tenants(kind: Kind, cluster: &ControlCluster, node: &DataNode) -> u64 {
    let id = change(cluster, "POST", "/v1/collections", tenants_request()).await["id"].as_u64().unwrap();
    wait_until_settled(cluster, "tenants").await;
    kind.write(&node.api(), "tenants", &keys(), "tenants").await;
    split(&cluster.any(), id).await;
    change(
        cluster,
        "POST",
        "/v1/aliases",
        json!({"changes": [{"alias": "docs", "from": "plain", "to": "tenants"}]}),
    )
    .await;
    wait_until_settled(cluster, "plain").await;
    id
}

async fn purge_tenants(cluster: &ControlCluster) {
    change(cluster, "POST", "/v1/aliases", json!({"changes": [{"alias": "docs", "from": "tenants"}]})).await;
    change(cluster, "DELETE", "/v1/collections/tenants?grace_ms=0", json!({})).await;
}

/// Requires a released node to refuse reads and writes of `tenants`, under each of its names.
///
/// Regression: it asked the leader for the name in a loop for 5 s, and then blamed its map.
async fn assert_refuses_tenants(kind: Kind, node: &DataNode, id: u64) {
    let (search, write, delete) = match kind {
        Kind::VectorNode => (
            ("search", json!({"partition": "t0", "vector": [0, 0, 0, 0], "k": 20})),
            ("vectors", json!({"points": [{"id": "t0/new", "vector": [0, 0, 0, 0]}]})),
            ("delete", json!({ "ids": keys() })),
        ),
        Kind::Sidecar => (
            ("query", json!({"query": {}})),
            ("rows", json!({"rows": [{"key": "t0/new", "value": 0}]})),
            ("delete", json!({ "keys": keys() })),
        ),
    };
    let stale = format!("{}?consistency=stale", search.0);
    let requests = [search.clone(), (stale.as_str(), search.1), write, delete, ("scroll", json!({}))];
    for name in ["tenants", "docs", &format!("@{id}")] {
        for (route, body) in &requests {
            let path = format!("/v1/collections/{name}/{route}");
            wait_for("an error that names the cause", DEADLINE, async || {
                let response = node.api().post(&path, body).await?;
                assert!(response.status >= 400, "{path}: {response:?}");
                let text = response.body.to_string();
                if text.contains("does not support partitions") {
                    Ok(())
                } else {
                    Err(format!("{path}: {text}"))
                }
            })
            .await;
        }
    }
}

async fn serve_beside_a_partitioned_collection(kind: Kind, release: &Path) {
    let (cluster, mut old, mut new) = start(kind, release).await;
    let (released, current) = (release.join(kind.binary()), program(kind.binary()));
    let id = create_tenants(kind, &cluster, &new).await;
    let rows = kind.read_all(&new.api(), "tenants").await;
    let refused = refusal(&cluster.any(), "/v1/migrations", &json!({"shard": id, "to": "released"})).await;
    assert!(refused.to_string().contains("partition"), "{refused}");
    // If an alias moves the other way, the delete of a tenant must not empty a collection without partitions.
    for body in [json!({"partition": "t0"}), json!({"partition": "t0", "all": true})] {
        refusal(&old.api(), "/v1/collections/plain/delete", &body).await;
    }
    refusal(
        &old.api(),
        "/v1/collections/plain/update",
        &json!({"partition": "t0", "all": true, "unset": ["tag"]}),
    )
    .await;

    // The node has followed the watch so far. After its restart, it loads a map with the collection.
    assert_refuses_tenants(kind, &old, id).await;
    old.kill();
    old.spawn_program(&released, &[]);
    assert_refuses_tenants(kind, &old, id).await;
    assert!(!old.folder().join(format!("collections/{id}")).exists());
    kind.write(&old.api(), "plain", &keys()[..10], "later").await;
    let plain = kind.read_all(&new.api(), "plain").await;
    assert_eq!((plain.len(), plain.values().filter(|row| row.contains("later")).count()), (20, 10));
    assert_eq!(kind.read_all(&old.api(), "plain").await, plain);

    // A release refuses a directory with such copies, and leaves it intact.
    new.kill();
    new.spawn_program(&released, &[]);
    assert_exits_with(&mut new, "has format version 4").await;
    new.spawn_program(&current, &[]);
    assert_eq!(kind.read_all(&new.api(), "tenants").await, rows);

    // Without them, the node can be downgraded again.
    purge_tenants(&cluster).await;
    wait_for("the older format", DEADLINE, async || {
        let text = std::fs::read_to_string(new.folder().join("identity.json")).unwrap();
        if serde_json::from_str::<Value>(&text).unwrap()["format"] == 3 { Ok(()) } else { Err(text) }
    })
    .await;
    new.kill();
    new.spawn_program(&released, &[]);
    assert_eq!(kind.read_all(&new.api(), "plain").await, plain);
    cluster.wait_for_healthy(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_data_nodes_refuse_a_partitioned_collection_and_serve_the_others() {
    for release in releases() {
        for kind in Kind::both() {
            serve_beside_a_partitioned_collection(kind, &release).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_control_node_never_ignores_the_separator() {
    for release in releases() {
        let mut cluster = ControlCluster::prepare(Options { count: 1, ..Options::default() }.shards(1));
        cluster.spawn_program(&release.join("ruvector-cluster"), 0, &[]);
        cluster.wait_for_leader().await;
        let refused = refusal(&cluster.any(), "/v1/collections", &tenants_request()).await;
        assert!(refused.to_string().contains("partition_separator"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_clients_get_a_correct_result_or_an_error_for_a_partitioned_collection() {
    let Some(built) = built_clients() else { return };
    for release in releases() {
        let (cluster, _old, new) = start(Kind::VectorNode, &release).await;
        let clients = built.join(release.file_name().unwrap());
        let source = clients.join("clients/python/src");
        let [follow, poll] = ["follow", "poll"].map(|mode| {
            let path = format!("PYTHONPATH={}", source.display());
            let script = concat!(env!("CARGO_MANIFEST_DIR"), "/verify/released/partitioned.py");
            let args = [path.as_str(), "python3", "-BS", script, &cluster.addr(0), mode].map(str::to_owned);
            Process::spawn(mode, Path::new("env"), &args, &cluster.folder().join(format!("{mode}.log")))
        });
        let log = cluster.folder().join("rust.log");
        let rust = Process::spawn("rust", &clients.join("partitioned"), &[cluster.addr(0)], &log);
        let mut programs = [follow, poll, rust];
        wait_for_rounds(&mut programs).await;
        create_tenants(Kind::VectorNode, &cluster, &new).await;
        wait_for_rounds(&mut programs).await;
        for program in &programs {
            program.wait_for_log("checked the tenants").await;
        }
        // A write that reached a wrong shard would have left a second point with its id.
        for (body, count) in [(json!({}), 20), (json!({"partition": "t1"}), 5)] {
            assert_eq!(post(&new.api(), "tenants", "count", &body).await["count"], count);
        }
        purge_tenants(&cluster).await;
        wait_for_rounds(&mut programs).await;
    }
}
