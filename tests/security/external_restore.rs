//! With an external CA, a control node's certificate replaces the security directory: in a recovery, and in an embedded cluster.

use std::time::Duration;

use ruvector_cluster::{Cluster, ClusterConfig, SecurityOptions};
use ruvector_cluster_local::pki::{self, Request};
use serde_json::{Value, json};

use crate::security::world::{World, wait_for_status};
use crate::support::{Api, DEADLINE, wait_for};

/// Follows docs/operating/lost-quorum.md.
#[tokio::test(flavor = "multi_thread")]
async fn lost_quorum_is_recovered_with_certificates() {
    let (mut world, pki) = World::start_external(3, 1).await;
    let app = world.create("app", "writer").await;
    let data = world.data(0, &app);
    let point = json!({"points": [{"id": "a", "vector": [1, 2, 3, 4]}]});
    wait_for("a write", DEADLINE, async || data.post_as::<Value>("/v1/vectors", &point).await).await;
    for id in ["leaked", "gone"] {
        world.issue_to(&pki, id);
    }
    world.run_until_ok("security deny tls/leaked/tls.crt").await;
    world.register_and_remove("gone").await;
    // The survivor must have applied both.
    let gone = world.control(0, &world.certificate_of("gone"));
    wait_for_status(&gone, "/v1/cluster?consistency=stale", 401).await;
    world.wait_for_roster().await;
    let gossip_key = world.gossip_key_of("d1").await;

    world.cluster.kill(1);
    world.cluster.kill(2);
    world.run_as_control("snapshot save backup.snapshot --stale").await;
    world.cluster.kill(0);
    for node in 0..3 {
        std::fs::remove_dir_all(world.cluster.data_dir(node)).unwrap();
    }
    assert_lacks_key(&std::fs::read(world.file("backup.snapshot")).unwrap(), &gossip_key);
    let flags = world.cluster.server_flags(0).join(" ");
    let restore = format!("snapshot restore backup.snapshot {flags} {}", world.flags_of("n1"));
    let steps = world.run_with(&restore, &[]).await.ok();
    assert!(steps.contains("--cert-file") && !steps.contains("--security-dir"), "{steps}");
    world.run_with(&format!("server {flags}"), &[]).await.fails(1, &["enforces security"]);
    world.spawn_external_control(0, &[]);
    world.run_as_control("cluster resume --wait").await;
    for node in [1, 2] {
        world.spawn_external_control(node, &[]);
    }

    wait_for_status(&world.cluster.any(), "/v1/map", 401).await;
    world.create_first_token().await;
    world.authenticate_as("admin");
    world.cluster.wait_for_leader().await;
    wait_for_status(&Api::new(&world.nodes[0].addr()), "/v1/stats", 401).await;
    let read = wait_for("the point", DEADLINE, async || data.get_as::<Value>("/v1/vectors/a").await).await;
    assert_eq!(serde_json::from_value::<Vec<f32>>(read["vector"].clone()).unwrap(), [1.0, 2.0, 3.0, 4.0]);
    for (id, reason) in [("leaked", "an admin has denied"), ("gone", "was removed")] {
        let refusal = wait_for_status(&world.control(0, &world.certificate_of(id)), "/v1/map", 401).await;
        assert!(refusal.contains(reason), "{refusal}");
    }
}

/// The node may have been readmitted after the backup, and may have the newest writes.
#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_needs_its_domain_and_names_a_node_that_its_backup_bars() {
    let (mut world, pki) = World::start_external(1, 0).await;
    world.issue_to(&pki, "back");
    world.register_and_remove("back").await;
    world.run_as_control("snapshot save backup.snapshot").await;
    world.cluster.kill(0);
    std::fs::remove_dir_all(world.cluster.data_dir(0)).unwrap();

    let restore = format!("snapshot restore backup.snapshot {}", world.cluster.server_flags(0).join(" "));
    pki.issue(&Request::node("control", "n1", "other.acme.test"), &world.tls_dir("other"));
    let of_other = pki::flags("other.acme.test", &world.tls_dir("other")).join(" ");
    world.run_with(&format!("{restore} {of_other}"), &[]).await.fails(1, &["the backup has vec.acme.test"]);
    world.run_with(&format!("{restore} {}", world.flags_of("n1")), &[]).await.ok();
    world.spawn_external_control(0, &[]);

    let back = world.control(0, &world.certificate_of("back"));
    let admin = world.control(0, &world.certificate_of("n1"));
    wait_for("the remedy", DEADLINE, async || {
        wait_for_status(&back, "/v1/map", 401).await;
        let health = admin.get("/v1/health").await?.body.to_string();
        if health.contains("security readmit data back") { Ok(()) } else { Err(health) }
    })
    .await;
}

fn assert_lacks_key(backup: &[u8], key: &[u8]) {
    let contains = |part: &[u8]| backup.windows(part.len()).any(|window| window == part);
    assert!(contains(b"data/gone"), "the search needs a backup that is not compressed");
    assert!(!contains(key) && !contains(json!(key).to_string().as_bytes()));
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_nodes_run_on_certificates() {
    let world = World::without_ca(2);
    let pki = world.new_pki("company");
    let mut clusters = Vec::new();
    for (node, id) in ["n1", "n2"].into_iter().enumerate() {
        world.issue_to(&pki, id);
        let config = ClusterConfig {
            node_id: id.to_owned(),
            listen_addr: world.cluster.addr(node).parse().unwrap(),
            seed_names: vec![world.cluster.addr(0), world.cluster.addr(1)],
            data_dir: Some(world.cluster.data_dir(node)),
            num_shards: 4,
            replication_factor: 2,
            failure_timeout: Duration::from_secs(20),
            ..ClusterConfig::default()
        };
        let security = SecurityOptions::with_certificates(world.files_of(id));
        clusters.push(Cluster::secure(config, security).await.unwrap());
        clusters[node].start().await.unwrap();
    }
    for cluster in &clusters {
        cluster.wait_for_stable().await.unwrap();
        assert!(!cluster.nodes().await.unwrap().is_empty());
    }
    assert_eq!(world.cluster.api(0).get("/v1/map").await.unwrap().status, 401);
    world.create_first_token().await;
    world.run_until_ok("security status").await;
    for cluster in &clusters {
        cluster.stop().await.unwrap();
    }
}
