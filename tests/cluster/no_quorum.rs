//! A leader that has lost its followers serves the requests that need no quorum, and rejects the others with `no_leader`.
//! Followers of the map leave a control node that has no current leader.

use std::time::Duration;

use ruvector_cluster_protocol::control::{ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::router::Router;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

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

/// Regression: the node responded that nothing had changed, so its followers stayed, and called their maps fresh.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_control_node_ends_long_polls_and_watches_but_serves_stale_reads() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    for leads in [true, false] {
        let leader = cluster.wait_for_leader().await;
        let left = if leads { leader } else { (leader + 1) % 3 };
        let api = cluster.api(left);
        wait_for("it to be ready", DEADLINE, async || api.get("/readyz").await?.ok::<Value>()).await;
        // No change ends a wait from this revision.
        let from = "from=1000000";
        let stream = api.http().get(format!("{}/v1/watch?{from}", api.base())).send().await.unwrap();
        assert!(!stream.headers().contains_key("x-no-leader"));
        let others: Vec<usize> = (0..3).filter(|node| *node != left).collect();
        others.iter().for_each(|node| cluster.process(*node).pause());

        let poll = async |path: &str| api.get(&format!("{path}?{from}&wait_ms=45000")).await.unwrap();
        let (changes, watched, streamed) =
            tokio::join!(poll("/v1/map/changes"), poll("/v1/watch"), stream.text());
        for response in [changes, watched] {
            assert_eq!(
                (response.status, &response.body["code"]),
                (503, &json!("no_leader")),
                "leads: {leads}"
            );
        }
        assert!(streamed.unwrap().ends_with("event: no_leader\ndata: {\"revision\":1000000}\n\n"));

        let stale_poll = format!("/v1/watch?{from}&wait_ms=10&consistency=stale");
        for path in ["/v1/map?consistency=stale", &format!("/v1/map/changes?{from}"), &stale_poll] {
            let response = api.get(path).await.unwrap();
            assert_eq!((response.status, response.header("x-no-leader")), (200, Some("1")), "{path}");
        }
        let stream =
            api.http().get(format!("{}/v1/watch?consistency=stale", api.base())).send().await.unwrap();
        let streamed = stream.text().await.unwrap();
        assert!(
            streamed.starts_with("event: snapshot") && streamed.contains("event: no_leader"),
            "{streamed}"
        );
        others.iter().for_each(|node| cluster.process(*node).resume());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn router_leaves_a_removed_control_node_that_is_its_only_seed() {
    let cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let leader = cluster.wait_for_leader().await;
    let removed = (leader + 1) % 3;
    let control = ControlClient::new(ControlOptions::new(vec![cluster.addr(removed)])).unwrap();
    let router = Router::start(control, CancellationToken::new());
    assert!(router.newer_than(None, 30_000).await);

    let api = cluster.api(leader);
    let path = format!("/v1/members/n{}", removed + 1);
    let remove = async || api.send("DELETE", &path, &[("Idempotency-Key", "out")], None).await?.ok::<Value>();
    wait_for("the removal", DEADLINE, remove).await;
    let pause = async || api.post_as::<Value>("/v1/rebalance/pause", &json!({})).await;
    let paused = wait_for("a write", DEADLINE, pause).await["revision"].as_u64().unwrap();
    // A router that wasn't told would try another node after 25 s.
    assert!(router.newer_than(Some(Revision(paused - 1)), 20_000).await, "{:?}", router.freshness());
}
