//! A leader that has lost its followers serves the requests that need no quorum, and rejects the others with `no_leader`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, Options, wait_for};

/// An operator's probes would take a node that is cut off out of service well within this time.
const UNREADY_WITHIN: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_answers_a_write_with_no_leader() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let leader = cluster.wait_for_leader().await;
    for node in (0..cluster.len()).filter(|node| *node != leader) {
        cluster.kill(node);
    }
    // The lease of a leader that just lost its followers may still run; then the write is appended, and its outcome unknown.
    let mut codes = Vec::new();
    for _ in 0..2 {
        let answer = cluster.api(leader).post("/v1/rebalance/pause", &json!({})).await.unwrap();
        codes.push((answer.status, answer.body["code"].as_str().unwrap_or_default().to_owned()));
    }
    assert!(
        [(503, "no_leader".to_owned()), (504, "outcome_unknown".to_owned())].contains(&codes[0]),
        "{codes:?}"
    );
    assert_eq!(codes[1], (503, "no_leader".to_owned()));
}

/// It said that it was ready for as long as Raft named the last leader, which is without end.
#[tokio::test(flavor = "multi_thread")]
async fn a_control_node_that_nobody_reaches_is_not_ready_until_it_is_reached_again() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    for leads in [true, false] {
        let leader = cluster.wait_for_leader().await;
        let left = if leads { leader } else { (leader + 1) % 3 };
        let api = cluster.api(left);
        let ready = || async { api.get("/readyz").await?.ok::<Value>() };
        wait_for("it to be ready", DEADLINE, ready).await;
        let others: Vec<usize> = (0..3).filter(|node| *node != left).collect();
        others.iter().for_each(|node| cluster.process(*node).pause());
        let told = wait_for("it to say that it is not ready", UNREADY_WITHIN, async || {
            let answer = api.get("/readyz").await?;
            if answer.status == 503 { Ok(answer.body) } else { Err(answer.body.to_string()) }
        })
        .await;
        assert_eq!(told["code"], "unready", "{told}");
        let detail = told["detail"].as_str().unwrap();
        assert!(detail.contains("no quorum") || detail.contains("no leader"), "leads: {leads}, {detail}");
        others.iter().for_each(|node| cluster.process(*node).resume());
        wait_for("it to be ready again", DEADLINE, ready).await;
    }
}
