//! The steps of docs/operating/upgrading.md, under load.

use std::path::{Path, PathBuf};

use ruvector_cluster::unstable::metadata::COMMAND_VERSION;
use ruvector_cluster_protocol::wire::{Health, HealthStatus};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Decisions, Options, wait_for};
use crate::upgrade::splits::split;
use crate::upgrade::traffic::Traffic;

/// Restarts the control nodes with the binary in `dir`, the leader last.
async fn restart_control_nodes(
    cluster: &mut ControlCluster,
    traffic: &mut Traffic,
    dir: &Path,
    flags: &[&str],
) {
    let leader = cluster.wait_for_leader().await;
    for node in (0..cluster.len()).filter(|node| *node != leader).chain([leader]) {
        traffic.expect_restart_of(&cluster.api(node));
        assert!(cluster.process(node).terminate(DEADLINE).await.success());
        cluster.forget(node);
        cluster.spawn_program(&dir.join("ruvector-cluster"), node, flags);
        wait_for("/readyz", DEADLINE, async || cluster.api(node).get_as::<Value>("/readyz").await).await;
        traffic.check(&format!("control node n{}", node + 1)).await;
    }
}

fn this_build() -> PathBuf {
    program("vector-node").parent().unwrap().to_owned()
}

async fn upgrade_control_nodes(cluster: &mut ControlCluster, traffic: &mut Traffic) {
    restart_control_nodes(cluster, traffic, &this_build(), &[]).await;
    // After a restart of this build, the event is that of the bootstrap.
    wait_for("the newest command version", DEADLINE, async || {
        let events: Value = cluster.any().get_as("/v1/events?kind=upgraded").await?;
        let newest = format!("version {COMMAND_VERSION}");
        if events.to_string().contains(&newest) { Ok(()) } else { Err(events.to_string()) }
    })
    .await;
}

async fn restart_data_nodes(
    cluster: &ControlCluster,
    nodes: &mut [DataNode],
    traffic: &mut Traffic,
    dir: &Path,
) {
    for node in nodes {
        traffic.expect_restart_of(&node.api());
        node.stop().await;
        node.spawn_program(&dir.join("vector-node"), &[]);
        wait_for("/readyz", DEADLINE, async || node.api().get_as::<Value>("/readyz").await).await;
        let health: Health = cluster.any().get_as("/v1/health?wait_for=healthy&wait_ms=15000").await.unwrap();
        assert_eq!((health.status, health.healthy_nodes), (HealthStatus::Healthy, 3), "{health:?}");
        traffic.check(&format!("data node {}", node.name())).await;
    }
}

/// Starts a cluster with the binaries in `old` and the default lease, and its clients.
async fn start(old: &Path, flags: &[&str]) -> (ControlCluster, [DataNode; 3], Traffic) {
    println!("from {}", old.display());
    let options = Options { flags: Vec::new(), ..Options::default().shards(12) };
    let mut cluster = ControlCluster::prepare(options.flags(flags));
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
    (cluster, nodes, traffic)
}

async fn assert_nothing_is_lost(traffic: Traffic, nodes: &[DataNode]) {
    for (id, first) in traffic.stop().await {
        assert_eq!(nodes[first % nodes.len()].read(&id).await, Ok(vec![first as f32, 0.0, 0.0, 1.0]));
    }
}

/// Restarts each node of a cluster of `old` with this build. Returns the value of `without_quorum` afterwards.
async fn upgrade_from(old: &Path) -> Value {
    let _alone = crate::ALONE.lock().await;
    let (mut cluster, mut nodes, mut traffic) = start(old, &[]).await;
    upgrade_control_nodes(&mut cluster, &mut traffic).await;
    restart_data_nodes(&cluster, &mut nodes, &mut traffic, &this_build()).await;
    assert_nothing_is_lost(traffic, &nodes).await;
    cluster.any().get_as::<Value>("/v1/settings").await.unwrap()["without_quorum"].take()
}

async fn assert_upgrade_is_pending(cluster: &ControlCluster, version: u32) {
    let health: Value = cluster.any().get_as("/v1/health").await.unwrap();
    let notice = health["reasons"].as_array().unwrap().iter().find(|one| one["code"] == "upgrade_pending");
    assert_eq!(notice.unwrap()["remedy"], "ruvector-cluster cluster upgrade");
    assert_eq!(cluster.any().get_as::<Value>("/v1/cluster").await.unwrap()["command_version"], version);
}

/// Moves a copy of shard 0 to the node that has none.
async fn migrate(cluster: &ControlCluster) {
    wait_for("a migration", DEADLINE, async || {
        let shard: Value = cluster.any().get_as("/v1/shards/0").await?;
        let to = ["d1", "d2", "d3"]
            .into_iter()
            .find(|node| shard["primary"] != *node && shard["replicas"][0] != *node);
        let accepted: Value = cluster.any().post_as("/v1/migrations", &json!({"shard": 0, "to": to})).await?;
        let ended: Value =
            cluster.any().get_as(&format!("/v1/migrations/{}?wait_ms=10000", accepted["id"])).await?;
        if ended["phase"] == "done" { Ok(()) } else { Err(ended.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manual_upgrade_can_be_undone_until_the_operator_finishes_it() {
    let Some(old) = super::last_release() else { return };
    let (_alone, version) = (crate::ALONE.lock().await, super::command_version(&old));
    if version == COMMAND_VERSION {
        return ruvector_cluster_local::skip::for_lack_of("a release with an older command version");
    }
    let (mut cluster, mut nodes, mut traffic) = start(&old, &["--replication-factor", "2"]).await;
    restart_control_nodes(&mut cluster, &mut traffic, &this_build(), &["--upgrade", "manual"]).await;
    restart_data_nodes(&cluster, &mut nodes, &mut traffic, &this_build()).await;
    assert_upgrade_is_pending(&cluster, version).await;

    // One member suffices to hold the version, also under another leader.
    let leader = cluster.wait_for_leader().await;
    traffic.expect_kill();
    cluster.kill(leader);
    cluster.spawn(leader);
    wait_for("/readyz", DEADLINE, async || cluster.api(leader).get_as::<Value>("/readyz").await).await;
    traffic.check("a killed leader").await;
    let transfer = json!({"to": format!("n{}", leader + 1)});
    wait_for("the transfer", DEADLINE, async || {
        cluster.any().post_as::<Value>("/v1/leader/transfer", &transfer).await
    })
    .await;
    cluster.process(leader).wait_for_log("--upgrade manual").await;
    nodes[0].kill();
    nodes[0].spawn();
    wait_for("/readyz", DEADLINE, async || nodes[0].api().get_as::<Value>("/readyz").await).await;
    cluster.wait_for_healthy(3).await;
    migrate(&cluster).await;
    split(&cluster.any(), 1).await;
    traffic.check("a failover, a migration and a split").await;
    assert_upgrade_is_pending(&cluster, version).await;

    restart_data_nodes(&cluster, &mut nodes, &mut traffic, &old).await;
    restart_control_nodes(&mut cluster, &mut traffic, &old, &[]).await;
    restart_control_nodes(&mut cluster, &mut traffic, &this_build(), &["--upgrade", "manual"]).await;
    assert_nothing_is_lost(traffic, &nodes).await;

    // The decisions come only now, since a pause would hold up the migration and the split above.
    let decisions = Decisions::make(&cluster, |name| DataNode::start(&cluster, name, None)).await;
    cluster.wait_for_healthy(5).await;
    decisions.assert_advice(&cluster, "upgrade_pending").await;
    assert_upgrade_is_pending(&cluster, version).await;
    let mut finish = Command::new(program("ruvector-cluster"));
    let output = finish.args(["cluster", "upgrade", "--url", &cluster.addrs()]).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let health: Value = cluster.api(0).get_as("/v1/health").await.unwrap();
    assert_eq!(
        cluster.api(0).get_as::<Value>("/v1/cluster").await.unwrap()["command_version"],
        COMMAND_VERSION
    );
    assert_eq!(health["status"], "healthy");
    assert!(!health.to_string().contains("upgrade_pending"), "{health}");
    assert!(cluster.process(0).terminate(DEADLINE).await.success());
    cluster.forget(0);
    cluster.spawn_program(&old.join("ruvector-cluster"), 0, &[]);
    assert!(!cluster.process(0).exit_status(DEADLINE).await.success());
    // The release finds the version in its stored state, or in the log that follows it.
    let log = cluster.process(0).log();
    let is_clear =
        |line: &str| line.contains(&format!("version {COMMAND_VERSION}")) && line.contains("this build");
    assert!(log.lines().any(is_clear), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_from_the_release_fails_and_stalls_no_request() {
    let Some(release) = super::last_release() else { return };
    assert_eq!(upgrade_from(&release).await, "serve");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_this_build_fails_and_stalls_no_request() {
    assert_eq!(upgrade_from(&this_build()).await, "serve");
}
