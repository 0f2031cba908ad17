//! What the API and the commands show of damaged data. The test plays the data node.

use super::*;

impl World {
    async fn verify(&self) -> Value {
        call(&self.api, "POST", "/v1/verifications", Some(json!({"shard": 0})), 202).await.body["id"].take()
    }

    /// Reports that verification `id` is done, and returns its result.
    async fn finish(&self, id: &Value, copies: Value) -> Value {
        let integrity = json!({"copies": copies, "verifying": [{"id": id, "copies": 1, "done": 1}]});
        self.report_copy(1, json!({"integrity": integrity})).await;
        self.get(&format!("/v1/verifications/{id}?wait_ms=30000")).await
    }

    fn run_unhealthy(&self, arguments: &str) -> Value {
        let mut command = std::process::Command::new(program("ruvector-cluster"));
        let output =
            command.args(arguments.split(' ')).args(["--url", &self.cluster.addrs()]).output().unwrap();
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        String::from_utf8(output.stdout).unwrap().into()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_affects_health_only_until_it_is_resolved() {
    let world = World::start().await.open().await;
    assert_says(&world.run_unhealthy("shards verify --wait"), "Not verified on a");
    world.report_copy(1, json!({"integrity": {}})).await;
    assert_eq!(world.finish(&world.verify().await, json!([])).await["status"], "intact");

    let copy = json!({"shard": 0, "found_rows": 3, "damaged_rows": 2, "lost_rows": 1, "lost_ids": ["007"]});
    let id = world.verify().await;
    assert_eq!(world.finish(&id, json!([copy])).await["damage"][0]["lost_ids"], json!(["007"]));
    assert_eq!(world.reason("rows_damaged").await["status"], "unavailable");
    for text in [
        world.reason("rows_lost").await["detail"].take(),
        world.run_unhealthy(&format!("shards verify --show {id}")),
        world.run("events --kind rows_lost"),
    ] {
        assert_says(&text, "\"007\"");
    }
    assert_says(&world.reason("rows_lost").await["advice"], "restore TARGET --missing");
    assert_says(&world.get("/metrics").await, "unrepaired_rows{state=\"lost\"} 1");

    let copy = json!({"shard": 0, "found_rows": 3, "repaired_rows": 2});
    assert_eq!(world.finish(&world.verify().await, json!([copy])).await["status"], "repaired");
    assert_says(&world.reason("damage_repaired").await["detail"], "shard 0 on a (2 rows, 0 files)");
    assert_eq!(world.get("/v1/health").await["status"], "healthy");
    for series in ["rows_found_total 3", "rows_repaired_total 2", "damaged_copies{node=\"a\"} 1"] {
        assert_says(&world.get("/metrics").await, series);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_outlasts_its_leader_and_followers_return_its_result() {
    let world = World::with_control_nodes(3).await.open().await;
    let copies = json!([{"shard": 0, "found_rows": 1, "lost_rows": 1}]);
    let beat = json!({"integrity": {"copies": copies}});
    world.report_copy(1, beat.clone()).await;
    world.until("/v1/events?kind=damage_found", |page| page["events"] != json!([])).await;
    let id = world.verify().await;
    world.run("leader transfer");
    assert_eq!(world.report_copy(1, beat).await["verify"], json!([{"id": id, "shard": 0}]));
    let result = world.finish(&id, copies).await;
    assert_eq!((&result["status"], &result["found_rows"]), (&json!("damaged"), &json!(0)), "{result}");
    for node in 0..3 {
        let path = format!("/v1/verifications/{id}?wait_ms=1");
        assert_eq!(call(&world.cluster.api(node), "GET", &path, None, 200).await.body, result);
    }

    // A client has written the lost row again, which raises no counter.
    let result = world.finish(&world.verify().await, json!([{"shard": 0, "found_rows": 1}])).await;
    assert_eq!(result["status"], "intact");
    assert_says(&world.run("events --kind rows_resolved"), "rows left: 0 lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_is_not_intact_while_a_damaged_file_waits_for_space() {
    let world = World::start().await.open().await;
    let copy = json!({"shard": 0, "found_files": 1, "detail": "rows: wrong checksum"});
    world.report_copy(1, json!({"integrity": {"copies": [copy]}})).await;
    world.until("/v1/events?kind=damage_found", |page| page["events"] != json!([])).await;
    let id = world.verify().await;
    let integrity = json!({"copies": [copy], "verifying": [{"id": id, "copies": 1, "done": 1}]});
    let trouble = json!({"blocked_compaction": {"shard": 0, "needed_bytes": 1}});
    world.report_copy(1, json!({"integrity": integrity, "trouble": trouble})).await;
    let shown = world.run_unhealthy(&format!("shards verify --show {id} --wait"));
    assert_says(&shown, "shard 0: damaged");
    assert_says(&shown, "shard 0 on a: rows: wrong checksum");
    assert_says(&world.reason("files_damaged").await["detail"], "1 file of shard 0 on a");

    let copies = json!([{"shard": 0, "found_files": 1, "repaired_files": 1}]);
    assert_eq!(world.finish(&world.verify().await, copies).await["status"], "repaired");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_disk_reaches_health_and_metrics_and_holds_no_verification() {
    let world = World::start().await.open().await;
    let disk = json!({"slowest_ms": 3_000, "stalled": true, "detail": "sync of journal"});
    assert_eq!(world.report_copy(1, json!({"disk": disk, "integrity": {}})).await["peer_disk_ms"], 0);
    assert_says(&world.reason("disk_stalled").await["detail"], "sync of journal");
    assert_says(&world.get("/metrics").await, "data_node_disk_stalled{node=\"a\"} 1");
    assert_says(&world.run_unhealthy("shards verify --wait"), "Not verified on a");
}

#[tokio::test(flavor = "multi_thread")]
async fn health_says_how_much_space_a_compaction_needs() {
    let world = World::start().await.open().await;
    let trouble = json!({"blocked_compaction": {"shard": 0, "needed_bytes": 3 << 20}});
    world.report_copy(1, json!({"trouble": trouble, "disk_free_bytes": 1 << 20})).await;
    let expected = "a needs 3.0 MiB free to compact shard 0 (it has 1.0 MiB)";
    assert_says(&world.reason("compaction_blocked").await["detail"], expected);
    world.report_copy(1, json!({})).await;
    assert!(!world.get("/v1/health").await.to_string().contains("compaction_blocked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_to_the_files_of_a_node_reaches_health_and_events() {
    let world = World::start().await.open().await;
    let files = json!({"found_files": 1, "repaired_files": 1, "detail": "identity.json: wrong checksum"});
    world.report_copy(1, json!({"integrity": {"node_files": files}})).await;
    world.until("/v1/events?kind=damage_repaired", |page| page["events"] != json!([])).await;
    assert_says(&world.run("events --kind damage_found"), "identity.json: wrong checksum");
    assert_says(&world.reason("damage_repaired").await["detail"], "the data directory of a (1 file)");
}
