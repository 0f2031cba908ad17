//! Routes say which of their nodes can't serve.

use serde_json::{Value, json};

use crate::api::call;
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

fn marks(route: &Value) -> Value {
    json!([route["status"], route["down"], route["out_of_sync"]])
}

/// A route looked the same when all its nodes were down.
#[tokio::test(flavor = "multi_thread")]
async fn route_marks_nodes_that_are_down_or_out_of_sync() {
    let options = Options { count: 1, ..Options::default() }.shards(1).flags(&["--replication-factor", "2"]);
    let cluster = ControlCluster::start_with(options).await;
    let mut nodes =
        [ScriptedNode::start(&cluster, "d1", None).await, ScriptedNode::start(&cluster, "d2", None).await];
    let api = cluster.api(0);
    let until = async |expected: Value| {
        wait_for("the route", DEADLINE, async || {
            let route = api.get("/v1/route?key=a").await?.body;
            if marks(&route) == expected { Ok(route) } else { Err(route.to_string()) }
        })
        .await
    };
    let healthy = until(json!(["active", null, null])).await;
    nodes.sort_by_key(|node| healthy["primary"]["id"] != node.id().as_str());
    let (primary, replica) = (nodes[0].id(), nodes[1].id());

    nodes[1].fall_silent();
    until(json!(["degraded", [replica], [replica]])).await;
    nodes[0].fall_silent();
    let dead = until(json!(["unavailable", [primary, replica], [replica]])).await;
    assert_eq!((&dead["primary"], &dead["replicas"]), (&healthy["primary"], &healthy["replicas"]));
    let batch = call(&api, "POST", "/v1/route", Some(json!({"keys": ["a"]})), 200).await.body;
    assert_eq!(marks(&batch["routes"][0]), marks(&dead));

    let mut command = std::process::Command::new(program("ruvector-cluster"));
    let table = command.args(["route", "a", "--url", &cluster.addrs()]).output().unwrap().stdout;
    let table = String::from_utf8(table).unwrap();
    let cells: Vec<&str> = table.lines().flat_map(|line| line.split_whitespace().skip(5)).collect();
    assert_eq!(cells.join(" "), format!("STATUS DOWN OUT-OF-SYNC unavailable {primary},{replica} {replica}"));
}
