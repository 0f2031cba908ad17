//! Restarted control nodes catch up. A cluster whose control nodes were all killed continues after their restart.

use std::time::Duration;

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::{Node, RegisterResponse};
use serde_json::json;

use crate::support::{Api, ControlCluster, DEADLINE, wait_for};

async fn register(api: &Api, name: &str) -> Revision {
    let body = json!({"addr": "127.0.0.1:1", "store_id": format!("store-{name}")});
    let path = format!("/v1/nodes/{name}");
    let response: RegisterResponse =
        wait_for("a registration", DEADLINE, async || api.put_as(&path, &body).await).await;
    response.revision
}

/// Waits until control node `node` has applied `revision` itself.
async fn wait_until_applied(cluster: &ControlCluster, node: usize, revision: Revision) {
    wait_for(&format!("n{} to apply {revision}", node + 1), DEADLINE, async || {
        let view = cluster.view(node).await?;
        if view.revision >= revision { Ok(()) } else { Err(format!("at {}", view.revision)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_follower_catches_up_after_its_restart() {
    let mut cluster = ControlCluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    let mut last = Revision(0);
    for n in 0..50 {
        last = register(&cluster.api(leader), &format!("d{n}")).await;
    }
    cluster.spawn(follower);
    wait_until_applied(&cluster, follower, last).await;
    let stale: Node = cluster.api(follower).get_as("/v1/nodes/d49?consistency=stale").await.unwrap();
    assert_eq!(stale.id.as_str(), "d49");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_keeps_its_state_after_all_control_nodes_are_killed() {
    let mut cluster = ControlCluster::start(3).await;
    let last = register(&cluster.any(), "d1").await;
    let before = cluster.view(0).await.unwrap();
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.spawn(node);
    }
    cluster.wait_for_leader().await;
    for node in 0..3 {
        wait_until_applied(&cluster, node, last).await;
        let after = cluster.view(node).await.unwrap();
        assert_eq!(after.cluster_id, before.cluster_id);
        assert!(after.term > before.term, "{} is no later term than {}", after.term, before.term);
        let found: Node = cluster.api(node).get_as("/v1/nodes/d1").await.unwrap();
        assert_eq!(found.store_id, "store-d1");
    }
}

/// Regression: the node exited with 1, although its log has whatever its rows lack.
#[tokio::test(flavor = "multi_thread")]
async fn control_node_without_disk_space_for_its_rows_serves_without_them() {
    let mut cluster = ControlCluster::start(1).await;
    let first = register(&cluster.any(), "d1").await;
    assert!(cluster.process(0).terminate(DEADLINE).await.success());
    cluster.forget(0);
    // sled rewrites this file if it is empty, and the link's target never has free space.
    let (conf, kept) = (cluster.data_dir(0).join("rows/conf"), cluster.folder().join("kept"));
    std::fs::rename(&conf, &kept).unwrap();
    // If any of sled's files remained, the node would remove the link along with them.
    std::fs::remove_dir_all(conf.parent().unwrap()).unwrap();
    std::fs::create_dir(conf.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/dev/full", &conf).unwrap();
    cluster.spawn(0);
    cluster.wait_for_leader().await;
    wait_until_applied(&cluster, 0, first).await;
    let second = register(&cluster.any(), "d2").await;
    cluster.process(0).wait_for_log("the disk is too full to open the stored state").await;
    assert!(cluster.process(0).terminate(DEADLINE).await.success());
    cluster.forget(0);
    std::fs::rename(&kept, &conf).unwrap();
    cluster.spawn(0);
    cluster.wait_for_leader().await;
    wait_until_applied(&cluster, 0, second).await;
    for name in ["d1", "d2"] {
        let found: Node = cluster.any().get_as(&format!("/v1/nodes/{name}")).await.unwrap();
        assert_eq!(found.store_id, format!("store-{name}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminated_leader_hands_over_and_exits_with_0() {
    let mut cluster = ControlCluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let status = cluster.process(leader).terminate(Duration::from_secs(20)).await;
    assert_eq!(status.code(), Some(0));
    cluster.forget(leader);
    let successor = cluster.wait_for_leader().await;
    assert_ne!(successor, leader);
    register(&cluster.api(successor), "d1").await;
}
