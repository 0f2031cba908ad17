//! Mistakes with files and commands: each error names the file or the peer, the rule and the remedy, and has its exit code.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::security::world::World;
use crate::support::DataNode;

#[tokio::test(flavor = "multi_thread")]
async fn a_control_node_does_not_start_on_bad_files() {
    let world = World::prepare(1).await;
    let flags = world.cluster.server_flags(0).join(" ");
    let server = async |more: &str| world.run(&format!("server {flags} {more}")).await;
    server("--security-dir nowhere").await.fails(2, &["nowhere/trust: can't be read"]);
    server("--tls-cert a --tls-key b").await.fails(2, &["--tls-cert", "needs --security-dir"]);
    let swapped = "--security-dir control --tls-cert control/ca.key --tls-key control/ca.pem";
    server(swapped)
        .await
        .fails(2, &["control/ca.key: contains a key instead of a certificate", "--tls-cert"]);
    fs::set_permissions(world.file("control/ca.key"), Permissions::from_mode(0o644)).unwrap();
    server("--security-dir control").await.fails(2, &["control/ca.key", "mode 644", "chmod"]);
    assert!(!world.cluster.data_dir(0).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mistake_of_a_command_has_its_exit_code() {
    let mut world = World::start(1, 0).await;
    let (addr, admin) = (world.cluster.addr(0), fs::read(world.file("admin.json")).unwrap());
    world.run("security init --out .").await.fails(1, &["control: already exists"]);
    assert_eq!(fs::read(world.file("admin.json")).unwrap(), admin);
    world.run("security init --out other --url nonsense").await.fails(2, &["--url", "nonsense"]);
    world.run("tokens create a --role king").await.fails(2, &["join, reader"]);
    world.run("tokens create admin --role reader").await.fails(1, &["token admin exists"]);
    world.run("tokens revoke nobody").await.fails(1, &["no token nobody"]);
    world.run("nodes rekey d7").await.fails(1, &["no node d7"]);
    world.run("security rotate").await.fails(2, &["--security-dir"]);
    world.run("tokens list --access join.json").await.fails(5, &["has the role join", "--role admin"]);
    world.run_with(&format!("tokens list --url {addr}"), &[]).await.fails(5, &["without TLS", "access file"]);
    fs::write(world.file("cut.json"), &admin[..100]).unwrap();
    world
        .run("tokens list --access cut.json")
        .await
        .fails(5, &["cut.json: is not valid JSON", "copy the access file"]);

    world.run(&format!("security init --out other --url {addr}")).await.ok();
    let parts = ["other/", &addr, "control node n1", "another cluster", "security init"];
    world.run("tokens list --access other/admin.json").await.fails(5, &parts);
    world
        .run("security refresh other/admin.json --security-dir control")
        .await
        .fails(1, &["another cluster"]);
    world.nodes.push(DataNode::prepare(&world.cluster, "d1"));
    world.spawn_data(0, "other/join");
    world.wait_for_log("d1", &parts[1..]).await;
    world.nodes[0].stop().await;

    let listed: Value = serde_json::from_str(&world.run("tokens list -o json").await.ok()).unwrap();
    assert_eq!(listed, world.cluster.any().get("/v1/tokens").await.unwrap().body);
    assert!(world.run("security status -o wide").await.ok().contains("n1    control  yes       1"));
    for _ in 0..2 {
        world.run("tokens revoke join --idempotency-key once").await.ok();
    }
    world.run("tokens revoke join").await.ok();
    world.run("tokens revoke token").await.fails(1, &["no token token"]);
    world.cluster.kill(0);
    world.run("tokens revoke admin").await.fails(4, &[&addr, "nothing was done"]);
}
