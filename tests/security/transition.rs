//! Under load, a cluster without security is upgraded, gets TLS, and enforces access control. Security is then turned off again.
//!
//! It begins with the binaries in the folder `RUVECTOR_CLUSTER_TEST_RELEASED_DIR`, or else with those of this build.

use std::path::{Path, PathBuf};

use ruvector_cluster_witness::balancer::Retry;
use serde_json::json;

use crate::security::clients::Clients;
use crate::security::world::{World, wait_for_status};
use crate::support::process::program;
use crate::support::{Api, DEADLINE, DataNode};

fn released(name: &str) -> Option<PathBuf> {
    std::env::var_os("RUVECTOR_CLUSTER_TEST_RELEASED_DIR").map(|dir| Path::new(&dir).join(name))
}

pub(super) async fn restart_control(world: &mut World, node: usize, spawn: fn(&mut World, usize)) {
    assert!(world.cluster.process(node).terminate(DEADLINE).await.success());
    world.cluster.forget(node);
    spawn(world, node);
    wait_for_status(&Api::new(&world.cluster.addr(node)), "/readyz", 200).await;
    world.cluster.wait_for_leader().await;
}

pub(super) async fn restart_all(
    world: &mut World,
    clients: &Clients,
    control: fn(&mut World, usize),
    data: fn(&mut World, usize),
) {
    for node in 0..3 {
        restart_control(world, node, control).await;
        clients.assert_served("a control node's restart").await;
    }
    for node in 0..3 {
        let path = format!("/v1/nodes/d{}", node + 1);
        let run = world.cluster.any().get(&path).await.unwrap().body["incarnation"].as_u64().unwrap();
        world.nodes[node].stop().await;
        data(world, node);
        world.wait_for_page(&path, &[&format!("\"incarnation\":{}", run + 1)]).await;
        world.cluster.wait_for_healthy(3).await;
        clients.assert_served("a data node's restart").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_cluster_becomes_secure_and_no_request_fails_twice() {
    let mut world = World::prepare(3).await;
    let first = |name| released(name).unwrap_or_else(|| program(name));
    for node in 0..3 {
        world.cluster.spawn_program(&first("ruvector-cluster"), node, &[]);
        world.nodes.push(DataNode::prepare(&world.cluster, &format!("d{}", node + 1)));
        world.nodes[node].spawn_program(&first("vector-node"), &[]);
    }
    world.cluster.wait_for_healthy(3).await;
    let clients = Clients::start(&world, None, Retry::Once);
    clients.assert_served("the start").await;
    if released("vector-node").is_some() {
        restart_all(
            &mut world,
            &clients,
            |world, n| world.cluster.spawn(n),
            |world, n| world.nodes[n].spawn(),
        )
        .await;
    }
    restart_all(
        &mut world,
        &clients,
        |world, n| world.spawn_control(n, &[]),
        |world, n| world.spawn_data(n, "join"),
    )
    .await;

    let plain = [(world.cluster.api(0), "/v1/map"), (world.nodes[0].api(), "/v1/stats")];
    for path in [
        "/v1/tokens",
        "/v1/nodes/x/certificate",
        "/v1/nodes/d1/rekey",
        "/v1/nodes/d1/roster",
        "/v1/security/enforce",
    ] {
        assert_eq!(plain[0].0.post(path, &json!({})).await.unwrap().status, 401, "{path}");
    }
    world.run("security enforce").await.fails(1, &["127.0.0.1", "without TLS", "--anyway"]);
    world.authenticate_as("admin");
    world.wait_for_page("/v1/security", &["at control node n1", "at data node d1"]).await;
    clients.switch_to(&world, &world.holder("admin"));
    world.run_until_ok("security enforce").await;
    world.wait_for_all("enforcement", |report| report.enforced).await;
    clients.assert_served("enforce").await;
    for (api, path) in &plain {
        assert_eq!(api.get(path).await.unwrap().status, 401);
    }
    assert!(!world.peer_port_responds("hello", None).await);

    world.run("security enforce --off").await.ok();
    world.wait_for_all("the end of enforcement", |report| !report.enforced).await;
    clients.assert_served("enforce --off").await;
    drop(clients);
    world.cluster.tls = None;
    restart_control(&mut world, 0, |world, n| world.cluster.spawn(n)).await;
    for (api, path) in &plain {
        wait_for_status(api, path, 200).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_control_node_with_security_refuses_plaintext() {
    let mut world = World::prepare(2).await;
    world.spawn_control(0, &[]);
    world.cluster.spawn(1);
    world.wait_for_log("n1", &["the peer port", "without TLS"]).await;
    world.wait_for_log("n2", &["a seed enforces security", "--security-dir"]).await;
    wait_for_status(&world.cluster.api(1), "/readyz", 503).await;
    world.cluster.kill(1);
    world.spawn_control(1, &[]);
    world.authenticate_as("admin");
    world.wait_for_all("enforcement", |report| report.enforced).await;
}
