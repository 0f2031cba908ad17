//! CA, certificates, gossip keys and tokens are replaced while all nodes run.

use ruvector_cluster_security::{Credentials, NodeKind, REREAD_EVERY, Stage};
use ruvector_cluster_witness::balancer::Retry;

use crate::security::clients::Clients;
use crate::security::world::{World, api, wait_for_status};
use crate::support::{DEADLINE, wait_for};

async fn token_known_to_all(world: &World, name: &str) -> Credentials {
    let who = world.create(name, "admin").await;
    for node in 0..world.nodes.len() {
        wait_for_status(&world.data(node, &who), "/v1/stats", 200).await;
    }
    who
}

#[tokio::test(flavor = "multi_thread")]
async fn all_secrets_are_replaced_under_load_without_a_failed_request() {
    let mut world = World::prepare(3).await;
    let copy_to = |world: &World, node: usize| world.copy_directory(&format!("control{node}"));
    for node in 0..3 {
        let dir = copy_to(&world, node);
        world.cluster.spawn_with(node, &["--security-dir", dir.to_str().unwrap()]);
    }
    world.add_data_nodes(3).await;
    world.cluster.wait_for_healthy(3).await;
    let clients = Clients::start(&world, Some(&token_known_to_all(&world, "app").await), Retry::Never);
    let (lost, stale) = (world.control_certificate(), world.create("stale", "reader").await);
    let open_connection = api(&world.cluster.peer_addr(0), NodeKind::Control, Some(&lost));
    open_connection.get("/").await.unwrap();

    for (command, ca) in [("security rotate", "ca=1+2"), ("security rotate --finish", "ca=2")] {
        let line = format!("{command} --security-dir control");
        if command.ends_with("--finish") {
            // A new leader has no reports yet.
            world.run_until_ok(&line).await;
        } else {
            world.run(&line).await.ok();
        }
        for node in 0..3 {
            if ca == "ca=1+2" {
                world
                    .run("security rotate --finish --security-dir control")
                    .await
                    .fails(3, &["n3", "nothing was changed"]);
            } else {
                world.run("security status").await.fails(3, &["need attention"]);
            }
            copy_to(&world, node);
            world.wait_for_log(&format!("n{}", node + 1), &["a new certificate", ca]).await;
            clients.assert_served(command).await;
        }
        world.run_until_ok("security refresh admin.json join.json app.json --security-dir control").await;
        // Clients reread their files at this interval, and nothing reports when they have.
        tokio::time::sleep(REREAD_EVERY).await;
        clients.assert_served("refresh").await;
    }
    world
        .wait_for_all("the new CA alone", |report| report.stage == Stage { generation: 2, finished: true })
        .await;
    token_known_to_all(&world, "next").await;
    std::fs::rename(world.file("next.json"), world.file("app.json")).unwrap();
    tokio::time::sleep(REREAD_EVERY).await;
    clients.assert_served("a new token").await;
    world.run("tokens revoke app").await.ok();
    clients.assert_served("the revocation").await;
    drop(clients);
    // A node that never had the old gossip key can gossip in both directions.
    world.add_data_nodes(1).await;
    world.wait_for_page("/metrics", &["gossip_members{kind=\"data\"} 4"]).await;

    assert!(open_connection.get("/").await.is_err());
    assert!(world.control(0, &stale).get("/v1/map").await.unwrap_err().contains("security refresh"));
    let access = world.access("admin");
    lost.trust(&access.trust, &access.ca_pem).unwrap();
    assert!(wait_for_status(&world.control(0, &lost), "/v1/map", 401).await.contains("missed a rotation"));
    assert!(!world.peer_port_responds("hello", Some(&lost)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_missed_rotation_a_data_node_needs_its_access_file_refreshed_and_a_control_node_serves_nobody()
 {
    let mut world = World::start(1, 1).await;
    world.run("tokens revoke join").await.ok();
    world.nodes[0].kill();
    world.copy_directory("old");
    for command in ["rotate", "rotate --finish --anyway", "refresh admin.json --anyway"] {
        world.run(&format!("security {command} --security-dir control")).await.ok();
    }
    world.wait_for_log("n1", &["a new certificate", "ca=2"]).await;
    world.spawn_data(0, "join");
    world.wait_for_log("d1", &["missed a rotation", "security refresh"]).await;
    world.run("security refresh join.json --security-dir control").await.ok();
    world.wait_until_served().await;

    let back = "security refresh join.json --anyway --security-dir old";
    world.run(back).await.fails(1, &["newer CA", "--older-ca"]);
    world.run(&format!("{back} --older-ca")).await.ok();
    assert_eq!(world.access("join").generation(), Some(1));

    world.wait_for_page("/v1/events", &["ca_retired"]).await;
    world.cluster.kill(0);
    world.cluster.spawn_with(0, &["--security-dir", world.file("old").to_str().unwrap()]);
    world.wait_for_log("n1", &["has CA 1, which a rotation has replaced with CA 2"]).await;
    assert_eq!(world.run("tokens list --security-dir old").await.code, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_node_with_a_certificate_of_an_abandoned_ca_returns_with_a_refreshed_access_file() {
    let mut world = World::prepare(1).await;
    let live = world.copy_directory("live");
    world.cluster.spawn_with(0, &["--security-dir", live.to_str().unwrap()]);
    world.add_data_nodes(1).await;
    world.run("tokens revoke join").await.ok();
    // Two copies are rotated, so there are two CAs with the number 2. The data node gets a certificate of the one in `live`.
    for dir in ["live", "control"] {
        world.run(&format!("security rotate --security-dir {dir}")).await.ok();
    }
    let repeated = world.run("security rotate --security-dir control").await.ok();
    assert!(repeated.contains("has CA 2 already"), "{repeated}");
    world.wait_for_all("CA 2", |report| report.stage.generation == 2).await;
    // A certificate that the node has reported survives a crash.
    world.nodes[0].kill();

    for command in ["rotate --finish --anyway", "rotate --finish", "refresh admin.json --anyway"] {
        world.run(&format!("security {command} --security-dir control")).await.ok();
    }
    world.copy_directory("live");
    world.wait_for_log("n1", &["a new certificate", "ca=2"]).await;
    world.spawn_data(0, "join");
    world.wait_for_log("d1", &["different CAs with the same name", "security refresh"]).await;
    world.run("security refresh join.json --security-dir control").await.ok();
    world.wait_until_served().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_does_not_finish_until_each_data_node_has_saved_its_certificate() {
    let mut world = World::start(1, 1).await;
    world.run("tokens revoke join").await.ok();
    // Each write fails while a directory has the name of its temporary file.
    let obstacle = world.file("d1/security.json.unfinished");
    let create = async || std::fs::create_dir(&obstacle).map_err(|error| error.to_string());
    wait_for("the last write to end", DEADLINE, create).await;
    world.run("security rotate --security-dir control").await.ok();
    world.wait_for_log("d1", &["a new certificate", "ca=1+2"]).await;
    world.wait_for_page("/v1/security", &["d1/security.json"]).await;
    let finish = "security rotate --finish --security-dir control";
    world.run(finish).await.fails(3, &["d1", "nothing was changed"]);

    std::fs::remove_dir(&obstacle).unwrap();
    world.run_until_ok("security refresh admin.json --security-dir control").await;
    world.nodes[0].kill();
    world.run(&format!("{finish} --anyway")).await.ok();
    world.wait_for_log("n1", &["a new certificate", "ca=2"]).await;
    world.nodes[0].spawn();
    world.wait_for_all("the new CA alone", |report| report.stage.finished).await;
}

/// Regression: a node with wrong flags got a certificate, but never registered. Rotations waited for its report.
#[tokio::test(flavor = "multi_thread")]
async fn refused_node_does_not_block_a_rotation() {
    let world = World::start(1, 1).await;
    world.join("stray").await;
    world.wait_for_page("/v1/security", &["is_unregistered", "nodes rekey stray"]).await;
    world.run("security rotate --security-dir control").await.ok();
    world.run_until_ok("security refresh admin.json --security-dir control").await;
    world.run_until_ok("security rotate --finish --security-dir control").await;
    world.wait_for_log("n1", &["a new certificate", "ca=2"]).await;
}
