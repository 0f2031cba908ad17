//! Data nodes that join with shards of their own.

use serde_json::json;

use super::{World, assert_says};
use crate::api::call;
use crate::support::{ControlCluster, Options};

impl World {
    /// Registers a node that lists a copy of each shard.
    async fn join_with(&self, node: &str, shards: &[u32]) {
        self.register(node).await;
        let copy = |id: &u32| json!({"id": id, "epoch": 1, "position": 9, "vectors": 9});
        let shards: Vec<_> = shards.iter().map(copy).collect();
        self.heartbeat(node, json!({"incarnation": 1, "installed_revision": 0, "shards": shards}), 200).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_chooses_among_brought_copies_and_discards_the_others() {
    let flags = ["--replication-factor", "1", "--failure-timeout", "1h"];
    let options = Options { count: 1, flags: Vec::new(), ..Options::default() }.shards(1).flags(&flags);
    let cluster = ControlCluster::start_with(options).await;
    let world = World { api: cluster.api(0), cluster };
    tokio::join!(world.join_with("a", &[0]), world.join_with("b", &[0, 7]));

    let contested = "a, b each brought a copy of shard 0";
    world.until("/v1/health", |health| health.to_string().contains(contested)).await;
    let reason = world.reason("shards_unassigned").await;
    assert_says(&reason["advice"], "`shards force-primary 0 --node NODE --accept-data-loss`");
    assert_says(&world.run("shards explain 0"), contested);
    world.run("shards force-primary 0 --node a --accept-data-loss --yes");
    assert_eq!(world.propose(&["a"]).await, json!({"accepted": true}));

    let notice = world.reason("copies_brought_along").await;
    assert_eq!((&notice["status"], &notice["nodes"]), (&json!("healthy"), &json!(["b"])));
    assert_says(&notice["detail"], "shard 0 on b, shard 7 on b (no such shard)");
    assert_says(&notice["advice"], "`nodes discard b --shard 0 --accept-data-loss`");
    assert_says(&world.run("shards explain 0 --node b"), "never overwritten");
    let refused = call(&world.api, "POST", "/v1/migrations", Some(json!({"shard": 0, "to": "b"})), 422).await;
    assert_says(&refused.body["detail"], "never overwritten");

    let discard =
        async |body, status| call(&world.api, "POST", "/v1/nodes/b/discard", Some(body), status).await;
    discard(json!({"accept_data_loss": false}), 422).await;
    discard(json!({"shard": 3, "accept_data_loss": true}), 404).await;
    assert_eq!(world.get("/v1/nodes/b/assignments").await["assignments"], json!([]));
    world.run("nodes discard b --shard 0 --accept-data-loss --yes");
    let installed = world.get("/v1/nodes/a/assignments").await["revision"].take();
    let copy = json!({"id": 0, "epoch": 2, "position": 9});
    world
        .heartbeat("a", json!({"incarnation": 1, "installed_revision": installed, "shards": [copy]}), 200)
        .await;
    world.until("/v1/nodes/b/assignments", |all| all["assignments"][0]["role"] == "retiring").await;
    assert_eq!(discard(json!({"accept_data_loss": true}), 200).await.body["id"], "b");
    assert!(!world.get("/v1/health").await.to_string().contains("copies_brought_along"));
}

#[tokio::test(flavor = "multi_thread")]
async fn down_node_is_removed_only_after_its_brought_copies_are_discarded() {
    let flags = ["--replication-factor", "1", "--failure-timeout", "1h"];
    let options = Options { count: 1, flags: Vec::new(), ..Options::default() }.shards(1).flags(&flags);
    let cluster = ControlCluster::start_with(options).await;
    let world = World { api: cluster.api(0), cluster };
    tokio::join!(world.join_with("a", &[0]), world.join_with("b", &[0]));
    world.until("/v1/health", |health| health.to_string().contains("a, b each brought a copy")).await;
    let stop =
        json!({"incarnation": 1, "installed_revision": 0, "partial": true, "trouble": {"stopped": true}});
    world.heartbeat("b", stop, 200).await;
    world.until("/v1/nodes/b", |node| node["status"] == "down").await;

    let refused = call(&world.api, "DELETE", "/v1/nodes/b", None, 409).await;
    assert_eq!(refused.body["code"], "holds_shards");
    assert_says(&refused.body["detail"], "`nodes discard b --accept-data-loss`");
    assert_eq!(world.get("/v1/shards/0").await["primary"], json!(null));
    world.run("nodes discard b --accept-data-loss --yes");
    call(&world.api, "DELETE", "/v1/nodes/b", None, 200).await;
}
