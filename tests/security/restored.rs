//! Secure clusters after the loss of their control nodes, or of their security directory.

use ruvector_cluster_security::send;

use serde_json::json;

use crate::security::world::{World, wait_for_status};
use crate::support::{Api, DEADLINE, DataNode, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_enforces_security_and_revokes_its_privileged_tokens() {
    let mut world = World::start(1, 1).await;
    let (reader, operator) = (world.create("app", "reader").await, world.create("night", "operator").await);
    let api = world.cluster.any();
    let backup =
        send(world.cluster.tls.as_ref(), api.http().get(format!("{}/v1/snapshot", api.base()))).await;
    std::fs::write(world.file("backup"), backup.unwrap().bytes().await.unwrap()).unwrap();
    world.cluster.kill(0);
    std::fs::remove_dir_all(world.cluster.data_dir(0)).unwrap();
    let flags = world.cluster.server_flags(0).join(" ");
    let printed = world.run(&format!("snapshot restore --from backup {flags}")).await.ok();
    assert!(printed.contains("tokens create admin --role admin --security-dir DIR --url"), "{printed}");
    world.run(&format!("server {flags}")).await.fails(1, &["enforces security"]);
    world.spawn_control(0, &[]);

    wait_for_status(&world.control(0, &reader), "/v1/map", 200).await;
    for void in [api, world.control(0, &operator), Api::new(&world.cluster.addr(0))] {
        assert_eq!(void.get("/v1/map").await.unwrap().status, 401);
    }
    assert_eq!(
        world.run("cluster resume --dry-run --security-dir control -o name").await.ok(),
        "app\njoin\n"
    );
    world.create("admin", "admin --security-dir control").await;
    world.run_until_ok("cluster resume").await;
    world.wait_until_served().await;
    wait_for_status(&world.data(0, &operator), "/v1/stats", 401).await;
}

/// The only control node loses its disk, and starts from the file `backup`.
async fn lose_and_restore(world: &mut World) {
    world.cluster.kill(0);
    std::fs::remove_dir_all(world.cluster.data_dir(0)).unwrap();
    let flags = world.cluster.server_flags(0).join(" ");
    let printed = world.run(&format!("snapshot restore backup {flags} --security-dir control")).await.ok();
    assert!(printed.contains("tokens create admin --role admin --security-dir control"), "{printed}");
    world.run(&format!("server {flags}")).await.fails(1, &["enforces security"]);
    world.spawn_control(0, &[]);
    let refusal = wait_for_status(&world.cluster.any(), "/v1/map", 401).await;
    assert!(refusal.contains("restored") && refusal.contains("--security-dir"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_later_revocations_and_waits_for_a_refused_node() {
    let mut world = World::start(1, 1).await;
    let (kept, leaked) = (world.create("app", "reader").await, world.create("leaked", "reader").await);
    let decisions = world.decide().await;
    world.run("snapshot save backup").await.ok();
    // This lets copies move to d2. The restore brings the pause back.
    world.run("rebalance resume").await.ok();
    world.run("tokens revoke leaked").await.ok();
    wait_for_status(&world.data(0, &leaked), "/v1/stats", 401).await;
    world.create("later", "join").await;
    world.nodes.push(DataNode::prepare(&world.cluster, "d2"));
    world.spawn_data(1, "later");
    world.wait_until_served().await;

    lose_and_restore(&mut world).await;
    let refusal = wait_for("d2 to be named", DEADLINE, async || {
        let ran = world.run("cluster resume --dry-run --security-dir control").await;
        if ran.stdout.contains("are rejected: d2") { Ok(ran.stdout) } else { Err(format!("{ran:?}")) }
    })
    .await;
    world.run("cluster resume --security-dir control").await.fails(1, &["d2", "--role join"]);
    let remedy = refusal.lines().find_map(|line| line.strip_prefix("  ruvector-cluster ")).unwrap();
    decisions.assert_advice_of(async || world.health().await, "data_nodes_refused").await;
    assert!(world.finding("data_nodes_refused", true).await.unwrap().remedy.contains("--role join"));
    std::fs::write(world.file("later.json"), world.run(remedy).await.ok()).unwrap();
    world.finding("data_nodes_refused", false).await;
    world.run_until_ok("cluster resume --security-dir control").await;
    wait_for_status(&world.control(0, &leaked), "/v1/map", 401).await;
    wait_for_status(&world.data(0, &leaked), "/v1/stats", 401).await;
    wait_for_status(&world.data(1, &kept), "/v1/stats", 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_from_before_security_does_not_open_the_cluster() {
    let mut world = World::prepare(1).await;
    world.cluster.spawn(0);
    world.cluster.wait_for_leader().await;
    world.run_with(&format!("snapshot save backup --url {}", world.cluster.addrs()), &[]).await.ok();
    world.authenticate_as("admin");
    lose_and_restore(&mut world).await;
    let anonymous = Api::new(&world.cluster.addr(0)).post("/v1/cluster/resume", &json!({})).await.unwrap();
    assert_eq!(anonymous.status, 401);
    world.run_until_ok("security enforce --off --security-dir control").await;
    wait_for_status(&Api::new(&world.cluster.addr(0)), "/v1/map", 200).await;
    wait_for_status(&world.cluster.any(), "/v1/tokens", 401).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_security_directory_is_adopted_only_on_request() {
    let mut world = World::start(1, 0).await;
    world.create("app", "reader").await;
    world.run(&format!("security init --out new --url {}", world.cluster.addrs())).await.ok();
    std::fs::rename(world.file("control"), world.file("lost")).unwrap();
    std::fs::rename(world.file("new/control"), world.file("control")).unwrap();
    world.wait_for_page("/v1/health", &["security_files", "belongs to another cluster now"]).await;
    world.cluster.kill(0);
    world.spawn_control(0, &[]);
    world.authenticate_as("new/admin");
    world.wait_for_log("n1", &["use the cluster's own directory"]).await;
    wait_for_status(&world.cluster.any(), "/v1/tokens", 401).await;
    world.run("security enforce --off --security-dir control").await.ok();
    wait_for_status(&world.cluster.any(), "/v1/tokens", 200).await;
    assert_eq!(world.run("tokens list -o name --access new/admin.json").await.ok(), "admin\njoin\n");
}
