//! What a new leader doesn't know yet never counts as good, and an election alone changes no response.

use ruvector_cluster_protocol::wire::{Health, HealthStatus, Node, NodeStatus};
use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

/// Starts a cluster in which no data node is declared down during a test.
async fn start() -> (ControlCluster, Vec<ScriptedNode>) {
    let flags = ["--failure-timeout", "5m", "--heartbeat-interval", "300ms"].map(str::to_owned).to_vec();
    let cluster = ControlCluster::start_with(Options { flags, ..Options::default().shards(2) }).await;
    let mut nodes = Vec::new();
    for name in ["d1", "d2", "d3"] {
        nodes.push(ScriptedNode::start(&cluster, name, None).await);
    }
    cluster.wait_for_healthy(3).await;
    (cluster, nodes)
}

async fn elect_another(cluster: &ControlCluster) {
    let transfer = async || cluster.any().post_as::<Value>("/v1/leader/transfer", &json!({})).await;
    wait_for("a leadership transfer", DEADLINE, transfer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_does_not_hide_a_dead_voter() {
    let (mut cluster, _nodes) = start().await;
    cluster.kill((cluster.wait_for_leader().await + 1) % 3);
    for _ in 0..2 {
        elect_another(&cluster).await;
        for node in cluster.running() {
            let health: Health = cluster.api(node).get_as("/v1/health").await.unwrap();
            assert!(health.status != HealthStatus::Healthy && health.failures_tolerated == 0, "{health:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn election_does_not_hide_a_dead_data_node() {
    let (cluster, nodes) = start().await;
    nodes[0].fall_silent();
    let status = async || cluster.any().get_as::<Node>("/v1/nodes/d1").await.map(|node| node.status);
    wait_for("d1 to be late", DEADLINE, async || match status().await {
        Ok(NodeStatus::Suspect) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    elect_another(&cluster).await;
    // This status also keeps `nodes maintenance --wait` from counting the node's copies.
    assert_eq!(status().await, Ok(NodeStatus::Suspect));
    for path in ["/v1/health", "/v1/health?collection=default"] {
        let health: Health = cluster.any().get_as(path).await.unwrap();
        assert!(health.status == HealthStatus::Degraded && health.healthy_nodes < 3, "{health:?}");
        assert!(health.reasons.iter().any(|reason| reason.code == "nodes_unheard"), "{health:?}");
    }
    nodes[0].speak();
    cluster.wait_for_healthy(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn healthy_cluster_stays_healthy_across_an_election() {
    let (cluster, _nodes) = start().await;
    // On a busy machine, a heartbeat may take longer than the leader waits. Without that wait, no attempt would succeed.
    wait_for("a healthy first response of a new leader", DEADLINE, async || {
        elect_another(&cluster).await;
        let health: Health = cluster.any().get_as("/v1/health").await?;
        let is_unchanged = health.status == HealthStatus::Healthy && health.failures_tolerated == 1;
        if is_unchanged { Ok(()) } else { Err(format!("{health:?}")) }
    })
    .await;
}
