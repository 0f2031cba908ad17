//! The control node's state or a shard's copies are outdated, and the operator has to keep the newest data.

use serde_json::json;

use super::*;
use crate::cluster::restored::write;
use crate::cluster::set_back::copy_directory;

impl World {
    /// One control node, and one shard with the vectors `0..8` on three data nodes.
    async fn with_one_shard() -> Self {
        let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }.shards(1)).await;
        let nodes = Vec::from(["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None)));
        cluster.wait_for_healthy(3).await;
        write(&nodes[0], 0..8).await;
        Self { cluster, nodes }
    }

    /// Like [`World::with_one_shard`], but one copy alone accepts writes.
    async fn with_minimum_of_one() -> Self {
        let world = Self::with_one_shard().await;
        world.until("settings set min_in_sync=1", 0, &[]).await;
        world
    }

    fn copy_control_node(&mut self) {
        self.cluster.kill(0);
        copy_directory(&self.cluster.data_dir(0), &self.cluster.folder().join("older"));
        self.cluster.spawn(0);
    }

    fn wipe_control_node(&mut self) {
        self.cluster.kill(0);
        std::fs::remove_dir_all(self.cluster.data_dir(0)).unwrap();
    }

    fn roll_back_control_node(&mut self) {
        self.wipe_control_node();
        copy_directory(&self.cluster.folder().join("older"), &self.cluster.data_dir(0));
        self.cluster.spawn(0);
    }

    /// Follows the remedy of `nodes_ahead`.
    async fn restore(&mut self) {
        self.until("snapshot save backup", 0, &[]).await;
        self.wipe_control_node();
        self.run(&format!("snapshot restore backup {}", self.cluster.server_flags(0).join(" ")), 0, &[])
            .await;
        self.cluster.spawn(0);
        self.until("cluster resume", 0, &[]).await;
    }

    async fn assert_has_vectors(&self, count: usize) {
        let read = async || self.nodes[0].api().post_as::<Value>("/v1/count", &json!({})).await;
        assert_eq!(wait_for("a count", DEADLINE, read).await["count"], count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_of_the_control_node_past_a_split_discards_no_copy() {
    let mut world = World::with_one_shard().await;
    world.copy_control_node();
    world.until("shards split 0 --wait", 0, &[]).await;
    write(&world.nodes[0], 8..16).await;
    for node in &mut world.nodes {
        node.kill();
        // The cuts of the copies are evidence enough.
        std::fs::write(node.folder().join("seen.json"), "").unwrap();
    }
    world.roll_back_control_node();
    world.nodes.iter_mut().for_each(DataNode::spawn);
    assert_eq!(world.reason("nodes_ahead", true).await.unwrap()["status"], "unavailable");
    world.restore().await;
    world.assert_has_vectors(16).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_only_a_rolled_back_control_node_considers_in_sync_does_not_serve() {
    let mut world = World::with_minimum_of_one().await;
    world.nodes[0].kill();
    world.copy_control_node();
    write(&world.nodes[1], 8..16).await;
    // The revision must rise even if the copy above already has the failover.
    world.nodes[2].stop().await;
    write(&world.nodes[1], 16..17).await;
    world.roll_back_control_node();
    wait_for("the running node to be refused", DEADLINE, async || {
        let reason = world.reason("nodes_ahead", true).await.unwrap();
        (reason["status"] == "unavailable").then_some(()).ok_or(reason.to_string())
    })
    .await;
    let d1 = world.json("nodes show d1").await;
    let body = json!({"addr": d1["addr"], "store_id": d1["store_id"]});
    let refused = world.cluster.any().send("PUT", "/v1/nodes/d1", &[], Some(&body)).await.unwrap();
    assert!(refused.status == 409 && refused.body.to_string().contains("rolled back"), "{refused:?}");
    world.nodes[0].spawn();
    world.nodes[2].spawn();
    world.restore().await;
    world.assert_has_vectors(17).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_an_older_copy_names_the_newest_one() {
    let mut world = World::with_minimum_of_one().await;
    world.nodes[0].stop().await;
    write(&world.nodes[2], 8..16).await;
    world.nodes[1].stop().await;
    write(&world.nodes[2], 16..17).await;
    world.nodes[2].stop().await;
    world.nodes[0].spawn();
    let force = "shards force-primary 0 --accept-data-loss --node";
    world.until(&format!("{force} d1"), 2, &["may have a newer copy: d2."]).await;
    world.nodes[1].spawn();
    world.until(&format!("{force} d1"), 2, &["the newer copy on d2 will be overwritten"]).await;
    let unconfirmed = json!({"node": "d1", "accept_data_loss": false});
    let preview = world
        .cluster
        .any()
        .send("POST", "/v1/shards/0/force-primary", &[], Some(&unconfirmed))
        .await
        .unwrap();
    assert!(preview.body.to_string().contains("The newer copy on d2 would be overwritten"), "{preview:?}");
    let unavailable = world.reason("shards_unavailable", true).await.unwrap().to_string();
    assert!(unavailable.contains("the newest copy on a live node: d2 for shard 0"), "{unavailable}");
    for command in ["shards show 0", "shards explain 0 -o json", "shards list"] {
        world.run(command, 0, &["newest copy on a live node is on d2"]).await;
    }
    let new_store = json!({"addr": world.nodes[2].addr(), "store_id": "new"});
    let refused = world.cluster.any().send("PUT", "/v1/nodes/d3", &[], Some(&new_store)).await.unwrap();
    assert!(refused.body.to_string().contains("d2 for shard 0"), "{refused:?}");
    world.run(&format!("{force} d2 --yes"), 0, &["Its copy is full, with 16 rows"]).await;
    world.assert_has_vectors(16).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_a_salvaged_copy_counts_its_rows_and_warns_of_old_values() {
    const WARNING: &str = "deleted rows and outdated values may return";
    let mut world = World::with_minimum_of_one().await;
    world.nodes[1].stop().await;
    world.nodes[2].stop().await;
    write(&world.nodes[0], 8..16).await;
    world.nodes[0].stop().await;
    let journal = world.nodes[0].folder().join("shards/000000/journal");
    let mut bytes = std::fs::read(&journal).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&journal, bytes).unwrap();
    world.nodes.iter_mut().for_each(DataNode::spawn);

    let force = "shards force-primary 0 --accept-data-loss --node";
    let has = "is damaged, and has 16 intact rows";
    world.until("health", 3, &[has, WARNING, "full copy on d", "force-primary 0 --node=d1"]).await;
    world.until(&format!("{force} d2"), 2, &["Its copy is full, with 8 rows"]).await;
    let unconfirmed = json!({"node": "d1", "accept_data_loss": false});
    let refused = world
        .cluster
        .any()
        .send("POST", "/v1/shards/0/force-primary", &[], Some(&unconfirmed))
        .await
        .unwrap();
    assert!(refused.body.to_string().contains(WARNING), "{refused:?}");
    world.run(&format!("{force} d1 --yes"), 0, &[&format!("Its copy {has}"), WARNING]).await;
    world.assert_has_vectors(16).await;
    world.run("events --kind primary_forced", 0, &[WARNING]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_copy_supplies_lost_rows_after_a_split_and_a_new_leader() {
    const MARK: f32 = 1_234.5;
    let options = Options { count: 1, ..Options::default() }.shards(1).flags(&["--replication-factor", "2"]);
    let cluster = ControlCluster::start_with(options).await;
    let nodes = Vec::from(["d1", "d2"].map(|name| DataNode::start(&cluster, name, None)));
    cluster.wait_for_healthy(2).await;
    let mut world = World { cluster, nodes };
    write(&world.nodes[0], 0..8).await;
    for n in 0..16 {
        wait_for("a write", DEADLINE, async || world.nodes[0].write(&format!("marked{n}"), [MARK; _]).await)
            .await;
    }
    world.nodes[1].stop().await;
    write(&world.nodes[0], 8..9).await;
    world.nodes[0].stop().await;
    let files = std::fs::read_dir(world.nodes[0].folder().join("shards/000000")).unwrap();
    let database = files.map(|file| file.unwrap().path()).min().unwrap();
    let mut bytes = std::fs::read(&database).unwrap();
    while let Some(at) = bytes.windows(4).position(|window| window == MARK.to_le_bytes()) {
        bytes[at] ^= 1;
    }
    std::fs::write(&database, bytes).unwrap();
    world.nodes[0].spawn();
    world.nodes.push(DataNode::start(&world.cluster, "d3", None));
    world.until("rebalance policy set down_grace_ms=1s", 0, &[]).await;
    world.reason("rows_lost", true).await;
    world.assert_has_vectors(9).await;

    world.until("shards split 0 --wait", 0, &[]).await;
    world.cluster.kill(0);
    world.cluster.spawn(0);
    world.nodes[1].spawn();
    for n in 0..16 {
        let read =
            wait_for("a lost row", DEADLINE, async || world.nodes[0].read(&format!("marked{n}")).await).await;
        assert_eq!(read[0], MARK);
    }
    world.reason("rows_lost", false).await;
    world.assert_has_vectors(25).await;
}
