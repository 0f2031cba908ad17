//! Certificates that must be rejected, the keys of data nodes, and the operator's own certificate.

use ruvector_cluster_security::{Authority, Credentials, Issued, NodeKey, NodeKind, files, now_ms};
use serde_json::{Value, json};

use crate::security::world::{DAY_MS, World, api, wait_for_status};
use crate::support::{DEADLINE, wait_for};

async fn assert_refused_everywhere(world: &World, who: &Credentials, parts: &[&str]) {
    for (api, path) in [(world.control(0, who), "/v1/map"), (world.data(0, who), "/peer/v1/hello")] {
        let detail = wait_for_status(&api, path, 401).await;
        assert!(parts.iter().all(|words| detail.contains(words)), "{detail}");
    }
    assert!(!world.peer_port_responds("hello", Some(who)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_early_foreign_and_removed_certificates_are_rejected_on_every_port() {
    let world = World::start(1, 1).await;
    let ((key, valid), ours) = (world.join("x").await, world.access("admin"));
    for kind in [NodeKind::Control, NodeKind::Data] {
        let foreign =
            Authority::generate(now_ms()).unwrap().issue(kind, "x", key.public_pem(), now_ms()).unwrap();
        for (issued, parts) in [
            (
                world.issue(kind, "x", &key, now_ms() - 90 * DAY_MS),
                ["node x", "expired at", "renew the certificate"],
            ),
            (
                world.issue(kind, "x", &key, now_ms() + 2 * DAY_MS),
                ["node x", "not valid before", "set the clock"],
            ),
            (foreign, ["node x", "another cluster", "security init"]),
        ] {
            let who = Credentials::of_node(&key, &issued).unwrap();
            who.trust(&ours.trust, &ours.ca_pem).unwrap();
            assert_refused_everywhere(&world, &who, &parts).await;
        }
    }
    world.wait_for_page("/v1/security", &["data node x has a signed key but is not registered"]).await;
    let message = json!({"from": "d1", "request": {"type": "adopt", "epoch": 9, "marks": []}});
    let posed = wait_for("the data node to learn of the key", DEADLINE, async || {
        let posed = world.data(0, &valid).post("/peer/v1/shards/0/messages", &message).await?;
        if posed.status == 503 { Err(format!("{posed:?}")) } else { Ok(posed) }
    })
    .await;
    assert!(posed.status == 403 && posed.body.to_string().contains("names d1 as its sender"), "{posed:?}");
    let mistaken =
        api(&world.nodes[0].addr(), NodeKind::Control, Some(&world.holder("admin"))).get("/livez").await;
    assert!(mistaken.unwrap_err().contains("node:d1, but a control node was expected"));

    // Without capacity it gets no copy, which would keep it from being removed.
    let registration = json!({"addr": "x.invalid:1", "store_id": "s", "capacity": 0});
    world.control(0, &valid).put_as::<Value>("/v1/nodes/x", &registration).await.unwrap();
    world.cluster.any().send("DELETE", "/v1/nodes/x", &[], None).await.unwrap().ok::<Value>().unwrap();
    assert_refused_everywhere(&world, &valid, &["node:x", "not recorded"]).await;
    let renewal = json!({"public_key_pem": key.public_pem()});
    assert_eq!(world.control(0, &valid).post("/v1/nodes/x/certificate", &renewal).await.unwrap().status, 401);
}

fn stored(world: &World) -> (Value, NodeKey) {
    let stored: Value =
        serde_json::from_str(&files::read_private(&world.file("d1/security.json")).unwrap()).unwrap();
    let key = serde_json::from_value(stored["current"][0].clone()).unwrap();
    (stored, key)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recorded_key_renews_without_a_token_and_another_key_needs_a_rekeying() {
    let mut world = World::start(1, 1).await;
    world.run("tokens revoke join").await.ok();
    world.nodes[0].kill();
    let (mut file, key) = stored(&world);
    file["current"][1] = json!(world.issue(NodeKind::Data, "d1", &key, now_ms() - 200 * DAY_MS));
    files::write_private(&world.file("d1/security.json"), &file.to_string()).unwrap();
    world.nodes[0].spawn();
    world.wait_until_served().await;
    wait_for_status(&world.nodes[0].api(), "/v1/stats", 401).await;

    world.nodes[0].kill();
    world.spawn_data(0, "join");
    world.run("nodes rekey d1").await.ok();
    world.wait_for_log("d1", &["401", "revoked", "--role join"]).await;
    world.create("join", "join").await;
    let is_new =
        async || if stored(&world).1.public_pem() == key.public_pem() { Err("the old one") } else { Ok(()) };
    wait_for("a new key", DEADLINE, is_new).await;
    world.wait_until_served().await;

    world.nodes[0].kill();
    std::fs::remove_file(world.file("d1/security.json")).unwrap();
    world.spawn_data(0, "join");
    world.wait_for_log("d1", &["another key is recorded", "nodes rekey d1"]).await;
    world.run("nodes rekey d1").await.ok();
    world.wait_until_served().await;

    world.nodes[0].kill();
    let unknown = world.create("later", "reader").await;
    world.cluster.kill(0);
    world.nodes[0].spawn();
    for (who, status) in [(world.holder("admin"), 200), (world.holder("join"), 403), (unknown, 503)] {
        wait_for_status(&world.data(0, &who), "/v1/stats", status).await;
    }
}

/// Writes a certificate of a CA that simulates a company's, and returns a client that trusts only that CA.
fn write_own(world: &World, age_days: u64) -> Credentials {
    let (company, key) = (Authority::generate(now_ms()).unwrap(), NodeKey::generate().unwrap());
    let issued: Issued =
        company.issue(NodeKind::Control, "www", key.public_pem(), now_ms() - age_days * DAY_MS).unwrap();
    files::write_private(&world.file("own.pem"), &issued.certificate_pem).unwrap();
    files::write_private(&world.file("own.key"), json!(key)["private_pem"].as_str().unwrap()).unwrap();
    let client = world.holder("admin");
    client.trust(company.trust(), &company.ca_pem()).unwrap();
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_certificate_is_presented_for_other_names_and_replaced_while_serving() {
    let mut world = World::prepare(1).await;
    let (first, [pem, key]) = (write_own(&world, 80), ["own.pem", "own.key"].map(|name| world.file(name)));
    world.spawn_control(0, &["--tls-cert", pem.to_str().unwrap(), "--tls-key", key.to_str().unwrap()]);
    world.authenticate_as("admin");
    world.wait_for_page("/v1/health", &["certificate_ends", "control node n1", "--tls-cert"]).await;
    std::fs::write(&pem, &std::fs::read(&pem).unwrap()[..200]).unwrap();
    world.wait_for_page("/v1/health", &["security_files", "own.pem: contains a truncated"]).await;
    wait_for_status(&world.control(0, &first), "/v1/map", 200).await;
    wait_for_status(&world.control(0, &write_own(&world, 0)), "/v1/map", 200).await;
    world.wait_for_all("no fault", |report| report.fault.is_none()).await;
}
