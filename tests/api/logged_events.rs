//! The leader's default log has its events, at a bounded rate.

use serde_json::json;

use crate::api::call;
use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn mass_failover_is_logged_in_part_and_the_rest_is_counted() {
    let options =
        Options { count: 1, ..Options::default() }.shards(600).flags(&["--replication-factor", "2"]);
    let mut cluster = ControlCluster::start_with(options).await;
    let nodes =
        [ScriptedNode::start(&cluster, "d1", None).await, ScriptedNode::start(&cluster, "d2", None).await];
    cluster.wait_for_healthy(2).await;
    let api = cluster.api(0);
    call(&api, "POST", "/v1/rebalance/pause", None, 200).await;
    let victim = call(&api, "GET", "/v1/nodes/d1", None, 200).await.body;
    nodes[0].fall_silent();

    let log = wait_for("the count of omitted failovers", DEADLINE, async || {
        let log = cluster.process(0).log();
        let count = |line: &str| line.split_once(r#"kind="failover" omitted="#)?.1.parse::<usize>().ok();
        let (logged, omitted) =
            (log.matches("failover: ").count(), log.lines().filter_map(count).sum::<usize>());
        if omitted > 0 && json!(logged + omitted) == victim["primaries"] {
            return Ok(log);
        }
        Err(format!("{logged} logged and {omitted} omitted, of {}", victim["primaries"]))
    })
    .await;
    assert!(log.contains("data node down") && log.contains("automatic migrations are paused"), "{log}");
}
