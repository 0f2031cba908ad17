//! Reads of a single node, shard or migration on followers.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::api::call;
use crate::support::http::Api;
use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

const ROWS: [&str; 3] = ["/v1/nodes/d1", "/v1/nodes/d2", "/v1/shards/3"];

/// Well before this a control node that says nothing is not given up by others.
const GIVEN_UP: Duration = Duration::from_secs(1);

/// Answers once the leader has heard of all that is soft.
async fn read(api: &Api, path: &str) -> Value {
    wait_for("an answer with what the leader heard", DEADLINE, async || {
        let answer = api.get(path).await?;
        let is_known = answer.body["size_bytes"].is_number();
        if answer.status == 200 && is_known { Ok(answer.body) } else { Err(answer.body.to_string()) }
    })
    .await
}

async fn told(api: &Api) -> u64 {
    let text = api.http().get(format!("{}/metrics", api.base())).send().await.unwrap().text().await.unwrap();
    let counted = "ruvector_cluster_http_requests_total{method=\"POST\",route=\"/v1/told\",status=\"200\"} ";
    text.lines().find_map(|line| line.strip_prefix(counted)?.parse().ok()).unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn any_control_node_answers_with_what_the_leader_heard_and_with_every_write_before() {
    let cluster = ControlCluster::start_with(Options::default().shards(4)).await;
    let mut nodes = Vec::new();
    for (name, rack) in [("d1", "r1"), ("d2", "r2"), ("d3", "r3")] {
        nodes.push(ScriptedNode::start(&cluster, name, Some(rack)).await);
    }
    cluster.wait_for_healthy(3).await;
    let leader = cluster.wait_for_leader().await;
    let follower = (0..cluster.len()).find(|node| *node != leader).unwrap();
    let (there, here) = (cluster.api(leader), cluster.api(follower));
    for path in ROWS {
        let (mut known, mut answered) = (read(&there, path).await, read(&here, path).await);
        for answer in [&mut known, &mut answered] {
            // Heartbeats go on.
            if let Some(heard) = answer.get_mut("last_heartbeat") {
                assert!(heard.is_string(), "{heard}");
                *heard = Value::Null;
            }
        }
        assert_eq!(answered, known);
    }
    for n in 0..20 {
        let labels = json!({"labels": {"n": n.to_string()}});
        call(&there, "PATCH", "/v1/nodes/d1", Some(labels), 200).await;
        let read = call(&here, "GET", "/v1/nodes/d1", None, 200).await;
        assert_eq!(read.body["labels"]["n"], n.to_string());
        assert!(read.header("etag").is_some());
    }
    // Where the leadership went over meanwhile, another one was asked.
    if cluster.leader().await == Ok(leader) {
        assert!(told(&there).await >= 20);
        let stale = call(&here, "GET", "/v1/nodes/d1?consistency=stale", None, 200).await;
        assert!(
            stale.body["size_bytes"].is_null() && stale.body["last_heartbeat"].is_null(),
            "{}",
            stale.body
        );
    }
    for path in ["/v1/nodes/d9", "/v1/shards/9"] {
        let (known, answered) =
            (call(&there, "GET", path, None, 404).await, call(&here, "GET", path, None, 404).await);
        assert_eq!(answered.body["detail"], known.body["detail"]);
    }
    // It is between control nodes alone.
    for api in [&there, &here] {
        call(api, "POST", "/v1/told", Some(json!({"rows": [{"shard": 0}]})), 404).await;
    }
}

/// They waited until it was given up, though another one led long before.
#[tokio::test(flavor = "multi_thread")]
async fn reads_move_on_from_a_leader_that_hangs_to_the_next_one() {
    // With an election timeout below `GIVEN_UP`, a busy machine may delay the election or cause a second one.
    wait_for("reads that outlast a hanging leader", DEADLINE * 2, read_while_the_leader_hangs).await;
}

async fn read_while_the_leader_hangs() -> Result<(), String> {
    let options = Options::default().shards(4).flags(&["--election-timeout", "200ms"]);
    let mut cluster = ControlCluster::start_with(options).await;
    let leader = cluster.wait_for_leader().await;
    let follower = (0..cluster.len()).find(|node| *node != leader).unwrap();
    let here = cluster.api(follower);
    here.get_as::<Value>("/v1/shards/3").await?;
    let term = cluster.view(follower).await?.term;
    let hanging = format!("n{}", leader + 1);
    cluster.process(leader).pause();
    let begun = Instant::now();
    let mut reads = JoinSet::new();
    for _ in 0..20 {
        let here = here.clone();
        reads.spawn(async move { here.get("/v1/shards/3").await.unwrap() });
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    wait_for("another leader", DEADLINE, async || {
        let leader = cluster.view(follower).await?.leader.map(|leader| leader.id);
        if leader.as_ref().is_some_and(|leader| leader.as_str() != hanging) {
            Ok(())
        } else {
            Err(format!("{leader:?}"))
        }
    })
    .await;
    let elected = begun.elapsed();
    let failed = reads.join_all().await.into_iter().find(|answer| answer.status != 200);
    let elections = cluster.view(follower).await?.term - term;
    cluster.process(leader).resume();
    if elected > GIVEN_UP * 3 / 4 || elections != 1 {
        return Err(format!("{elections} elections took {elected:?}, which proves nothing"));
    }
    assert!(failed.is_none(), "{elected:?}: {failed:?}");
    Ok(())
}
