//! The last release's clients and data nodes keep working while a named collection is created, split and purged.

use serde_json::{Value, json};

use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};
use crate::upgrade::clients::{built_clients, start_programs, wait_for_rounds};
use crate::upgrade::splits::{split, start_released};

/// The shards of `docs` after its split.
const NAMED_SHARDS: u32 = 3;

/// Creates the collection `docs`, whose dimensions differ from those of `default`, and returns its id.
async fn create_docs(cluster: &ControlCluster, node: &DataNode, copies: u32) -> u64 {
    let request =
        json!({"name": "docs", "num_shards": 2, "replication_factor": copies, "config": {"dimensions": 2}});
    let created: Value = cluster.any().post_as("/v1/collections", &request).await.unwrap();
    let points: Vec<_> = (0..20).map(|n| json!({"id": format!("v{n}"), "vector": [1, n]})).collect();
    wait_for("the first write", DEADLINE, async || {
        node.api().post_as::<Value>("/v1/collections/docs/vectors", &json!({ "points": points })).await
    })
    .await;
    created["id"].as_u64().unwrap()
}

/// Requires the points of [`create_docs`].
async fn assert_has_docs(node: &DataNode) {
    for n in 0..20 {
        let path = format!("/v1/collections/docs/vectors/v{n}");
        let point: Value = wait_for(&path, DEADLINE, async || node.api().get_as(&path).await).await;
        assert_eq!(point["vector"], json!([1.0, f64::from(n)]));
    }
    assert_eq!(node.api().post_as("/v1/collections/docs/count", &json!({})).await, Ok(json!({"count": 20})));
}

async fn purge_docs(cluster: &ControlCluster, id: u64) {
    let control = cluster.any();
    control
        .send("DELETE", "/v1/collections/docs?grace_ms=0", &[], None)
        .await
        .unwrap()
        .ok::<Value>()
        .unwrap();
    wait_for("the purge", DEADLINE, async || {
        let response = control.get(&format!("/v1/collections/@{id}")).await?;
        if response.status == 404 { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_and_current_data_nodes_replicate_and_split_a_collection() {
    let Some(release) = super::last_release() else { return };
    let options = Options { count: 1, ..Options::default() }.shards(2);
    let cluster = ControlCluster::start_with(options.flags(&["--replication-factor", "2"])).await;
    let mut nodes =
        [start_released(&cluster, "released", &release), DataNode::start(&cluster, "current", None)];
    cluster.wait_for_healthy(2).await;
    nodes[0].write("v7", [7.0; 4]).await.unwrap();
    let id = create_docs(&cluster, &nodes[0], 2).await;
    split(&cluster.any(), id).await;

    // Each build serves alone in turn.
    for (stopped, build) in [release.join("vector-node"), program("vector-node")].iter().enumerate() {
        cluster.wait_for_healthy(2).await;
        nodes[stopped].stop().await;
        assert_has_docs(&nodes[1 - stopped]).await;
        nodes[stopped].spawn_program(build, &[]);
        assert_has_docs(&nodes[stopped]).await;
    }
    purge_docs(&cluster, id).await;
    assert_eq!(nodes[1].read("v7").await, Ok(vec![7.0; 4]));
}

#[tokio::test(flavor = "multi_thread")]
async fn released_clients_get_correct_results_beside_a_collection() {
    let Some(built) = built_clients() else { return };
    let options = Options { count: 1, ..Options::default() }.shards(2);
    let cluster = ControlCluster::start_with(options.flags(&["--replication-factor", "2"])).await;
    let nodes = ["d1", "d2"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(2).await;

    let mut programs = start_programs(&cluster, &built, "before", NAMED_SHARDS);
    wait_for_rounds(&mut programs).await;
    let id = create_docs(&cluster, &nodes[0], 1).await;
    split(&cluster.any(), id).await;
    wait_for_rounds(&mut programs).await;
    drop(programs);

    // These load a map that has the collection.
    let mut programs = start_programs(&cluster, &built, "after", NAMED_SHARDS);
    wait_for_rounds(&mut programs).await;
    purge_docs(&cluster, id).await;
    wait_for_rounds(&mut programs).await;
}
