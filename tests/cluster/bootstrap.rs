//! Three control nodes bootstrap one cluster, whichever starts first, but only once all three are running.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::wire::MemberRole;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{ControlCluster, DEADLINE, Options, wait_for};

async fn bootstraps_in_order(order: [usize; 3]) {
    let mut cluster = ControlCluster::prepare(Options::default());
    let (last, first) = order.split_last().unwrap();
    for node in first {
        cluster.spawn(*node);
        let api = cluster.api(*node);
        wait_for("the process to answer", DEADLINE, async || {
            api.get("/livez").await?.ok::<serde_json::Value>()
        })
        .await;
        let ready = api.get("/readyz").await.unwrap();
        assert_eq!(ready.status, 503, "ready without a cluster: {}", ready.body);
    }
    cluster.spawn(*last);
    cluster.wait_for_leader().await;

    let mut ids = BTreeSet::new();
    for node in 0..cluster.len() {
        let view = cluster.view(node).await.unwrap();
        ids.insert((view.cluster_id.clone(), view.generation));
        assert_eq!(view.members.len(), 3, "{view:?}");
        assert!(view.members.iter().all(|member| member.role == MemberRole::Voter), "{view:?}");
        assert_eq!(view.num_shards, 16);
    }
    assert_eq!(ids.len(), 1, "two clusters: {ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_may_start_first() {
    bootstraps_in_order([0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_node_may_start_first() {
    bootstraps_in_order([1, 2, 0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_third_node_may_start_first() {
    bootstraps_in_order([2, 1, 0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_members_with_different_settings_name_them_and_form_no_cluster() {
    let mut cluster = ControlCluster::prepare(Options::default());
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.spawn_with(2, &["--replication-factor", "2"]);
    wait_for("the differing setting to be named", DEADLINE, async || {
        let logs: Vec<String> = (0..3).map(|node| cluster.process(node).log()).collect();
        let names = |log: &String| log.contains("replication_factor") || log.contains("replication-factor");
        if logs.iter().any(names) { Ok(()) } else { Err(logs.join("----\n")) }
    })
    .await;
    wait_for("an answer that names it, too", DEADLINE, async || {
        let ready = cluster.api(2).get("/readyz").await?;
        let names = ready.status == 503 && ready.body.to_string().contains("flags disagree");
        if names { Ok(()) } else { Err(ready.body.to_string()) }
    })
    .await;
    for node in 0..3 {
        let view = cluster.view(node).await;
        let leads = view.as_ref().is_ok_and(|view| view.leader.is_some());
        assert!(!leads, "a cluster was formed: {view:?}");
    }
}

/// The newest command version takes effect once all control nodes have reported their build (docs/operating/upgrading.md).
#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_enables_the_command_version_of_its_build() {
    let cluster = ControlCluster::start(3).await;
    wait_for("the event `upgraded`", DEADLINE, async || {
        let response: Value = cluster.any().get_as("/v1/events?limit=1000").await?;
        let mut events = response["events"].as_array().into_iter().flatten();
        if events.any(|event| event["kind"] == "upgraded") { Ok(()) } else { Err(response.to_string()) }
    })
    .await;
}

/// Regression: the response named no cluster, so a client of the cluster that had this address before would have accepted it.
#[tokio::test(flavor = "multi_thread")]
async fn response_names_a_cluster_that_was_bootstrapped_during_its_request() {
    let mut cluster = ControlCluster::prepare(Options::default());
    cluster.spawn(0);
    let api = cluster.api(0);
    wait_for("the process to answer", DEADLINE, async || api.get("/livez").await?.ok::<Value>()).await;
    let body = r#"{"keys": []}"#;
    let head = format!(
        "POST /v1/route HTTP/1.1\r\nhost: n1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();

    cluster.spawn(1);
    cluster.spawn(2);
    let view = wait_for("the bootstrap", DEADLINE, async || cluster.view(0).await).await;
    stream.write_all(body.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains(&format!("x-cluster-id: {}", view.cluster_id)), "{response}");
}
