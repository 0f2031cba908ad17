//! Secure clusters after the loss of their control nodes, or of their security directory.

use ruvector_cluster::client::security::send;

use crate::support::Api;
use crate::world::{World, wait_for_status};

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_is_enforced_and_its_commanding_tokens_are_void() {
    let mut world = World::start(1, 1).await;
    let (reader, operator) = (world.create("app", "reader").await, world.create("night", "operator").await);
    let api = world.cluster.any();
    let backup =
        send(world.cluster.tls.as_ref(), api.http().get(format!("{}/v1/snapshot", api.base()))).await;
    std::fs::write(world.file("backup"), backup.unwrap().bytes().await.unwrap()).unwrap();
    world.cluster.kill(0);
    std::fs::remove_dir_all(world.cluster.data_dir(0)).unwrap();
    let flags = world.cluster.server_flags(0).join(" ");
    world.run(&format!("snapshot restore --from backup {flags}")).await.ok();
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
    world.insist("cluster resume").await;
    world.wait_until_served().await;
    wait_for_status(&world.data(0, &operator), "/v1/stats", 401).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_security_directory_is_taken_in_only_on_request() {
    let mut world = World::start(1, 0).await;
    world.create("app", "reader").await;
    world.run(&format!("security init --out new --url {}", world.cluster.addrs())).await.ok();
    std::fs::rename(world.file("control"), world.file("lost")).unwrap();
    std::fs::rename(world.file("new/control"), world.file("control")).unwrap();
    world.wait_for_page("/v1/health", &["security_files", "belongs to another cluster now"]).await;
    world.cluster.kill(0);
    world.spawn_control(0, &[]);
    world.ask_as("new/admin");
    world.wait_for_log("n1", &["give the cluster's own directory"]).await;
    wait_for_status(&world.cluster.any(), "/v1/tokens", 401).await;
    world.run("security enforce --off --security-dir control").await.ok();
    wait_for_status(&world.cluster.any(), "/v1/tokens", 200).await;
    assert_eq!(world.run("tokens list -o name --access new/admin.json").await.ok(), "admin\njoin\n");
}
