//! Running clusters move to an external CA, from the built-in one and from no security at all.

use ruvector_cluster_local::pki::Pki;
use ruvector_cluster_security::{CaPhase, NodeKey, REREAD_EVERY};
use ruvector_cluster_witness::balancer::Retry;
use serde_json::{Value, json};

use crate::security::clients::Clients;
use crate::security::external::TRUST;
use crate::security::transition::{restart_all, restart_control};
use crate::security::world::{World, wait_for_status};
use crate::support::process::program;
use crate::support::{DEADLINE, DataNode, Decisions};

fn issue_to_all(world: &World) -> Pki {
    let pki = world.new_pki("company");
    for id in ["n1", "n2", "n3", "d1", "d2", "d3"] {
        world.issue_to(&pki, id);
    }
    pki
}

fn spawn_control_with_certificate(world: &mut World, node: usize) {
    world.spawn_external_control(node, &[]);
}

fn spawn_control_with_both(world: &mut World, node: usize) {
    let dir = world.file("control");
    world.spawn_external_control(node, &["--security-dir", dir.to_str().unwrap()]);
}

fn spawn_data_with_both(world: &mut World, node: usize) {
    let flags = flags_with_both(world, world.nodes[node].name());
    let flags: Vec<&str> = flags.split(' ').collect();
    world.nodes[node].spawn_program(&program("vector-node"), &flags);
}

fn flags_with_both(world: &World, id: &str) -> String {
    format!("{} --access {}", world.flags_of(id), world.file("join.json").display())
}

/// Returns the command of `ca_move_unfinished` once it contains `word`, without the program's name.
async fn remedy(world: &World, word: &str) -> String {
    let finding = world.wait_for_remedy("ca_move_unfinished", word).await;
    finding.remedy.strip_prefix("ruvector-cluster ").unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn built_in_cluster_moves_without_failed_requests() {
    let mut world = World::start(3, 3).await;
    let pki = issue_to_all(&world);
    world.cluster.wait_for_healthy(3).await;
    let forgotten = world.create("forgotten", "reader").await;
    let app = world.create("app", "admin").await;
    world.wait_for_roster().await;
    let clients = Clients::start(&world, Some(&app), Retry::Once);
    world.run("security move").await.fails(1, &["--trust"]);
    restart_all(&mut world, &clients, spawn_control_with_both, spawn_data_with_both).await;

    let mut decisions = Decisions::make(&world.cluster, |id| {
        let mut node = DataNode::prepare(&world.cluster, id);
        node.spawn_program(&program("vector-node"), &["--access", world.file("join.json").to_str().unwrap()]);
        node
    })
    .await;
    for spare in &mut decisions.spares {
        world.issue_to(&pki, spare.name());
        let flags = flags_with_both(&world, spare.name());
        spare.stop().await;
        spare.spawn_program(&program("vector-node"), &flags.split(' ').collect::<Vec<_>>());
    }
    decisions.assert_advice(&world.cluster, "ca_move_unfinished").await;
    world.run_until_ok(&remedy(&world, "security move").await).await;
    world.wait_for_all("the move", |report| report.phase == CaPhase::Moving).await;
    clients.assert_served("the move").await;

    world.run_until_ok("security refresh admin.json app.json").await;
    assert_eq!(world.access("app").trust.to_string(), TRUST);
    // Clients reread their files at this interval, and nothing reports when they have.
    tokio::time::sleep(REREAD_EVERY).await;
    clients.assert_served("the refresh").await;

    let finish = remedy(&world, "--finish").await;
    decisions.assert_advice(&world.cluster, "ca_move_unfinished").await;
    wait_for_status(&world.control(0, &forgotten), "/v1/map", 200).await;
    world.wait_for_page("/v1/security", &["token:forgotten", "security refresh"]).await;
    world.run(&finish).await.fails(1, &["--anyway"]);
    // Old access files stay listed for a minute. The next test finishes without this option.
    world.run_until_ok(&format!("{finish} --anyway")).await;
    world.wait_for_all("the end of the move", |report| report.phase == CaPhase::External).await;
    clients.assert_served("the end of the move").await;
    assert!(world.control(0, &forgotten).get("/v1/map").await.is_err());

    std::fs::remove_dir_all(world.file("control")).unwrap();
    restart_control(&mut world, 0, spawn_control_with_certificate).await;
    world.nodes[0].stop().await;
    world.spawn_external_data(0);
    world.wait_until_served().await;
    clients.assert_served("restarts without the built-in CA").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_commands_move_a_cluster_once_all_ids_are_labels() {
    let mut world = World::start(1, 0).await;
    world.issue_to(&world.new_pki("company"), "n1");
    let registration = json!({"addr": "127.0.0.1:1", "store_id": "s", "capacity": 0});
    let (_, of_node) = world.join("Old_Node").await;
    let api = world.control(0, &of_node);
    api.put_as::<Value>("/v1/nodes/Old_Node", &registration).await.unwrap();
    world.cluster.process(0).stop(DEADLINE).await;
    world.cluster.forget(0);
    let start = format!("server {} --security-dir control", world.cluster.server_flags(0).join(" "));
    let refused = world.run(&format!("{start} {}", world.flags_of("n1"))).await;
    assert!(refused.code != 0 && refused.stderr.contains("Old_Node"), "{refused:?}");

    world.spawn_control(0, &[]);
    world.cluster.wait_for_leader().await;
    let removal = world.cluster.any().send("DELETE", "/v1/nodes/Old_Node", &[], None).await;
    removal.unwrap().ok::<Value>().unwrap();
    restart_control(&mut world, 0, spawn_control_with_both).await;

    // From the move on, a token with the built-in CA would count as an old access file. So these commands use a certificate.
    let begin = remedy(&world, "security move").await;
    world.run_as_control(&begin).await;
    let key = json!({"public_key_pem": NodeKey::generate().unwrap().public_pem()});
    let as_control = world.control(0, &world.certificate_of("n1"));
    let signed = as_control.send("POST", "/v1/nodes/late/certificate", &[], Some(&key)).await.unwrap();
    assert_eq!(signed.status, 409, "the built-in CA admits no node once the move has begun");
    world.run_as_control("security refresh admin.json").await;
    world.authenticate_as("admin");
    // This command ends the CA of its own connection, and must still get its response.
    let finish = remedy(&world, "--finish").await;
    world.run_until_ok(&format!("{finish} --security-dir control")).await;
    world.wait_for_all("the end of the move", |report| report.phase == CaPhase::External).await;
    let health = world.cluster.any().get("/v1/health").await.unwrap().body.to_string();
    assert!(!health.contains("ca_move_unfinished"), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn open_cluster_moves_without_failed_requests() {
    let mut world = World::without_ca(3);
    issue_to_all(&world);
    for node in 0..3 {
        world.cluster.spawn(node);
        world.nodes.push(DataNode::start(&world.cluster, &format!("d{}", node + 1), None));
    }
    world.cluster.wait_for_healthy(3).await;
    let clients = Clients::start(&world, None, Retry::Once);
    clients.assert_served("the start").await;
    restart_all(&mut world, &clients, spawn_control_with_certificate, World::spawn_external_data).await;

    world.create_first_token().await;
    world.authenticate_as("admin");
    let admin = world.holder("admin");
    world.wait_for_roster().await;
    world.run("security enforce").await.fails(1, &["without TLS", "--anyway"]);
    clients.switch_to(&world, &admin);
    clients.assert_served("the switch to TLS").await;
    // The plaintext clients stay listed for a minute.
    world.run("security enforce --anyway").await.ok();
    world.wait_for_all("enforcement", |report| report.enforced).await;
    clients.assert_served("enforce").await;
    assert_eq!(world.nodes[0].api().get("/v1/stats").await.unwrap().status, 401);
    assert!(!world.peer_port_responds("hello", None).await);
    world.wait_for_page("/metrics", &["gossip_members{kind=\"data\"} 3"]).await;
}
