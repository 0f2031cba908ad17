//! Collections on real data nodes: aliases under load, stale gateways, purges and restores.

use std::cell::Cell;
use std::collections::BTreeSet;

use ruvector_cluster_protocol::wire::ClusterView;
use serde_json::{Value, json};

use crate::cluster::restored::{back_up, lose_and_restore};
use crate::support::http::Answer;
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Starts three data nodes that hold only named collections.
async fn start(control_nodes: usize) -> (ControlCluster, [DataNode; 3]) {
    let cluster = ControlCluster::start_with(Options { count: control_nodes, ..Options::default() }).await;
    let nodes = ["d1", "d2", "d3"].map(|name| DataNode::start_for(0, &cluster, name));
    cluster.wait_for_healthy(3).await;
    (cluster, nodes)
}

pub(super) async fn change(cluster: &ControlCluster, method: &str, path: &str, body: Value) -> Value {
    cluster.any().send(method, path, &[], Some(&body)).await.unwrap().ok().unwrap()
}

/// Waits until the collection is created, and its last change has settled.
pub(super) async fn settled(cluster: &ControlCluster, name: &str) -> Value {
    wait_for(&format!("{name} to settle"), DEADLINE, async || {
        let collection: Value = cluster.any().get_as(&format!("/v1/collections/{name}?wait_ms=1000")).await?;
        let is_settled = collection["state"] != "creating" && collection["waiting_for"] == json!([]);
        if is_settled { Ok(collection) } else { Err(collection.to_string()) }
    })
    .await
}

/// Creates a collection of 4 dimensions with the `fields` of a request, and returns its id.
pub(super) async fn create(cluster: &ControlCluster, name: &str, mut fields: Value) -> u64 {
    (fields["name"], fields["config"]) = (json!(name), json!({"dimensions": 4}));
    change(cluster, "POST", "/v1/collections", fields).await;
    settled(cluster, name).await["id"].as_u64().unwrap()
}

pub(super) async fn point_alias(cluster: &ControlCluster, from: Option<&str>, to: &str) {
    change(cluster, "POST", "/v1/aliases", json!({"changes": [{"alias": "docs", "from": from, "to": to}]}))
        .await;
    for name in from.into_iter().chain([to]) {
        settled(cluster, name).await;
    }
}

pub(super) async fn post(node: &DataNode, collection: &str, route: &str, body: Value) -> Answer {
    node.api().send("POST", &format!("/v1/collections/{collection}/{route}"), &[], Some(&body)).await.unwrap()
}

/// Returns a request that writes `ids`, each with `tag` in its metadata.
fn points(ids: std::ops::Range<usize>, tag: &str) -> Value {
    let point = |n| json!({"id": format!("v{n}"), "vector": [n, 1, 2, 3], "metadata": {"tag": tag}});
    json!({"points": ids.map(point).collect::<Vec<_>>()})
}

/// Writes in small batches, since a request has only 10 s even on a busy machine.
async fn fill(node: &DataNode, collection: &str, count: usize) {
    const BATCH: usize = 500;
    for first in (0..count).step_by(BATCH) {
        let batch = points(first..count.min(first + BATCH), collection);
        let write = async || {
            let response = post(node, collection, "vectors", batch.clone()).await;
            if response.status == 504 { Err(format!("{response:?}")) } else { Ok(response) }
        };
        wait_for("a write with a known outcome", DEADLINE, write).await.ok::<Value>().unwrap();
    }
}

pub(super) async fn count(node: &DataNode, collection: &str) -> Result<u64, String> {
    Ok(post(node, collection, "count", json!({})).await.ok::<Value>()?["count"].as_u64().unwrap())
}

fn has_files(node: &DataNode, id: u64) -> bool {
    node.folder().join(format!("collections/{id}")).exists()
}

pub(super) async fn split(cluster: &ControlCluster, name: &str, shard: u64) {
    let before = settled(cluster, name).await["shards"].as_u64().unwrap();
    change(cluster, "POST", &format!("/v1/shards/{shard}/split"), json!({})).await;
    wait_for("the split", DEADLINE, async || {
        let collection = settled(cluster, name).await;
        if collection["shards"] == before + 1 { Ok(()) } else { Err(collection) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn alias_switches_under_load_without_a_failed_request_or_a_mixed_result() {
    let (cluster, nodes) = start(3).await;
    let v1 = create(&cluster, "v1", json!({})).await;
    fill(&nodes[0], "v1", 60).await;
    point_alias(&cluster, None, "v1").await;
    // The id that a request must reach if it starts now, if that is certain.
    let (target, is_done, served) = (Cell::new(Some(v1)), Cell::new(false), Cell::new(0));
    let load = async |node: &DataNode| {
        while !is_done.get() {
            let expected = target.get();
            let found = post(
                node,
                "docs",
                "search",
                json!({"vector": [1, 1, 2, 3], "k": 60, "with": ["metadata"], "filter": {"tag": {"$ne": "new"}}}),
            )
            .await;
            let id = found.number("x-collection-id").unwrap_or_else(|| panic!("{found:?}"));
            let results = found.ok::<Value>().unwrap()["results"].as_array().unwrap().clone();
            let tags: BTreeSet<_> =
                results.iter().map(|hit| hit["metadata"]["tag"].as_str().unwrap()).collect();
            assert_eq!((results.len(), tags), (60, BTreeSet::from([if id == v1 { "v1" } else { "v2" }])));
            assert!(
                expected.is_none() || expected != target.get() || expected == Some(id),
                "{id} served after settlement"
            );

            let written = post(node, "docs", "vectors", points(100..110, "new")).await;
            let id = written.number("x-collection-id").unwrap_or_else(|| panic!("{written:?}"));
            written.ok::<Value>().unwrap();
            assert_eq!(count(node, &format!("@{id}")).await, Ok(70), "a batch is complete in one collection");
            served.set(served.get() + 1);
        }
    };
    let switches = async {
        let v2 = create(&cluster, "v2", json!({"num_shards": 4})).await;
        fill(&nodes[1], "v2", 60).await;
        for (from, to, id) in [("v1", "v2", v2), ("v2", "v1", v1), ("v1", "v2", v2)] {
            target.set(None);
            point_alias(&cluster, Some(from), to).await;
            target.set(Some(id));
            let wanted = served.get() + 9;
            wait_for("more requests", DEADLINE, async || {
                (served.get() >= wanted).then_some(()).ok_or("too few")
            })
            .await;
        }
        is_done.set(true);
    };
    tokio::join!(load(&nodes[0]), load(&nodes[1]), load(&nodes[2]), switches);
}

#[tokio::test(flavor = "multi_thread")]
async fn scroll_stays_bound_to_its_collection() {
    let (cluster, nodes) = start(1).await;
    for name in ["v1", "v2"] {
        create(&cluster, name, json!({})).await;
        fill(&nodes[0], name, 10).await;
    }
    point_alias(&cluster, None, "v1").await;
    let page: Value = post(&nodes[0], "docs", "scroll", json!({"limit": 3})).await.ok().unwrap();
    point_alias(&cluster, Some("v1"), "v2").await;
    let next = post(&nodes[0], "docs", "scroll", json!({"limit": 3, "cursor": page["next_cursor"]})).await;
    assert_eq!((next.status, &next.body["code"]), (409, &json!("collection_changed")));
}

#[tokio::test(flavor = "multi_thread")]
async fn switch_during_a_delete_by_filter_leaves_the_new_target_untouched() {
    const POINTS: usize = 8_000;
    let (cluster, nodes) = start(1).await;
    change(&cluster, "PATCH", "/v1/nodes/d3", json!({"labels": {"role": "gateway"}})).await;
    let elsewhere =
        json!({"num_shards": 1, "replication_factor": 2, "placement": {"exclude": {"role": ["gateway"]}}});
    for name in ["v1", "v2"] {
        create(&cluster, name, elsewhere.clone()).await;
    }
    fill(&nodes[0], "v2", 50).await;
    point_alias(&cluster, None, "v1").await;
    let deleted = wait_for("a delete that is interrupted midway", DEADLINE, async || {
        fill(&nodes[0], "v1", POINTS).await;
        let delete = post(&nodes[2], "docs", "delete", json!({"filter": {"tag": {"$ne": "none"}}}));
        let switch = async {
            while count(&nodes[0], "v1").await == Ok(POINTS as u64) {}
            nodes[2].process().pause();
            // The gateway has at most 256 deletes in flight.
            let is_midway = count(&nodes[0], "v1").await.unwrap() > 1_000;
            if is_midway {
                point_alias(&cluster, Some("v1"), "v2").await;
            }
            nodes[2].process().resume();
            is_midway
        };
        let (deleted, is_midway) = tokio::join!(delete, switch);
        is_midway.then_some(deleted).ok_or("the delete was too fast")
    })
    .await;
    assert_eq!(count(&nodes[0], "v2").await, Ok(50));
    assert_eq!((deleted.status, &deleted.body["code"]), (409, &json!("collection_changed")), "{deleted:?}");
    assert!(count(&nodes[0], "v1").await.unwrap() > 0, "the delete stops once the name has moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_that_is_cut_off_cannot_use_a_name_that_has_moved() {
    let (mut cluster, nodes) = start(1).await;
    change(&cluster, "PATCH", "/v1/nodes/d3", json!({"labels": {"role": "gateway"}})).await;
    let elsewhere = json!({"replication_factor": 2, "placement": {"exclude": {"role": ["gateway"]}}});
    let mut ids = Vec::new();
    for name in ["v1", "v2", "reused"] {
        ids.push(create(&cluster, name, elsewhere.clone()).await);
    }
    point_alias(&cluster, None, "v1").await;
    for name in ["docs", "reused", "v2"] {
        fill(&nodes[2], name, 5).await;
    }
    assert!(ids.iter().all(|id| !has_files(&nodes[2], *id)));

    // The restart ends the gateway's watch, so no change waits in its socket.
    nodes[2].process().pause();
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_for_leader().await;
    point_alias(&cluster, Some("v1"), "v2").await;
    change(&cluster, "DELETE", "/v1/collections/reused", json!({})).await;
    settled(&cluster, &format!("@{}", ids[2])).await;
    create(&cluster, "reused", elsewhere).await;
    cluster.process(0).pause();
    nodes[2].process().resume();

    let write = async |name| post(&nodes[2], name, "vectors", points(5..6, "late")).await.status;
    let delete = post(&nodes[2], "docs", "delete", json!({"filter": {"tag": {"$ne": "none"}}}));
    // No fence would stop a client that goes on with the id in this response.
    let info = async { nodes[2].api().get("/v1/collections/docs/info").await.unwrap().status };
    let (alias, reused, unknown, info, deleted) =
        tokio::join!(write("docs"), write("reused"), write("unknown"), info, delete);
    assert_eq!([alias, reused, unknown, info], [503; 4]);
    assert!(matches!(deleted.status, 409 | 503), "{deleted:?}");
    cluster.process(0).resume();
    change(&cluster, "POST", &format!("/v1/collections/@{}/undrop", ids[2]), json!({"name": "old"})).await;
    for (name, expected) in [("v1", 5), ("v2", 5), ("old", 5), ("reused", 0)] {
        assert_eq!(
            wait_for("a count", DEADLINE, async || count(&nodes[0], name).await).await,
            expected,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_missed_a_purge_deletes_only_that_collection() {
    let (cluster, mut nodes) = start(1).await;
    let (old, kept) =
        (create(&cluster, "docs", json!({"num_shards": 1})).await, create(&cluster, "kept", json!({})).await);
    fill(&nodes[0], "docs", 20).await;
    fill(&nodes[0], "kept", 7).await;
    split(&cluster, "docs", old).await;
    assert_eq!(count(&nodes[2], "docs").await, Ok(20));
    // Released tools ask this before they call a node safe to stop.
    let held: Value = cluster.any().get_as("/v1/shards?node=d3").await.unwrap();
    assert!(held["shards"].as_array().unwrap().iter().any(|shard| shard["collection"] == old), "{held}");

    nodes[2].stop().await;
    change(&cluster, "DELETE", "/v1/collections/docs?grace_ms=0", json!({})).await;
    let is_gone = |node: &DataNode| (!has_files(node, old)).then_some(()).ok_or("the directory exists");
    wait_for("the purge", DEADLINE, async || is_gone(&nodes[0]).and(is_gone(&nodes[1]))).await;
    create(&cluster, "docs", json!({"replication_factor": 2})).await;
    fill(&nodes[0], "docs", 3).await;
    nodes[2].spawn();
    wait_for("the late purge", DEADLINE, async || is_gone(&nodes[2])).await;
    cluster.wait_for_healthy(3).await;
    assert!(has_files(&nodes[2], kept));
    assert_eq!((count(&nodes[2], "docs").await, count(&nodes[2], "kept").await), (Ok(3), Ok(7)));
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_during_a_fill_or_a_split_leaves_no_directory() {
    let (cluster, mut nodes) = start(1).await;
    let mut ids = Vec::new();
    for name in ["filled", "split"] {
        ids.push(create(&cluster, name, json!({"num_shards": 1, "replication_factor": 2})).await);
        fill(&nodes[0], name, 5_000).await;
    }
    for point in ["hold.report.copying", "hold.split.advance"] {
        nodes.iter().for_each(|node| node.process().arm(point));
    }
    // The split comes first, since it would wait for a node that takes part in the fill.
    change(&cluster, "POST", &format!("/v1/shards/{}/split", ids[1]), json!({})).await;
    let is_dividing = async || {
        let shard: Value = cluster.any().get_as(&format!("/v1/shards/{}", ids[1])).await?;
        if shard["split"]["phase"] == "dividing" { Ok(()) } else { Err(shard.to_string()) }
    };
    wait_for("the split to begin", DEADLINE, is_dividing).await;
    change(&cluster, "PATCH", "/v1/collections/filled", json!({"replication_factor": 3})).await;
    let have_files = |id| nodes.iter().filter(|node| has_files(node, id)).count();
    wait_for("the fill to begin", DEADLINE, async || {
        (have_files(ids[0]) == 3).then_some(()).ok_or("no copy")
    })
    .await;

    for name in ["filled", "split"] {
        change(&cluster, "DELETE", &format!("/v1/collections/{name}?grace_ms=0"), json!({})).await;
    }
    let are_gone =
        async || ids.iter().all(|id| have_files(*id) == 0).then_some(()).ok_or("a directory exists");
    wait_for("the purge", DEADLINE, are_gone).await;
    for point in ["hold.report.copying", "hold.split.advance"] {
        nodes.iter().for_each(|node| node.process().disarm(point));
    }
    // The nodes still split copies, and an orderly stop waits for all their queued work.
    let later = create(&cluster, "later", json!({"num_shards": 1})).await;
    fill(&nodes[0], "later", 20).await;
    split(&cluster, "later", later).await;
    for node in &mut nodes {
        node.stop().await;
        let entries = std::fs::read_dir(node.folder().join("collections")).unwrap();
        let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        assert_eq!(names, [later.to_string()], "{}", node.name());
    }
}

/// Regression: the directory kept the wrong dimensions, so the node could never hold `default`.
#[tokio::test(flavor = "multi_thread")]
async fn mistyped_dimensions_lose_no_named_copy_and_can_be_corrected() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }.shards(2)).await;
    let others = ["d1", "d2"].map(|name| DataNode::start(&cluster, name, None));
    let mut node = DataNode::start_for(0, &cluster, "d3");
    wait_for("d3", DEADLINE, async || cluster.any().get_as::<Value>("/v1/nodes/d3").await).await;
    change(&cluster, "PATCH", "/v1/nodes/d3", json!({"labels": {"has": "docs"}})).await;
    wait_for("default", DEADLINE, async || others[0].write("a", [1.0; 4]).await).await;
    let only_there = json!({"replication_factor": 1, "placement": {"require": {"has": ["docs"]}}});
    create(&cluster, "docs", only_there).await;
    fill(&node, "docs", 10).await;
    let restart = async |node: &mut DataNode, dimensions| {
        node.stop().await;
        node.spawn_program(&program("vector-node"), &["--dimensions", dimensions]);
        assert_eq!(wait_for("a count", DEADLINE, async || count(&others[0], "docs").await).await, 10);
    };
    let default_shards = node.folder().join("shards");
    let has_default = async |expected: bool| {
        let found = std::fs::read_dir(&default_shards).into_iter().flatten().count();
        if (found > 0) == expected { Ok(()) } else { Err(format!("{found} entries")) }
    };
    restart(&mut node, "8").await;
    // Its copies of `default` can never be filled, and tie the directory to the wrong value until a rule removes them.
    wait_for("a copy of default", DEADLINE, async || has_default(true).await).await;
    let rules =
        async |rules| change(&cluster, "PATCH", "/v1/collections/default", json!({"placement": rules})).await;
    rules(json!({"exclude": {"has": ["docs"]}})).await;
    wait_for("no copy of default", DEADLINE, async || has_default(false).await).await;
    restart(&mut node, "4").await;
    rules(json!({})).await;
    cluster.wait_for_healthy(3).await;
    assert_eq!(node.read("a").await, Ok(vec![1.0; 4]));
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_config_disturbs_no_other_collection() {
    let (cluster, mut nodes) = start(1).await;
    create(&cluster, "good", json!({})).await;
    change(&cluster, "POST", "/v1/collections", json!({"name": "bad", "config": {"dimensions": 0}})).await;
    let bad: Value = cluster.any().get_as("/v1/collections/bad?wait_ms=8000").await.unwrap();
    assert!(bad["error"].as_str().is_some_and(|error| error.contains("dimensions")), "{bad}");
    nodes[0].stop().await;
    nodes[0].spawn();
    create(&cluster, "later", json!({})).await;
    // The shards of `bad` never become active, which causes only a notice.
    wait_for("health", DEADLINE, async || {
        let health: Value = cluster.any().get_as("/v1/health").await?;
        if health["status"] == "healthy" && health["healthy_nodes"] == 3 {
            Ok(())
        } else {
            Err(health.to_string())
        }
    })
    .await;
    for name in ["good", "later"] {
        fill(&nodes[0], name, 10).await;
    }
    assert_eq!(post(&nodes[1], "missing", "count", json!({})).await.body["code"], "no_collection");
    assert!(nodes.iter_mut().all(DataNode::is_alive));
}

#[tokio::test(flavor = "multi_thread")]
async fn creation_finishes_beside_a_node_that_cannot_write() {
    let (cluster, nodes) = start(1).await;
    // A file takes the place of each directory that the node would create.
    let next = create(&cluster, "first", json!({})).await + 1;
    for id in next..next + 16 {
        std::fs::write(nodes[2].folder().join(format!("collections/{id}")), "").unwrap();
    }
    for (name, factor) in [("single", 1), ("double", 2), ("triple", 3)] {
        let request = json!({"name": name, "replication_factor": factor, "config": {"dimensions": 4}});
        change(&cluster, "POST", "/v1/collections", request).await;
        let ended = wait_for("the end of the creation", DEADLINE, async || {
            let one: Value = cluster.any().get_as(&format!("/v1/collections/{name}?wait_ms=1000")).await?;
            if one["state"] == "creating" && one["error"].is_null() { Err(one.to_string()) } else { Ok(one) }
        })
        .await;
        assert_eq!(ended["state"], "active", "{ended}");
        assert!(ended["error"].as_str().unwrap().starts_with("d3: cannot write"), "{ended}");
        fill(&nodes[0], name, 30).await;
        assert_eq!(count(&nodes[1], name).await, Ok(30));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_recovers_a_later_collection_with_its_split_and_its_alias() {
    let (mut cluster, nodes) = start(3).await;
    create(&cluster, "v1", json!({})).await;
    fill(&nodes[0], "v1", 10).await;
    point_alias(&cluster, None, "v1").await;
    let backup = cluster.folder().join("backup.snapshot");
    back_up(&cluster.any(), &backup).await;
    let before: ClusterView = cluster.any().get_as("/v1/cluster").await.unwrap();
    let v2 = create(&cluster, "v2", json!({})).await;
    fill(&nodes[0], "v2", 30).await;
    split(&cluster, "v2", v2).await;
    point_alias(&cluster, Some("v1"), "v2").await;

    lose_and_restore(&mut cluster, &backup, &before);
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_for_leader().await;
    let resume = async || cluster.api(0).post_as::<Value>("/v1/cluster/resume", &json!({})).await;
    let resumed = wait_for("the resume", DEADLINE, resume).await;
    let recovered = format!("v2 (@{v2}) is recovered from the data nodes: aliases none -> docs");
    assert_eq!(resumed["collections"][1], recovered, "{resumed}");
    cluster.wait_for_healthy(3).await;
    assert_eq!((count(&nodes[1], "docs").await, count(&nodes[2], "v1").await), (Ok(30), Ok(10)));
    assert_eq!(create(&cluster, "v3", json!({})).await, 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_later_purges_and_label_edits() {
    let (mut cluster, mut nodes) = start(3).await;
    let old = create(&cluster, "old", json!({"num_shards": 1})).await;
    let backup = cluster.folder().join("backup.snapshot");
    back_up(&cluster.any(), &backup).await;
    let before: ClusterView = cluster.any().get_as("/v1/cluster").await.unwrap();
    let new = create(&cluster, "new", json!({"num_shards": 1})).await;
    cluster.wait_for_healthy(3).await;
    nodes[2].stop().await;
    change(&cluster, "PATCH", "/v1/nodes/d1", json!({"labels": {"region": "us"}})).await;
    for id in [old, new] {
        change(&cluster, "DELETE", &format!("/v1/collections/@{id}?grace_ms=0"), json!({})).await;
        wait_for("the purge", DEADLINE, async || {
            (!has_files(&nodes[0], id)).then_some(()).ok_or("it has files")
        })
        .await;
    }
    nodes[0].stop().await;

    lose_and_restore(&mut cluster, &backup, &before);
    (0..3).for_each(|node| cluster.spawn(node));
    nodes[0].spawn();
    nodes[2].spawn();
    cluster.wait_for_leader().await;
    let resume = async || cluster.api(0).post_as::<Value>("/v1/cluster/resume", &json!({})).await;
    let resumed = wait_for("the resume", DEADLINE, resume).await;
    assert_eq!(
        resumed["collections"][0],
        format!("old (@{old}) was purged after the backup, and is left out")
    );
    let node: Value = cluster.api(0).get_as("/v1/nodes/d1").await.unwrap();
    assert_eq!(node["labels"], json!({"region": "us"}));
    let listed: Value = cluster.api(0).get_as("/v1/collections?dropped").await.unwrap();
    assert_eq!(listed["collections"].as_array().unwrap().len(), 1, "only `default` is left: {listed}");
    assert!(has_files(&nodes[2], old) && has_files(&nodes[2], new), "another node's report deletes no files");
}
