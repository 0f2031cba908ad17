use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn dead_data_node_is_reported_and_its_remedies_restore_health() {
    let mut world = World::start(1, 4).await;
    let name = world.json("shards show 0").await["primary"].as_str().unwrap().to_owned();
    world.nodes.iter_mut().find(|node| node.name() == name).unwrap().kill();
    world
        .until(
            "status",
            3,
            &["DEGRADED", &format!("data nodes down: {name}"), "ruvector-cluster nodes drain"],
        )
        .await;
    world.until("health --wait --timeout 3s", 3, &["nodes_down", "stopped waiting"]).await;
    world
        .until(
            &format!("events --kind failover --node {name}"),
            0,
            &[&format!("shard 0: {name} does not respond")],
        )
        .await;
    wait_for("the log and the metrics", DEADLINE, async || {
        let all =
            world.cluster.process(0).log() + &world.cluster.any().get("/metrics").await?.body.to_string();
        let parts = [&format!("data node down: the lease of {name}"), "failover: ", "health_reason{code"];
        if parts.iter().all(|part| all.contains(part)) && !all.contains("failovers_total 0") {
            Ok(())
        } else {
            Err(all)
        }
    })
    .await;
    // First it is drained, and then removed.
    world.run_remedy("nodes_down").await;
    world.until("health", 0, &["notice [nodes_down]"]).await;
    world.run_remedy("nodes_down").await;
    world.until("health --wait", 0, &["3 of 3 data nodes"]).await;
    world.run(&format!("nodes remove {name}"), 0, &["is removed"]).await;
    world.run("nodes remove d9", 1, &["no node d9"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_drain_is_explained_survives_ctrl_c_and_ends_with_its_remedy() {
    let world = World::start(3, 4).await;
    world.until("rebalance pause", 0, &[]).await;
    world
        .until(
            "status",
            0,
            &["HEALTHY", "rebalancing_paused", "by client from 127.0.0.1", "Migrations: none"],
        )
        .await;
    let name = world.json("shards show 0").await["primary"].as_str().unwrap().to_owned();
    world.until(&format!("nodes drain {name} --dry-run"), 0, &["Nothing was started"]).await;
    let mut waiting = world.spawn(&format!("nodes drain {name} --wait"));
    let mut stderr_lines = BufReader::new(waiting.stderr.take().unwrap());
    read_until(&mut stderr_lines, "is stalled: automatic migrations are paused").await;
    kill_process(Pid::from_raw(waiting.id().unwrap().try_into().unwrap()).unwrap(), Signal::INT).unwrap();
    read_until(&mut stderr_lines, "the drain continues").await;
    assert_eq!(waiting.wait().await.unwrap().code(), Some(3));
    for node in world.cluster.running() {
        world
            .until(
                &format!("nodes show {name} --url {}", world.cluster.addr(node)),
                0,
                &[": 0 of ", "stalled"],
            )
            .await;
    }
    world.run_remedy("drain_stalled").await;
    world.until(&format!("nodes drain {name} --wait"), 0, &["it is safe to stop it"]).await;
    assert_eq!(world.until(&format!("shards list --node {name} -o name"), 0, &[]).await, "");
    world.until(&format!("shards explain 7 --node {name}"), 0, &["Why it is not on", "drained"]).await;
    world.until("events --kind drain", 0, &["schedulable -> draining", "node_drained"]).await;
    world.until(&format!("nodes undrain {name}"), 0, &[]).await;
    world.until(&format!("nodes maintenance {name} 30m --wait"), 0, &["no primaries"]).await;
    world.until("nodes list", 0, &["maintenance until 2"]).await;
    assert_eq!(world.json(&format!("nodes maintenance {name} end")).await["maintenance_until"], json!(null));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_came_back_in_another_rack_is_named_although_nothing_has_to_move() {
    let mut world = World::start(1, 3).await;
    let odd = "-it's $(a) rack";
    world.until(r#"nodes set d1 --rack="-it's \$(a) rack""#, 0, &[odd]).await;
    world.nodes[0].stop().await;
    world.nodes[0].spawn_program(&program("vector-node"), &["--rack", "r9"]);
    world.until("status", 0, &["place_changed", "is in no zone, rack r9"]).await;
    assert_eq!(world.until("nodes list --rack r9 -o name", 0, &[]).await, "d1\n");
    assert_eq!(world.until("shards list --rack r9 -o name", 0, &[]).await.lines().count(), 8);
    assert_eq!(world.until("shards list --rack r9 --zone z -o name", 0, &[]).await, "");
    world.until("nodes set d1 --label confirms=nothing", 0, &[]).await;
    world.run_remedy("place_changed").await;
    world.reason("place_changed", false).await;
    assert_eq!(world.json("nodes show d1").await["rack"], odd);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_counts_each_vector_once_through_any_control_node() {
    let world = World::start(3, 3).await;
    world.until("status", 0, &["Vectors: 0\n"]).await;
    for id in ["a", "b", "c", "d", "e"] {
        wait_for("a write", DEADLINE, async || world.nodes[0].write(id, [1.0; 4]).await).await;
    }
    for node in world.cluster.running() {
        let url = format!("--url {}", world.cluster.addr(node));
        world.until(&format!("status {url}"), 0, &["Vectors: 5\n", "VECTORS"]).await;
        // Each of the three nodes has a copy of every shard.
        world.until(&format!("nodes show d2 {url}"), 0, &["vectors:   5\n"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watermark_applies_to_a_disk_without_a_configured_capacity() {
    let world = World::start(1, 3).await;
    let node = world.json("nodes show d1").await;
    assert!(node["disk_total_bytes"].as_u64() > node["disk_free_bytes"].as_u64(), "{node}");
    // A scripted node reports its disk as the library does, so the figures are the same on any machine.
    let api = world.cluster.any();
    let joined: Value = api
        .put_as("/v1/nodes/full", &json!({"addr": "127.0.0.1:1", "store_id": "s", "capacity": 0}))
        .await
        .unwrap();
    let beat = json!({"incarnation": joined["incarnation"], "installed_revision": joined["revision"], "disk_total_bytes": 1000, "disk_free_bytes": 50});
    wait_for("the notice", DEADLINE, async || {
        api.post_as::<Value>("/v1/nodes/full/heartbeat", &beat).await?;
        world.attempt("status", 0, &["notice [disk_watermark]", "full (95% of 1000 B)"]).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_node_without_a_lease_is_ready_only_if_it_keeps_serving() {
    let mut world = World::start(1, 3).await;
    let api = world.nodes[0].api();
    let responses = async |status: u16| {
        wait_for("the probe", DEADLINE, async || {
            let response = api.get("/readyz").await?;
            if response.status == status { Ok(()) } else { Err(format!("{response:?}")) }
        })
        .await;
    };
    responses(200).await;
    world
        .until(
            &format!("status --url {}", world.nodes[0].addr()),
            4,
            &["not the client port of a control node"],
        )
        .await;
    let has_lease = async |value: u8| {
        wait_for("the lease", DEADLINE, async || {
            let metrics = api.get("/metrics").await?.body.to_string();
            if metrics.contains(&format!("node_has_lease {value}")) { Ok(()) } else { Err(metrics) }
        })
        .await;
    };
    world.cluster.kill(0);
    has_lease(0).await;
    responses(200).await;
    world.cluster.spawn(0);
    world.until("settings set without_quorum=stop", 0, &[]).await;
    has_lease(1).await;
    // A node learns the setting from the response to its next heartbeat, and sends one heartbeat at a time.
    for _ in 0..2 {
        let last = world.json("nodes show d1").await["last_heartbeat"].clone();
        wait_for("a heartbeat", DEADLINE, async || {
            let now = world.json("nodes show d1").await["last_heartbeat"].clone();
            if now == last { Err(now.to_string()) } else { Ok(()) }
        })
        .await;
    }
    world.cluster.kill(0);
    responses(503).await;
    has_lease(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_node_of_the_same_shards_is_not_called_safe_to_stop() {
    let mut world = World::start(1, 3).await;
    world.until("nodes maintenance d1 30m --wait", 0, &["it is safe"]).await;
    world
        .until("nodes maintenance d2 30m --wait --timeout 4s", 3, &["d2 waits for its turn; d1 has its turn"])
        .await;
    world.nodes[0].kill();
    let printed =
        world.until("health", 3, &["[nodes_down]", "[shards_degraded]", "notice [in_maintenance]"]).await;
    assert!(!printed.contains("add data nodes") && !printed.contains("lower"), "{printed}");
    let metrics = world.cluster.any().get("/metrics").await.unwrap().body;
    for series in ["data_node_in_maintenance{node=\"d1\"} 1", "health_reason_planned{code=\"nodes_down\"} 1"]
    {
        assert!(metrics.as_str().unwrap().contains(series), "{series} is missing in {metrics}");
    }
    world.run_remedy("in_maintenance").await;
    // A drain would be refused, so it is no remedy.
    assert_eq!(
        world.reason("nodes_down", true).await.unwrap()["remedy"],
        "ruvector-cluster health --wait healthy"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_opens_although_all_its_disks_are_over_the_watermark() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }.shards(8)).await;
    let mut world = World { cluster, nodes: Vec::new() };
    world.until("rebalance policy set disk_watermark=0.001", 0, &[]).await;
    world.nodes = ["d1", "d2", "d3"].map(|name| DataNode::start(&world.cluster, name, None)).into();
    world.until("health", 0, &["8 active"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_that_still_runs_takes_no_copies() {
    let mut world = World::start(1, 4).await;
    world.until("nodes drain d4 --wait", 0, &["safe to stop"]).await;
    world.run("nodes remove d4", 0, &["is removed"]).await;
    world.until("health", 0, &["notice [removed_nodes_back]", "nodes undrain", "nodes remove"]).await;
    let node = world.json("nodes show d4").await;
    assert_eq!((&node["intent"], &node["shards"]), (&json!("drained"), &json!([])));

    // After this confirmation, the drain belongs to the name, and outlasts the disk.
    world.run("nodes drain d4", 0, &[]).await;
    world.reason("removed_nodes_back", false).await;
    world.nodes[3].kill();
    world.nodes[3].wipe();
    world.nodes[3].spawn();
    world.run_remedy("new_disks_drained").await;
    world.reason("new_disks_drained", false).await;
    assert_eq!(world.json("nodes show d4").await["intent"], "schedulable");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_removes_all_dead_nodes_without_copies() {
    let mut world = World::start(1, 3).await;
    world.run("rebalance pause", 0, &[]).await;
    for number in 0..20 {
        let body = json!({"addr": "127.0.0.1:1", "store_id": format!("s{number}")});
        world.cluster.any().put_as::<Value>(&format!("/v1/nodes/x{number}"), &body).await.unwrap();
    }
    let maintenance = json!({"duration_ms": 600_000});
    world.cluster.any().post_as::<Value>("/v1/nodes/x0/maintenance", &maintenance).await.unwrap();
    world.nodes[0].kill();
    world.until("health", 3, &["2 of 23 data nodes alive", "data nodes down: d1, x0"]).await;
    world.run("nodes remove --dead d1", 2, &[]).await;
    world.run("nodes remove --dead", 0, &["Removed 19 data nodes"]).await;
    world.run("nodes remove --dead", 0, &["No data node was removed"]).await;
    assert_eq!(world.run("nodes list -o name", 0, &[]).await, "d1\nd2\nd3\nx0\n");
}
