//! Data nodes that speak HTTP without the library, and make the mistakes of a first version.

mod brought;
mod damage;
mod partitions;
mod retries;
mod splits;
mod starts;

use serde_json::{Value, json};

use crate::api::call;
use crate::support::process::program;
use crate::support::{Api, ControlCluster, DEADLINE, Options, wait_for};

/// A cluster with one shard of one copy. No lease ends during a test, and no wait of `failure_timeout_ms` does either.
struct World {
    cluster: ControlCluster,
    api: Api,
}

impl World {
    /// Shard 0 is founding on `a`.
    async fn start() -> Self {
        Self::with_control_nodes(1).await
    }

    async fn with_control_nodes(count: usize) -> Self {
        let flags = ["--replication-factor", "1", "--failure-timeout", "1h", "--heartbeat-interval", "100ms"];
        let options = Options { count, flags: Vec::new(), ..Options::default() }.shards(1).flags(&flags);
        let cluster = ControlCluster::start_with(options).await;
        let world = Self { api: cluster.api(0), cluster };
        world.register("a").await;
        world.until("/v1/shards/0", |shard| shard["primary"] == "a").await;
        world
    }

    async fn register(&self, node: &str) {
        let body = json!({"addr": format!("{node}.invalid:1"), "store_id": node});
        call(&self.api, "PUT", &format!("/v1/nodes/{node}"), Some(body), 200).await;
    }

    async fn get(&self, path: &str) -> Value {
        call(&self.api, "GET", path, None, 200).await.body
    }

    async fn until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(path, DEADLINE, async || {
            let body = self.get(path).await;
            if holds(&body) { Ok(body) } else { Err(body.to_string()) }
        })
        .await
    }

    async fn reason(&self, code: &str) -> Value {
        let find =
            |health: &Value| health["reasons"].as_array()?.iter().find(|one| one["code"] == code).cloned();
        find(&self.until("/v1/health", |health| find(health).is_some()).await).unwrap()
    }

    /// The result of one report about shard 0, at its current epoch unless `fields` has another.
    async fn report(&self, node: &str, fields: Value) -> Value {
        let mut report = json!({"shard": 0, "epoch": self.get("/v1/shards/0").await["epoch"]});
        report.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let body = json!({"incarnation": 1, "reports": [report]});
        call(&self.api, "POST", &format!("/v1/nodes/{node}/reports"), Some(body), 200).await.body["results"]
            [0]
        .take()
    }

    async fn done(&self, node: &str, phase: &str) -> Value {
        self.report(node, json!({"migration": 1, "phase": phase, "done": true})).await
    }

    async fn propose(&self, nodes: &[&str]) -> Value {
        let members: Value = nodes.iter().map(|node| json!({"node": node, "incarnation": 1})).collect();
        let version = self.get("/v1/shards/0").await["in_sync_version"].take();
        self.report("a", json!({"in_sync_set": {"if_version": version, "members": members}})).await
    }

    async fn heartbeat(&self, node: &str, body: Value, status: u16) -> Value {
        call(&self.api, "POST", &format!("/v1/nodes/{node}/heartbeat"), Some(body), status).await.body
    }

    /// `NODE REPORT` for each report that the row at `path` waits for.
    async fn awaited(&self, path: &str) -> Vec<String> {
        let row = self.get(path).await;
        let name =
            |one: &Value| format!("{} {}", one["node"].as_str().unwrap(), one["report"].as_str().unwrap());
        row["waiting_for"].as_array().into_iter().flatten().map(name).collect()
    }

    fn run(&self, arguments: &str) -> Value {
        let mut command = std::process::Command::new(program("ruvector-cluster"));
        let output =
            command.args(arguments.split(' ')).args(["--url", &self.cluster.addrs()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().into()
    }
}

#[track_caller]
fn assert_says(text: &Value, part: &str) {
    assert!(text.as_str().is_some_and(|text| text.contains(part)), "{part:?} is not in {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_does_not_open_and_each_useless_report_name_what_is_missing() {
    let world = World::start().await;
    let owed = "a has yet to send the first `in_sync_set` of shard 0";
    assert_eq!(world.awaited("/v1/shards/0").await, ["a in_sync_set"]);
    let reason = world.reason("shards_unassigned").await;
    assert_eq!(reason["nodes"], json!(["a"]));
    for text in [&reason["detail"], &world.run("shards explain 0"), &world.run("shards show 0")] {
        assert_says(text, owed);
    }
    let set = |version: u64, members: Value| json!({"if_version": version, "members": members});
    let version = world.get("/v1/shards/0").await["in_sync_version"].as_u64().unwrap();
    let restarted = json!([{"node": "a", "incarnation": 7}]);
    for (fields, code, ignored, detail) in [
        (json!({"insync_set": {}}), None, json!(["insync_set"]), owed),
        (json!({"done": true}), None, json!(["done"]), "names no `migration`"),
        (json!({}), None, Value::Null, "changes nothing"),
        (json!({"lost": true}), None, Value::Null, "create an empty copy"),
        (json!({"epoch": 9}), Some("stale_epoch"), Value::Null, "is at epoch 1, not 9"),
        (json!({"in_sync_set": set(99, json!([])), "x": 1}), Some("stale_version"), json!(["x"]), "not 99"),
        (
            json!({"in_sync_set": set(version, json!([]))}),
            Some("invalid"),
            Value::Null,
            "must include the primary",
        ),
        (
            json!({"in_sync_set": set(version, restarted)}),
            Some("stale_incarnation"),
            Value::Null,
            "member a has",
        ),
    ] {
        let result = world.report("a", fields).await;
        assert_eq!((result["code"].as_str(), &result["ignored"]), (code, &ignored), "{result}");
        assert_eq!(result["accepted"], code.is_none());
        assert_says(&result["detail"], detail);
    }
    let many = json!({"incarnation": 1, "extra": 1, "reports": vec![json!({"shard": 0, "epoch": 1, "dnoe": true}); 40]});
    let answer = call(&world.api, "POST", "/v1/nodes/a/reports", Some(many), 200).await.body;
    assert_eq!(
        (&answer["ignored"], &answer["results"][39]["ignored"]),
        (&json!(["extra"]), &json!(["dnoe"]))
    );
    assert_eq!(world.propose(&["a"]).await, json!({"accepted": true}));
    assert!(world.awaited("/v1/shards/0").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn primary_that_cannot_create_its_copy_gets_another_epoch() {
    let world = World::start().await;
    let result = world.report("a", json!({"lost": true, "error": "create_failed"})).await;
    assert_eq!(result, json!({"accepted": true}));
    assert_eq!(world.get("/v1/shards/0").await["epoch"], 2);
    assert_eq!(world.propose(&["a"]).await, json!({"accepted": true}));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_phase_names_its_report_and_a_move_ends_without_a_list_of_copies() {
    let (world, migration) = (World::start().await, "/v1/migrations/1");
    world.propose(&["a"]).await;
    // Without a lease of `a` to wait out, the leader would not wait for its report in `handing_over`.
    world.heartbeat("a", json!({"incarnation": 1, "installed_revision": 0}), 200).await;
    world.register("b").await;
    call(&world.api, "POST", "/v1/migrations", Some(json!({"shard": 0, "to": "b"})), 202).await;
    world.until(migration, |row| row["phase"] == "preparing").await;
    assert_eq!(world.awaited(migration).await, ["b done", "a done"]);
    assert_eq!(world.done("a", "preparing").await, json!({"accepted": true}));
    assert_says(&world.done("a", "preparing").await["detail"], "changes nothing");
    assert_says(&world.done("b", "copying").await["detail"], "migration 1 is in phase `preparing`");
    let reason = world.reason("migrations_stalled").await;
    assert_eq!(
        (&reason["nodes"], &reason["remedy"]),
        (&json!(["b"]), &json!("ruvector-cluster migrations show 1"))
    );
    for text in [&reason["detail"], &world.run("migrations show 1"), &world.run("shards explain 0")] {
        assert_says(text, "b has yet to send `done` for phase `preparing` of migration 1");
    }
    world.done("b", "preparing").await;
    assert_eq!(world.awaited(migration).await, ["b done"]);
    assert_says(&world.done("a", "copying").await["detail"], "the primary is not expected to report `done`");
    world.done("b", "copying").await;
    assert_says(&world.propose(&["a"]).await["detail"], "the proposed in-sync set lacks b");
    assert_eq!(world.awaited(migration).await, ["a in_sync_set"]);
    world.propose(&["a", "b"]).await;
    assert_eq!(world.awaited(migration).await, ["a done"]);
    world.done("a", "handing_over").await;
    assert_eq!(world.awaited(migration).await, ["b heartbeat"]);
    let revision = world.get("/v1/nodes/b/assignments").await["revision"].take();
    world.heartbeat("b", json!({"incarnation": 1, "installed_revision": revision}), 200).await;
    world.until(migration, |row| row["phase"] == "done").await;
    assert_eq!(world.awaited("/v1/shards/0").await, ["a retired"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn soft_numbers_never_cost_the_lease_and_a_future_revision_gets_none() {
    let world = World::start().await;
    let revision = world.get("/v1/nodes/a/assignments").await["revision"].take();
    let beat = |incarnation: u64, installed: &Value| {
        let held = json!({"id": 0, "epoch": 1, "position": 0, "size_bytes": 99.6, "reads_per_s": 1.0 / 3.0, "vector": 1});
        json!({"incarnation": incarnation, "installed_revision": installed, "disk_free_bytes": -1, "shards": [held]})
    };
    let refused = world.heartbeat("a", beat(1, &json!(1_u64 << 40)), 422).await;
    assert_says(&refused["detail"], "`installed_revision`");
    // A node that outlived a restore knows a higher revision, and has to learn that it must register.
    world.heartbeat("a", beat(2, &json!(1_u64 << 40)), 409).await;
    world.heartbeat("x", beat(1, &json!(1_u64 << 40)), 404).await;
    let renewed = world.heartbeat("a", beat(1, &revision), 200).await;
    assert!(renewed["lease_ms"].as_u64() > Some(0), "{renewed}");
    assert_eq!(renewed["ignored"], json!(["shards.0.vector"]));
    assert_eq!(world.get("/v1/nodes/a").await["size_bytes"], 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_names_assignments_that_are_not_installed() {
    let world = World::start().await;
    let pending = async |installed: Value| {
        let beat = json!({"incarnation": 1, "installed_revision": installed});
        call(&world.api, "POST", "/v1/nodes/a/heartbeat", Some(beat), 200).await.body["pending_revision"]
            .take()
    };
    let latest = pending(0.into()).await;
    assert!(latest.is_u64() && pending(latest).await.is_null());
}
