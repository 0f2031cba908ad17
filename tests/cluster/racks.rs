//! While there are enough racks, losing one rack would cost each shard at most one copy. This is checked at every revision that a
//! watch delivers.

use ruvector_cluster_check::racks::RackWatch;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::{Health, HealthStatus, Intent, MapShard, Node, NodeStatus};
use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, Watcher, wait_for};

const RACKS: [&str; 3] = ["r1", "r2", "r3"];

async fn wait_for_rest(cluster: &ControlCluster, nodes: u64) -> Revision {
    wait_for("a healthy cluster without migrations", DEADLINE * 2, async || {
        let health: Health = cluster.any().get_as("/v1/health").await?;
        let active = cluster.any().get("/v1/migrations?active=true").await?;
        let idle = active.body["migrations"].as_array().is_some_and(Vec::is_empty);
        let is_at_rest = health.status == HealthStatus::Healthy && health.healthy_nodes == nodes && idle;
        if !is_at_rest {
            return Err(format!("{health:?}, {}", active.body));
        }
        active.number("x-cluster-revision").map(Revision).ok_or_else(|| "no revision".to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_planned_change_leaves_more_than_one_copy_to_a_single_rack() {
    let cluster = ControlCluster::start_with(Options::default().shards(24)).await;
    let watcher = Watcher::start(&cluster).await;
    let mut nodes = Vec::new();
    for n in 0..6 {
        nodes.push(ScriptedNode::start(&cluster, &format!("d{n}"), Some(RACKS[n % 3])).await);
    }
    wait_for_rest(&cluster, 6).await;

    // A node joins, and takes its share.
    nodes.push(ScriptedNode::start(&cluster, "d6", Some("r1")).await);
    wait_for("the new node to hold copies", DEADLINE, async || {
        let node: Node = cluster.any().get_as("/v1/nodes/d6").await?;
        if node.shards.is_empty() { Err("none yet") } else { Ok(()) }.map_err(str::to_owned)
    })
    .await;
    wait_for_rest(&cluster, 7).await;

    // A node is drained until it is empty.
    cluster.any().post_as::<Value>("/v1/nodes/d1/drain", &json!({})).await.unwrap();
    wait_for("the drained node to be empty", DEADLINE, async || {
        let node: Node = cluster.any().get_as("/v1/nodes/d1").await?;
        let is_done = node.intent == Intent::Drained && node.shards.is_empty();
        if is_done { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;

    // A node dies: its primaries move, and it comes back before anything is rebuilt.
    let silent = &nodes[2];
    silent.fall_silent();
    wait_for("the silent node to be down", DEADLINE, async || {
        let node: Node = cluster.any().get_as("/v1/nodes/d2").await?;
        if node.status == NodeStatus::Down { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;
    wait_for("its primaries to move", DEADLINE, async || {
        let map = cluster.map().await;
        let left = map.shards.iter().filter(|shard| shard.primary.as_ref() == Some(silent.id())).count();
        if left == 0 { Ok(()) } else { Err(left) }
    })
    .await;
    silent.speak();
    let end = wait_for_rest(&cluster, 7).await;

    let seen = watcher.up_to(end).await;
    assert!(seen.wrong.is_empty(), "{:?}", seen.wrong);
    let start = seen.start.as_ref().expect("the watch began with a map");
    let mut racks = RackWatch::default();
    racks.begin(start);
    seen.events.iter().for_each(|event| racks.take(event));
    racks.check_final_placement();
    assert_eq!(racks.violations, []);
    assert!(racks.revisions > 30, "only {} revisions were watched", racks.revisions);
    let map = cluster.map().await;
    let is_placed = |shard: &&MapShard| shard.primary.is_some() && shard.replicas.len() == 2;
    assert_eq!(map.shards.iter().filter(is_placed).count(), 24, "{:?}", map.shards);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_changed_rack_while_it_has_copies_to_move() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }.shards(12)).await;
    let mut nodes = Vec::new();
    for n in 0..4 {
        nodes.push(ScriptedNode::start(&cluster, &format!("d{n}"), Some(RACKS[n % 3])).await);
    }
    wait_for_rest(&cluster, 4).await;
    let api = cluster.any();
    api.post_as::<Value>("/v1/rebalance/pause", &json!({})).await.unwrap();
    let reason_in = async |rack: &str| {
        api.send("PATCH", "/v1/nodes/d0", &[], Some(&json!({"rack": rack})))
            .await
            .unwrap()
            .ok::<Value>()
            .unwrap();
        let health: Health = api.get_as("/v1/health").await.unwrap();
        health.reasons.into_iter().find(|reason| reason.code == "place_changed").map(|reason| reason.detail)
    };
    let detail = reason_in("r2").await.unwrap();
    for part in ["d0 was in no zone, rack r1, and is in no zone, rack r2", "still to move"] {
        assert!(detail.contains(part), "{detail}");
    }
    assert_eq!(reason_in("r1").await, None);
}
