//! What the API and the commands show of a partitioned collection. The test plays `p`, the only node that supports it.

use ruvector_cluster_protocol::hashing::PartitionHash;

use super::*;

const SHARD: &str = "/v1/shards/1";

impl World {
    /// Creates `docs`, and initializes its only shard.
    async fn create_partitioned(&self) {
        let mut node = json!({"addr": "p.invalid:1", "store_id": "p", "splits": true, "partitions": true});
        call(&self.api, "PUT", "/v1/nodes/p", Some(node.clone()), 422).await;
        (node["collections"], node["named_only"]) = (true.into(), true.into());
        assert_eq!(call(&self.api, "PUT", "/v1/nodes/p", Some(node), 200).await.body.get("ignored"), None);
        self.run("collections create docs --partition-separator / --no-wait");
        let shard = self.until(SHARD, |shard| shard["primary"] == "p").await;
        let set =
            json!({"if_version": shard["in_sync_version"], "members": [{"node": "p", "incarnation": 1}]});
        let report = json!({"shard": 1, "epoch": shard["epoch"], "in_sync_set": set});
        assert_eq!(self.report("p", report).await["accepted"], true);
    }

    async fn report_splits(&self, splits: Value) {
        let revision = self.get("/v1/nodes/p/assignments").await["revision"].take();
        let shards = json!([{"id": 1, "epoch": 1, "position": 0}]);
        let body =
            json!({"incarnation": 1, "installed_revision": revision, "shards": shards, "splits": splits});
        self.heartbeat("p", body, 200).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_split_spreads_the_reported_partition_in_routes_map_and_watch() {
    let (world, acme) = (World::start().await, json!(PartitionHash::of("acme")));
    let from = world.get("/v1/map").await["revision"].take();
    world.create_partitioned().await;
    assert_says(&world.get("/v1/collections/docs").await["warnings"][0], "may fail: a");
    assert_says(&world.run("collections show docs"), "before its first `/`");

    let split = async |status| call(&world.api, "POST", "/v1/shards/1/split", None, status).await.body;
    world.report_splits(json!({})).await;
    assert_says(&split(409).await["detail"], "has not reported whether one partition dominates");
    for partition in [acme.clone(), Value::Null] {
        world.report_splits(json!({"dominant": [{"shard": 1, "cuts": 0, "partition": partition}]})).await;
        assert_eq!(split(202).await["split"]["spread"], acme);
    }
    assert_says(&world.run("shards explain 1"), "the split spreads the partition");
    world.until("/v1/nodes/p/assignments", |assigned| assigned["splits"][0]["spread"] == acme).await;
    world.report_splits(json!({"halves": {"into": 2, "rows_left": 0}})).await;
    world.until(SHARD, |shard| shard["into"] == json!([2])).await;
    assert_eq!(world.get("/v1/shards/2").await["spread"], acme);

    assert_eq!(world.run("route --collection docs --partition acme -o name"), "1\n2\n");
    let key = world.get("/v1/route?collection=docs&key=%C3%A9/1").await;
    let partition = world.get("/v1/route?collection=docs&partition=%C3%A9").await;
    let shards = json!([{"shard": key["shard"], "epoch": 3, "primary": key["primary"], "replicas": [], "status": "active"}]);
    assert_eq!((&partition["shards"], &partition["hash"]), (&shards, &json!(PartitionHash::of("é"))));

    let map = world.get("/v1/map").await;
    assert_eq!((map.get("collections"), &map["partitioned"][0]["split_off"][0]["spread"]), (None, &acme));
    let (path, accept) = (format!("/v1/watch?from={from}"), [("accept", "application/json")]);
    let watched = crate::api::call_with(&world.api, "GET", &path, &accept, None, 200).await.body;
    let events = watched["events"].as_array().unwrap();
    let changes: Vec<&Value> = events.iter().flat_map(|event| event["changes"].as_array().unwrap()).collect();
    assert!(changes.iter().any(|one| one["type"] == "partitioned_collection"), "{watched}");
    assert!(
        changes.iter().any(|one| one["type"] == "partitioned_shard" && one["spread"] == acme),
        "{watched}"
    );
    assert!(changes.iter().all(|one| !one["type"].as_str().unwrap().starts_with("collection")), "{watched}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_partition_is_refused_and_never_ignored() {
    let world = World::start().await;
    world.create_partitioned().await;
    for (query, cause) in [
        ("partition=acme", "has no partitions"),
        ("partition=acme&key=acme/1", "has no partitions"),
        ("collection=docs&partition=&key=acme/1", "must not be empty"),
        ("collection=docs&partition=acme/1", "must not contain the separator"),
        ("collection=docs&partition=acme&key=acme2/1", "not in the given partition"),
        ("collection=docs&key=acme", "must begin with its partition"),
        ("collection=docs&key=/1", "must not be empty"),
    ] {
        assert_says(
            &call(&world.api, "GET", &format!("/v1/route?{query}"), None, 422).await.body["detail"],
            cause,
        );
    }
    let keys = Some(json!({"keys": ["acme/1", "acme"]}));
    let refused = call(&world.api, "POST", "/v1/route?collection=docs", keys.clone(), 422).await;
    assert_says(&refused.body["detail"], "`keys[1]`");
    call(&world.api, "POST", "/v1/route?collection=docs&partition=acme", keys, 400).await;
    for separator in ["", "//", "é", "\n"] {
        let request = json!({"name": "other", "partition_separator": separator});
        let refused = call(&world.api, "POST", "/v1/collections", Some(request), 400).await;
        assert_says(&refused.body["detail"], "one printable ASCII character");
    }
}
