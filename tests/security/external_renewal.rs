//! Under load, an issuer renews all certificates with new keys, and then replaces its root.
//!
//! With `RUVECTOR_CLUSTER_TEST_LONG_RENEWAL`, as in the soak, certificates last two minutes, and are renewed for ten.

use std::time::Duration;

use ruvector_cluster_local::pki::{KeyType, Pki, Request};
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_security::{Expected, REREAD_EVERY, files, now_ms};
use ruvector_cluster_witness::balancer::Retry;
use tokio::time::Instant;

use crate::security::clients::Clients;
use crate::security::external::request_for;
use crate::security::world::{World, wait_for_status};
use crate::support::{DEADLINE, wait_for};

const NODES: [&str; 6] = ["n1", "n2", "n3", "d1", "d2", "d3"];
/// The key type of each node. RSA is left out, since generating such keys would delay the renewals.
const KEYS: [KeyType; 6] =
    [KeyType::P256, KeyType::P384, KeyType::P256Sec1, KeyType::P256, KeyType::P384Sec1, KeyType::P256];

/// The issuer's schedule.
struct Schedule {
    lifetime_s: i64,
    renew_every: Duration,
    /// Longer than the lifetime, so that connections outlast the certificates with which they were opened.
    renew_for: Duration,
}

impl Schedule {
    fn from_environment() -> Self {
        let seconds = Duration::from_secs;
        if std::env::var_os("RUVECTOR_CLUSTER_TEST_LONG_RENEWAL").is_some() {
            Self { lifetime_s: 120, renew_every: seconds(60), renew_for: seconds(600) }
        } else {
            // A busy machine may delay a renewal by 15 s.
            Self { lifetime_s: 20, renew_every: seconds(5), renew_for: seconds(22) }
        }
    }
}

/// Issues each node a certificate for a new key, and waits until all use theirs.
async fn renew(world: &World, pki: &Pki, lifetime_s: i64) {
    let mut keys = Vec::new();
    for (id, key) in NODES.into_iter().zip(KEYS) {
        // Backdated by the age that a node waits for.
        let request = Request { key, from_s: -2, until_s: lifetime_s, ..request_for(id) };
        pki.issue(&request, &world.tls_dir(id));
        keys.push(world.files_of(id).read(Expected::Any, now_ms()).unwrap().info().key_sha256);
    }
    world
        .wait_for_all("the new keys", |report| {
            report.external.as_ref().is_some_and(|external| keys.contains(&external.key_sha256))
        })
        .await;
}

/// Gives all nodes these roots, and then all clients.
async fn trust_only(world: &World, roots: &[&Pki]) {
    let pem: String = roots.iter().map(|pki| pki.root_pem()).collect();
    for id in NODES {
        files::write_private(&world.tls_dir(id).join("ca.pem"), &pem).unwrap();
    }
    world
        .wait_for_all("the new roots", |report| {
            report.external.as_ref().is_some_and(|external| external.roots.len() == roots.len())
        })
        .await;
    world.run_until_ok("security refresh admin.json app.json").await;
    assert_eq!(world.access("app").ca_pem, pem);
    // Clients reread their files at this interval, and nothing reports when they have.
    tokio::time::sleep(REREAD_EVERY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_root_are_replaced_under_load_without_a_failed_request() {
    let schedule = Schedule::from_environment();
    let (mut world, old) = World::start_external(3, 3).await;
    let new = world.new_pki("successor");
    world.issue_to(&old, "n9");
    world.cluster.wait_for_healthy(3).await;
    let app = world.create("app", "admin").await;
    for node in 0..world.nodes.len() {
        wait_for_status(&world.data(node, &app), "/v1/stats", 200).await;
    }
    let clients = Clients::start(&world, Some(&app), Retry::Never);

    let end = Instant::now() + schedule.renew_for;
    while Instant::now() < end {
        let next = end.min(Instant::now() + schedule.renew_every);
        renew(&world, &old, schedule.lifetime_s).await;
        clients.assert_served("a renewal").await;
        tokio::time::sleep_until(next).await;
    }
    // The root's replacement waits for commands, so it must not race against an expiry.
    let day_s = request_for("n1").until_s;
    renew(&world, &old, day_s).await;

    trust_only(&world, &[&old, &new]).await;
    clients.assert_served("a second root").await;
    renew(&world, &new, day_s).await;
    clients.assert_served("certificates of the new root").await;
    trust_only(&world, &[&new]).await;
    clients.assert_served("the old root's removal").await;
    drop(clients);
    ControlClient::with_access(&world.access("app")).unwrap().settings().await.unwrap();

    assert!((0..3).all(|node| world.cluster.process(node).is_running() && world.nodes[node].is_alive()));
    let both_roots = [old.root_pem(), new.root_pem()].concat();
    files::write_private(&world.tls_dir("n9").join("ca.pem"), &both_roots).unwrap();
    let of_old_root = world.control(0, &world.certificate_of("n9"));
    assert!(wait_for_status(&of_old_root, "/v1/map", 401).await.contains("is not signed by"));
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_gossip_key_reaches_old_and_new_nodes() {
    let (mut world, pki) = World::start_external(1, 1).await;
    world.wait_for_page("/metrics", &["gossip_members{kind=\"data\"} 1"]).await;
    let first = world.gossip_key_of("d1").await;
    world.run("security replace-gossip-key").await.ok();
    let second = wait_for("another gossip key", DEADLINE, async || {
        let key = world.gossip_key_of("d1").await;
        if key == first { Err("the first one") } else { Ok(key) }
    })
    .await;
    world.add_external_data_nodes(&pki, 1).await;
    assert_eq!(world.gossip_key_of("d2").await, second);
    world.wait_for_page("/metrics", &["gossip_members{kind=\"data\"} 2"]).await;
}
