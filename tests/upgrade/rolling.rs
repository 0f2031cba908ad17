//! The steps of docs/operating/upgrading.md, under load.

use std::path::Path;

use ruvector_cluster::metadata::COMMAND_VERSION;
use ruvector_cluster_protocol::wire::{Health, HealthStatus};
use serde_json::Value;
use tokio::process::Command;

use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};
use crate::upgrade::traffic::Traffic;

async fn upgrade_control_nodes(cluster: &mut ControlCluster, traffic: &mut Traffic) {
    let leader = cluster.wait_for_leader().await;
    for node in (0..cluster.len()).filter(|node| *node != leader).chain([leader]) {
        traffic.expect_restart_of(&cluster.api(node));
        assert!(cluster.process(node).terminate(DEADLINE).await.success());
        cluster.forget(node);
        cluster.spawn(node);
        wait_for("/readyz", DEADLINE, async || cluster.api(node).get_as::<Value>("/readyz").await).await;
        traffic.check(&format!("control node n{}", node + 1)).await;
    }
    // A release with this command version has already recorded the event, when it bootstrapped the cluster.
    wait_for("the newest command version", DEADLINE, async || {
        let events: Value = cluster.any().get_as("/v1/events?kind=upgraded").await?;
        let newest = format!("version {COMMAND_VERSION}");
        if events.to_string().contains(&newest) { Ok(()) } else { Err(events.to_string()) }
    })
    .await;
}

async fn maintenance(cluster: &ControlCluster, node: &DataNode, span: &[&str]) {
    let mut command = Command::new(program("ruvector-cluster"));
    command.args(["nodes", "maintenance", node.name(), "--url", &cluster.addrs()]).args(span);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

async fn upgrade_data_nodes(cluster: &ControlCluster, nodes: &mut [DataNode], traffic: &mut Traffic) {
    for node in nodes {
        // A node of 1089ecb, which has no /readyz, keeps its primaries when it stops.
        let keeps_primaries = node.api().get("/readyz").await.unwrap().status == 404;
        if keeps_primaries {
            maintenance(cluster, node, &["10m", "--wait"]).await;
        }
        traffic.expect_restart_of(&node.api());
        node.stop().await;
        node.spawn();
        wait_for("/readyz", DEADLINE, async || node.api().get_as::<Value>("/readyz").await).await;
        if keeps_primaries {
            maintenance(cluster, node, &["end"]).await;
        }
        let health: Health = cluster.any().get_as("/v1/health?wait_for=healthy&wait_ms=15000").await.unwrap();
        assert_eq!((health.status, health.healthy_nodes), (HealthStatus::Healthy, 3), "{health:?}");
        traffic.check(&format!("data node {}", node.name())).await;
    }
}

/// Starts a cluster with the binaries in `old` and the default lease, and restarts each node with this build. Returns
/// the value of `without_quorum` afterwards.
async fn upgrade_from(old: &Path) -> Value {
    let _alone = crate::ALONE.lock().await;
    println!("from {}", old.display());
    let mut cluster = ControlCluster::prepare(Options { flags: Vec::new(), ..Options::default().shards(12) });
    for node in 0..cluster.len() {
        cluster.spawn_program(&old.join("ruvector-cluster"), node, &[]);
    }
    cluster.wait_for_leader().await;
    let mut nodes = ["d1", "d2", "d3"].map(|name| DataNode::prepare(&cluster, name));
    nodes.iter_mut().for_each(|node| node.spawn_program(&old.join("vector-node"), &[]));
    cluster.wait_for_healthy(3).await;
    let control_apis = (0..cluster.len()).map(|node| cluster.api(node)).collect();
    let mut traffic = Traffic::start(control_apis, nodes.iter().map(DataNode::api).collect());
    traffic.check("before").await;
    upgrade_control_nodes(&mut cluster, &mut traffic).await;
    upgrade_data_nodes(&cluster, &mut nodes, &mut traffic).await;
    for (id, first) in traffic.stop().await {
        assert_eq!(nodes[first % nodes.len()].read(&id).await, Ok(vec![first as f32, 0.0, 0.0, 1.0]));
    }
    cluster.any().get_as::<Value>("/v1/settings").await.unwrap()["without_quorum"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_from_each_release_fails_and_stalls_no_request() {
    for release in super::sampled_releases() {
        let expected = if super::has_without_quorum(&release) { "serve" } else { "stop" };
        assert_eq!(upgrade_from(&release).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_this_build_fails_and_stalls_no_request() {
    assert_eq!(upgrade_from(program("vector-node").parent().unwrap()).await, "serve");
}
