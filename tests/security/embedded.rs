//! Control nodes within this process, with security.

use ruvector_cluster::{Cluster, ClusterConfig, SecurityOptions};
use ruvector_cluster_security::NodeKey;
use serde_json::json;

use crate::security::world::World;
use crate::support::{DEADLINE, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn embedded_nodes_need_no_token_and_no_join_token_takes_their_names() {
    let mut world = World::prepare(2).await;
    let config = |node: usize| ClusterConfig {
        node_id: format!("e{node}"),
        listen_addr: world.cluster.addr(node).parse().unwrap(),
        seed_names: vec![world.cluster.addr(0), world.cluster.addr(1)],
        data_dir: Some(world.cluster.data_dir(node)),
        num_shards: 4,
        replication_factor: 2,
        failure_timeout: std::time::Duration::from_secs(20),
        ..ClusterConfig::default()
    };
    let mut clusters = Vec::new();
    for node in 0..2 {
        clusters
            .push(Cluster::secure(config(node), SecurityOptions::new(world.file("control"))).await.unwrap());
        clusters[node].start().await.unwrap();
    }
    for cluster in &clusters {
        cluster.wait_for_stable().await.unwrap();
        assert!(!cluster.nodes().await.unwrap().is_empty());
    }
    assert_eq!(world.cluster.api(0).get("/v1/map").await.unwrap().status, 401);
    world.run_until_ok("security status").await;
    world.authenticate_as("join");
    let body = json!({"public_key_pem": NodeKey::generate().unwrap().public_pem()});
    wait_for("the refusal", DEADLINE, async || {
        let taken = world.cluster.api(0).post("/v1/nodes/e0/certificate", &body).await?;
        if taken.status == 409 { Ok(()) } else { Err(format!("{taken:?}")) }
    })
    .await;
    for cluster in &clusters {
        cluster.stop().await.unwrap();
    }
}
