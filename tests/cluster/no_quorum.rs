//! A leader that has lost its followers serves the requests that need no quorum, and rejects the others with `no_leader`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, Options, wait_for};

/// A readiness probe would take a partitioned node out of service well within this time.
const UNREADY_WITHIN: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_quorum_rejects_a_write_with_no_leader() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let leader = cluster.wait_for_leader().await;
    for node in (0..cluster.len()).filter(|node| *node != leader) {
        cluster.kill(node);
    }
    // A leader that has just lost its followers may still have its lease. It then appends the write, whose outcome is unknown.
    let mut codes = Vec::new();
    for _ in 0..2 {
        let response = cluster.api(leader).post("/v1/rebalance/pause", &json!({})).await.unwrap();
        codes.push((response.status, response.body["code"].as_str().unwrap_or_default().to_owned()));
    }
    assert!(
        [(503, "no_leader".to_owned()), (504, "outcome_unknown".to_owned())].contains(&codes[0]),
        "{codes:?}"
    );
    assert_eq!(codes[1], (503, "no_leader".to_owned()));
}

/// Regression: the node reported ready for as long as Raft named the last leader, which is forever.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_control_node_is_not_ready_until_it_is_reachable_again() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    for leads in [true, false] {
        let leader = cluster.wait_for_leader().await;
        let left = if leads { leader } else { (leader + 1) % 3 };
        let api = cluster.api(left);
        let ready = || async { api.get("/readyz").await?.ok::<Value>() };
        wait_for("it to be ready", DEADLINE, ready).await;
        let others: Vec<usize> = (0..3).filter(|node| *node != left).collect();
        others.iter().for_each(|node| cluster.process(*node).pause());
        let reported = wait_for("it to say that it is not ready", UNREADY_WITHIN, async || {
            let response = api.get("/readyz").await?;
            if response.status == 503 { Ok(response.body) } else { Err(response.body.to_string()) }
        })
        .await;
        assert_eq!(reported["code"], "unready", "{reported}");
        let detail = reported["detail"].as_str().unwrap();
        assert!(detail.contains("no quorum") || detail.contains("no leader"), "leads: {leads}, {detail}");
        others.iter().for_each(|node| cluster.process(*node).resume());
        wait_for("it to be ready again", DEADLINE, ready).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_logs_the_loss_and_the_return_of_the_quorum_once() {
    const LOST: &str = "this control node has no quorum";
    for leads in [true, false] {
        let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
        let leader = cluster.wait_for_leader().await;
        let survivor = if leads { leader } else { (leader + 1) % 3 };
        cluster.process((leader + 1) % 3).wait_for_log("following a new leader").await;
        let before = cluster.process(survivor).log().len();
        let others: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
        others.iter().for_each(|node| cluster.kill(*node));
        for line in ["a control node is not responding", LOST] {
            cluster.process(survivor).wait_for_log(line).await;
        }
        cluster.spawn(others[0]);
        cluster.process(survivor).wait_for_log("this control node has a quorum again").await;
        let log = cluster.process(survivor).log();
        assert!(log[before..].matches(LOST).count() <= 1, "{log}");
    }
}
