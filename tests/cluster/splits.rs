//! Shards split under load, across crashes, by policy, and after a backup.

use ruvector_cluster_protocol::wire::{ClusterView, FullShardMap, MapShard};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::cluster::replication_factor::load;
use crate::cluster::restored::{back_up, lose_and_restore, write};
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

async fn start(shards: u32) -> (ControlCluster, [DataNode; 3]) {
    let cluster = ControlCluster::start_with(Options::default().shards(shards)).await;
    let nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(3).await;
    (cluster, nodes)
}

async fn request_split(cluster: &ControlCluster, shard: u32) {
    let (path, key) =
        (format!("/v1/shards/{shard}/split"), format!("split-{}", cluster.map().await.revision));
    wait_for("the split to be accepted", DEADLINE, async || {
        cluster.any().send("POST", &path, &[("idempotency-key", &key)], Some(&json!({}))).await?.ok::<Value>()
    })
    .await;
}

/// Waits until there are `count` shards, and each has an in-sync copy on every node.
async fn wait_for_shards(cluster: &ControlCluster, nodes: &[DataNode], count: usize) {
    wait_for(&format!("{count} whole shards"), DEADLINE * 2, async || {
        let full: FullShardMap = cluster.any().get_as("/v1/map").await?;
        let rows: Vec<&MapShard> =
            full.map.shards.iter().chain(full.split_off.iter().map(|off| &off.shard)).collect();
        let mut is_done = rows.len() == count && rows.iter().all(|row| row.in_sync.len() == nodes.len());
        for node in nodes {
            is_done &=
                node.api().get_as::<Value>("/v1/stats").await?["shards"].as_array().unwrap().len() == count;
        }
        is_done.then_some(()).ok_or_else(|| format!("{full:?}"))
    })
    .await;
}

/// Checks that the primaries, and each node's own copies, have the vectors `0..count` exactly once.
async fn assert_all_found(nodes: &[DataNode], count: usize) {
    for node in nodes {
        for path in ["/v1/count", "/v1/count?consistency=stale"] {
            assert_eq!(
                node.api().post_as::<Value>(path, &json!({})).await.unwrap()["count"],
                count,
                "{path}"
            );
        }
    }
    for n in 0..count.min(200) {
        assert_eq!(nodes[n % nodes.len()].read(&format!("v{n}")).await.unwrap()[0], n as f32);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_split_without_a_failed_request() {
    let ((cluster, nodes), stop) = (start(2).await, CancellationToken::new());
    let splits = async {
        wait_for("vectors to divide", DEADLINE, async || nodes[0].read("v50").await).await;
        for (shard, count) in [0, 2, 0, 1, 3].into_iter().zip(3..) {
            request_split(&cluster, shard).await;
            wait_for_shards(&cluster, &nodes, count).await;
        }
        stop.cancel();
    };
    let (written, ()) = tokio::join!(load(&nodes, &stop), splits);
    assert_all_found(&nodes, written).await;
    let shard: Value = cluster.any().get_as("/v1/shards/2").await.unwrap();
    assert_eq!((&shard["from"], &shard["into"]), (&json!(0), &json!([3])));
}

#[tokio::test(flavor = "multi_thread")]
async fn all_copies_are_killed_at_each_step_of_a_split() {
    let (cluster, mut nodes) = start(1).await;
    for (point, round) in ["dividing", "closed", "upper", "cut"].into_iter().zip(0..) {
        write(&nodes[0], round * 30..(round + 1) * 30).await;
        nodes.iter().for_each(|node| node.process().arm(&format!("kill.split.{point}")));
        request_split(&cluster, 0).await;
        for node in &mut nodes {
            node.wait_for_death().await;
            node.spawn();
        }
        wait_for_shards(&cluster, &nodes, round + 2).await;
        assert_all_found(&nodes, (round + 1) * 30).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_of_an_older_backup_keeps_the_cuts() {
    let (mut cluster, mut nodes) = start(1).await;
    write(&nodes[0], 0..40).await;
    let backup = cluster.folder().join("backup.snapshot");
    back_up(&cluster.any(), &backup).await;
    let before: ClusterView = cluster.any().get_as("/v1/cluster").await.unwrap();
    request_split(&cluster, 0).await;
    wait_for_shards(&cluster, &nodes, 2).await;
    // This node returns with an undivided, outdated copy.
    nodes[2].process().arm("kill.split.closed");
    request_split(&cluster, 1).await;
    nodes[2].wait_for_death().await;
    write(&nodes[1], 40..80).await;

    lose_and_restore(&mut cluster, &backup, &before);
    (0..3).for_each(|node| cluster.spawn(node));
    nodes[2].spawn();
    cluster.wait_for_leader().await;
    wait_for("the resume", DEADLINE, async || {
        cluster.api(0).post_as::<Value>("/v1/cluster/resume", &json!({})).await
    })
    .await;
    wait_for_shards(&cluster, &nodes, 3).await;
    request_split(&cluster, 0).await;
    wait_for_shards(&cluster, &nodes, 4).await;
    assert_all_found(&nodes, 80).await;
    assert_eq!(cluster.api(0).get_as::<Value>("/v1/shards/0").await.unwrap()["into"], json!([1, 1 << 20]));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_shards_split_by_policy_and_their_halves_move() {
    let (cluster, nodes) = start(1).await;
    for batch in 0..3 {
        let points: Vec<_> = (batch * 1_000..)
            .take(1_000)
            .map(|n| json!({"id": format!("v{n}"), "vector": [n, 1, 2, 3]}))
            .collect();
        nodes[0].api().post_as::<Value>("/v1/vectors", &json!({"points": points})).await.unwrap();
    }
    // A quarter has too few keys to split again.
    let settings = json!({"split_bytes": 1_000, "split_interval_ms": 0});
    assert_eq!(cluster.any().send("PATCH", "/v1/settings", &[], Some(&settings)).await.unwrap().status, 200);
    wait_for_shards(&cluster, &nodes, 4).await;

    let [d1, d2, _d3] = nodes;
    let nodes = [d1, d2, DataNode::start(&cluster, "d4", None)];
    cluster.wait_for_healthy(4).await;
    cluster.any().post_as::<Value>("/v1/nodes/d3/drain", &json!({})).await.unwrap();
    wait_for_shards(&cluster, &nodes, 4).await;
    assert_all_found(&nodes, 3_000).await;
    let old = json!({"addr": nodes[0].addr(), "store_id": "old"});
    let refused = cluster.any().send("PUT", "/v1/nodes/old", &[], Some(&old)).await.unwrap();
    assert!(refused.status == 422 && refused.body.to_string().contains("0.1.7"), "{refused:?}");
}
