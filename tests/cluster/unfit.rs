//! Every control node reports the nodes that are dead, or that run but can't serve. Such nodes lose their primary roles.

use ruvector_cluster_protocol::wire::{
    CopyFault, Explanation, FailingCopy, Health, HealthStatus, Member, MemberRole, Node, NodeStatus, Trouble,
    UnreachableNode,
};
use serde_json::{Value, json};

use crate::support::ports::PortPair;
use crate::support::process::{Process, program};
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, ScriptedNode, wait_for};

async fn with_data_nodes(count: usize) -> (ControlCluster, Vec<ScriptedNode>) {
    let cluster = ControlCluster::start_with(Options::default().shards(12)).await;
    let mut nodes = Vec::new();
    for n in 1..=count {
        nodes.push(ScriptedNode::start(&cluster, &format!("d{n}"), None).await);
    }
    cluster.wait_for_healthy(count as u64).await;
    (cluster, nodes)
}

/// Waits until every control node reports an unhealthy cluster, with a reason that has this code and contains all these parts.
async fn wait_until_named(cluster: &ControlCluster, code: &str, parts: &[&str]) {
    for node in cluster.running() {
        wait_for(&format!("n{} to name {parts:?}", node + 1), DEADLINE, async || {
            let health: Health = cluster.api(node).get_as("/v1/health").await?;
            let is_meant = |detail: &str| parts.iter().all(|part| detail.contains(part));
            let is_named =
                health.reasons.iter().any(|reason| reason.code == code && is_meant(&reason.detail));
            let is_reported = is_named && health.status != HealthStatus::Healthy;
            if is_reported { Ok(()) } else { Err(format!("{health:?}")) }
        })
        .await;
    }
}

async fn wait_until_it_leads_nothing(cluster: &ControlCluster, name: &str) {
    wait_for(&format!("{name} to lead nothing"), DEADLINE, async || {
        let node: Node = cluster.any().get_as(&format!("/v1/nodes/{name}")).await?;
        if node.primaries == 0 { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_full_disk_loses_its_primaries_and_is_reported_until_it_has_space() {
    let (cluster, nodes) = with_data_nodes(3).await;
    cluster.any().post_as::<Value>("/v1/rebalance/pause", &json!({})).await.unwrap();
    let mut trouble = Trouble::default();
    let copy = |shard| FailingCopy { shard, cause: CopyFault::DiskFull, detail: "no space left".to_owned() };
    trouble.failing = nodes[0].assigned().into_keys().map(copy).collect();
    nodes[0].tell_trouble(trouble);
    wait_until_it_leads_nothing(&cluster, "d1").await;
    wait_until_named(&cluster, "copies_failing", &["d1", "no space left", "free disk space"]).await;
    for node in cluster.running() {
        let reported: Explanation = cluster.api(node).get_as("/v1/shards/0/explain").await.unwrap();
        assert!(reported.summary.contains("d1 has a full disk"), "{}", reported.summary);
    }
    nodes[0].tell_trouble(Trouble::default());
    let healthy: Health = cluster.any().get_as("/v1/health?wait_for=healthy&wait_ms=30000").await.unwrap();
    let codes: Vec<&str> = healthy.reasons.iter().map(|reason| reason.code.as_str()).collect();
    assert_eq!((healthy.status, codes), (HealthStatus::Healthy, vec!["rebalancing_paused"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_node_loses_its_primaries_and_is_reported() {
    let (cluster, nodes) = with_data_nodes(4).await;
    let mut trouble = Trouble::default();
    trouble.unreachable = vec![UnreachableNode {
        node: nodes[1].id().clone(),
        addr: "d2.invalid:1".to_owned(),
        detail: "no answer".to_owned(),
    }];
    for reporter in [0, 2, 3] {
        nodes[reporter].tell_trouble(trouble.clone());
    }
    wait_until_it_leads_nothing(&cluster, "d2").await;
    wait_until_named(&cluster, "nodes_unreachable", &["d2", "no answer", "check the address"]).await;
    let node: Node = cluster.any().get_as("/v1/nodes/d2").await.unwrap();
    assert_eq!(node.status, NodeStatus::Alive);
}

/// The new leader has never had contact with either of them.
#[tokio::test(flavor = "multi_thread")]
async fn control_nodes_that_died_with_the_leader_are_reported_after_five_seconds() {
    let options = Options::default().shards(1).flags(&["--max-voters", "3"]);
    let mut cluster = ControlCluster::start_with(options).await;
    let learner = cluster.add();
    cluster.spawn(learner);
    wait_for("the fourth to be a learner", DEADLINE, async || {
        let list = cluster.api(0).get("/v1/members").await?;
        let members: Vec<Member> =
            serde_json::from_value(list.body["members"].clone()).map_err(|e| e.to_string())?;
        let is_learner =
            |member: &Member| member.role == MemberRole::Learner && member.last_contact_ms.is_some();
        if members.len() == 4 && members.iter().any(is_learner) {
            Ok(())
        } else {
            Err(format!("{members:?}"))
        }
    })
    .await;
    let leader = cluster.wait_for_leader().await;
    cluster.kill(learner);
    cluster.kill(leader);
    let names = [format!("n{}", leader + 1), format!("n{} (a learner)", learner + 1)];
    let successor = cluster.api(cluster.wait_for_leader().await);
    wait_for("the new leader to count five seconds of silence", DEADLINE, async || {
        let list: Value = successor.get_as("/v1/members").await?;
        let silence_ms = |node: usize| list["members"][node]["last_contact_ms"].as_u64();
        if silence_ms(leader).min(silence_ms(learner)) >= Some(5_000) {
            Ok(())
        } else {
            Err(list.to_string())
        }
    })
    .await;
    for node in cluster.running() {
        let health: Health = cluster.api(node).get_as("/v1/health").await.unwrap();
        let gone = health.reasons.iter().find(|reason| reason.code == "control_nodes_gone");
        assert!(gone.is_some_and(|gone| names.iter().all(|name| gone.detail.contains(name))), "{health:?}");
        assert_ne!(health.status, HealthStatus::Healthy);
        assert_eq!(health.failures_tolerated, 0, "{health:?}");
    }
}

/// Regression: the node's databases had other dimensions. All other copies rejected a vector that was written through it, and
/// then counted as lost.
#[tokio::test(flavor = "multi_thread")]
async fn data_node_with_other_dimensions_gets_no_copy_and_harms_none() {
    let cluster = ControlCluster::start_with(Options::default().shards(4)).await;
    let nodes: Vec<DataNode> = (1..=3).map(|n| DataNode::start(&cluster, &format!("d{n}"), None)).collect();
    cluster.wait_for_healthy(3).await;
    for n in 0..20 {
        wait_for("a write", DEADLINE, async || {
            nodes[0].write(&format!("k{n}"), [1.0, n as f32, 0.0, 0.0]).await
        })
        .await;
    }
    let other = DataNode::start_for(8, &cluster, "d4");
    let long = json!({"points": [{"id": "long", "vector": [1, 2, 3, 4, 5, 6, 7, 8]}]});
    let refused =
        wait_for("an answer", DEADLINE, async || other.api().post("/v1/vectors", &long).await).await;
    assert!(refused.status >= 500, "{}", refused.body);
    let parts = ["d4", "configured for vectors of 8 dimensions, but other nodes for vectors of 4 dimensions"];
    wait_until_named(&cluster, "nodes_unreachable", &parts).await;
    wait_for("no copy on it", DEADLINE, async || {
        let node: Node = cluster.any().get_as("/v1/nodes/d4").await?;
        if node.shards.is_empty() { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;
    for n in 0..20 {
        let read = async || nodes[n % 3].read(&format!("k{n}")).await;
        wait_for("what was written", DEADLINE, read).await;
    }
    // A client with an outdated map gets an error that says that this is another node.
    let path = "/v1/vectors/k0";
    for (name, value, status) in
        [("x-node-id", "d1", 200), ("x-node-id", "d9", 421), ("x-cluster-id", "another", 421)]
    {
        let response = nodes[0].api().send("GET", path, &[(name, value)], None).await.unwrap();
        assert_eq!(response.status, status, "{name}: {value}");
    }
}

/// Regression: a proxy's response with any status counted as a response of the node.
#[tokio::test(flavor = "multi_thread")]
async fn node_behind_a_failing_proxy_counts_as_unreachable() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }.shards(6)).await;
    let _nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None));
    cluster.wait_for_healthy(3).await;
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (advertise, ports) = (proxy.local_addr().unwrap().to_string(), PortPair::reserve());
    tokio::spawn(
        axum::serve(proxy, axum::Router::new().fallback(async || http::StatusCode::BAD_GATEWAY))
            .into_future(),
    );
    let folder = cluster.folder().join("d4");
    let args = [
        "--node-id=d4".to_owned(),
        "--dimensions=4".to_owned(),
        format!("--listen={}", ports.addr()),
        format!("--advertise={advertise}"),
        format!("--coordinators={}", cluster.addrs()),
        format!("--data-dir={}", folder.display()),
    ];
    let _hidden = Process::spawn("d4", &program("vector-node"), &args, &folder.with_extension("log"));
    wait_until_named(&cluster, "nodes_unreachable", &["d4", "502"]).await;
    wait_until_it_leads_nothing(&cluster, "d4").await;
}
