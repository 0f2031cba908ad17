//! What the API and the commands show of a split. The test plays the data node, so each phase lasts until the test ends it.

use ruvector_cluster_protocol::control::{ControlClient, ControlOptions, StaleReads};
use ruvector_cluster_protocol::ids::ShardId;

use super::*;

const SHARD: &str = "/v1/shards/0";
const SPLIT: &str = "/v1/shards/0/split";

impl World {
    /// Reports a copy of shard 0 with 1 MiB, and the heartbeat's other `fields`.
    pub(super) async fn report_copy(&self, vectors: u64, mut fields: Value) -> Value {
        fields["incarnation"] = 1.into();
        fields["installed_revision"] = self.get("/v1/nodes/a/assignments").await["revision"].take();
        fields["shards"] =
            json!([{"id": 0, "epoch": 1, "position": 0, "size_bytes": 1 << 20, "vectors": vectors}]);
        self.heartbeat("a", fields, 200).await
    }

    pub(super) async fn open(self) -> Self {
        self.propose(&["a"]).await;
        self.report_copy(1_000, json!({"splits": {}})).await;
        self
    }

    async fn dividing(&self) -> Value {
        self.until(SHARD, |shard| shard["split"]["phase"] == "dividing").await["split"].take()
    }

    async fn assert_explains(&self, part: &str) {
        assert_says(&self.get("/v1/shards/0/explain").await["summary"], part);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_return_the_soft_fields_of_a_split() {
    let world = World::with_control_nodes(3).await.open().await;
    call(&world.api, "POST", SPLIT, None, 202).await;
    let since = world.dividing().await["since"].take();
    let expected = json!({
        "phase": "dividing", "into": 1, "reason": "an operator requested it", "since": since, "ready": [],
        "waits_for": "a to build its halves",
    });
    for node in 0..3 {
        assert_eq!(call(&world.cluster.api(node), "GET", SHARD, None, 200).await.body["split"], expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_is_shown_until_it_ends_and_a_cancelled_one_leaves_a_gap() {
    let world = World::start().await.open().await;
    assert_eq!(call(&world.api, "DELETE", SPLIT, None, 409).await.body["code"], "too_late");
    assert_eq!(
        call(&world.api, "POST", SPLIT, Some(json!({"if_epoch": 9})), 409).await.body["code"],
        "stale_epoch"
    );
    for _ in 0..2 {
        assert_eq!(world.run("shards split 0 -o name"), "1\n");
    }
    world.dividing().await;
    let line = "Shard 0 is splitting off shard 1 (dividing, waiting for a to build its halves): an operator requested it.";
    for command in ["status", "shards show 0", "shards list", "shards list --splitting --node a"] {
        assert_says(&world.run(command), line);
    }
    world.assert_explains("The split waits for a to build its halves.").await;
    assert_eq!(world.reason("shards_splitting").await["status"], "healthy");
    assert_says(&world.get("/metrics").await, "splits_active 1");

    world.run("shards split 0 --cancel");
    assert_eq!(world.run("shards list --splitting -o name"), "");
    let keyed = "shards split 0 --idempotency-key second -o name";
    world.run(keyed);
    world.report_copy(1_000, json!({"splits": {"halves": {"into": 2, "rows_left": 0}}})).await;
    world.until(SHARD, |shard| shard["into"] == json!([2]) && shard["split"].is_null()).await;
    assert_eq!(world.run("shards list -o name"), "0\n2\n");
    call(&world.api, "GET", "/v1/shards/1", None, 404).await;
    assert_eq!(world.get("/v1/shards/2").await["from"], 0);
    assert_says(&world.run("shards explain 2"), "It was split off from shard 0.");
    let map = world.get("/v1/map").await;
    let split_off =
        json!([{"id": 2, "from": 0, "epoch": 3, "primary": "a", "replicas": [], "in_sync": ["a"]}]);
    assert_eq!((&map["num_shards"], &map["split_off"]), (&json!(1), &split_off));
    for end in ["done", "cancelled"] {
        let counted = format!("splits_ended_total{{end=\"{end}\"}} 1");
        world.until("/metrics", |text| text.as_str().unwrap().contains(&counted)).await;
    }
    assert_says(&world.run("events --shard 2"), "created by the split of shard 0");
    for later in ["shards split 0", "shards split 0 --cancel"] {
        world.run(later);
        assert_eq!(world.run(keyed), "2\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_split_ends_with_a_timeout_or_the_cause_of_its_failure() {
    let world = World::start().await.open().await;
    let wait = async |timeout: &str, exit: i32, part: &str| {
        let mut command = tokio::process::Command::new(program("ruvector-cluster"));
        command.args([
            "shards",
            "split",
            "0",
            "--wait",
            "--timeout",
            timeout,
            "--url",
            &world.cluster.addrs(),
        ]);
        let output = command.output().await.unwrap();
        assert!(
            output.status.code() == Some(exit) && String::from_utf8_lossy(&output.stderr).contains(part),
            "{output:?}"
        );
    };
    let failed = json!({"splits": {"halves": {"into": 1, "rows_left": 5, "error": "disk error"}}});
    world.report_copy(1_000, failed).await;
    wait("30s", 1, "was cancelled: a cannot build the halves: disk error").await;
    wait("100ms", 3, "`shards split 0 --cancel`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_and_health_say_why_a_large_shard_does_not_split() {
    let world = World::start().await;
    world.propose(&["a"]).await;
    world.run("settings set split_bytes=1KiB split_interval=1h");
    for (fields, explained, reported) in [
        (json!({}), "have not reported that they can split: a", "can't split: a"),
        (
            json!({"splits": {}, "disk_free_bytes": 18 << 20}),
            "free disk space on a",
            "without the disk space: a (it needs 19.0 MiB free, and has 18.0 MiB)",
        ),
    ] {
        world.report_copy(1_000, fields).await;
        world.assert_explains(explained).await;
        assert_says(&world.reason("splits_blocked").await["detail"], reported);
    }

    world.report_copy(999, json!({"splits": {}})).await;
    world.assert_explains("too few keys (999)").await;

    world.run("rebalance pause");
    world.report_copy(1_000, json!({"splits": {}, "disk_free_bytes": 1 << 30})).await;
    world.assert_explains("paused until `rebalance resume`").await;
    assert_eq!(world.reason("splits_blocked").await["remedy"], "ruvector-cluster rebalance resume");
    world.run("rebalance resume");
    assert_says(&world.dividing().await["reason"], "split_bytes");
    call(&world.api, "DELETE", SPLIT, None, 202).await;
    world.report_copy(1_000, json!({"splits": {}})).await;
    world.assert_explains("(split_interval_ms)").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_requests_and_cancels_a_split() {
    let world = World::start().await.open().await;
    let client = ControlClient::new(ControlOptions::new(vec![world.cluster.addr(0)])).unwrap();
    assert_eq!(client.split_shard(ShardId(0), None).await.unwrap().split.unwrap().into, ShardId(1));
    assert!(client.cancel_split(ShardId(0)).await.unwrap().split.is_none());
    assert_says(
        &client.cancel_split(ShardId(0)).await.unwrap_err().to_string().into(),
        "no split in progress",
    );
    client.split_shard(ShardId(0), None).await.unwrap();
    world.report_copy(1_000, json!({"splits": {"halves": {"into": 2, "rows_left": 0}}})).await;
    world.until(SHARD, |shard| shard["split"].is_null()).await;
    assert_eq!(client.full_map(StaleReads::Allowed).await.unwrap().split_off[0].id, ShardId(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn health_reports_repeated_cancellations_until_a_split_succeeds() {
    let world = World::start().await.open().await;
    for (into, error, is_reported) in
        [(1, Some("no space"), false), (2, Some("no space"), true), (3, None, false)]
    {
        let halves = json!({"into": into, "rows_left": 0, "error": error});
        world.report_copy(1_000, json!({"splits": {"halves": halves}})).await;
        call(&world.api, "POST", SPLIT, None, 202).await;
        world.until(SHARD, |shard| shard["split"].is_null()).await;
        assert_eq!(world.get("/v1/health").await.to_string().contains("splits_failing"), is_reported);
        if is_reported {
            let cause = "a cannot build the halves: no space";
            assert_says(&world.reason("splits_failing").await["detail"], &format!("2 times, last: {cause}"));
            world.assert_explains(cause).await;
        }
    }
}
