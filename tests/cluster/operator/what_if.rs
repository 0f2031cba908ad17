//! `rebalance plan` with hypothetical changes, which the test then makes.

use super::*;

/// Returns the sorted numbers of copies on the remaining nodes, and their total size.
fn holdings(forecast: &Value) -> (Vec<u64>, u64) {
    let values = |field: &'static str| {
        forecast["nodes"].as_array().unwrap().iter().filter_map(move |node| node["after"][field].as_u64())
    };
    let mut copies: Vec<u64> = values("copies").collect();
    copies.sort_unstable();
    (copies, values("size_bytes").sum())
}

impl World {
    async fn transfers(&self) -> u64 {
        let list: Value = self.cluster.any().get_as("/v1/migrations?limit=1000").await.unwrap();
        let is_transfer =
            |row: &&Value| row["phase"] == "done" && (row["kind"] == "move" || row["kind"] == "add");
        list["migrations"].as_array().unwrap().iter().filter(is_transfer).count() as u64
    }

    /// Waits until the live nodes hold what was predicted, after the predicted number of transfers since `earlier`.
    async fn wait_until_true(&self, forecast: &Value, earlier: u64) {
        let expected = (holdings(forecast), earlier + forecast["transfers"].as_u64().unwrap());
        wait_for("the forecast to come true", 2 * DEADLINE, async || {
            let list: Value = self.cluster.any().get_as("/v1/nodes").await?;
            let live = list["nodes"].as_array().unwrap().iter().filter(|node| node["status"] != "down");
            let mut copies: Vec<u64> =
                live.clone().map(|node| node["shards"].as_array().unwrap().len() as u64).collect();
            copies.sort_unstable();
            let bytes: u64 = live.filter_map(|node| node["size_bytes"].as_u64()).sum();
            let found = ((copies, bytes), self.transfers().await);
            if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn added_node_and_lost_rack_have_the_predicted_effects() {
    // A node that a busy machine delays must not be declared down, since that changes the forecast.
    let flags = ["--failure-timeout", "10s", "--heartbeat-interval", "300ms"];
    let options = Options { count: 1, flags: Vec::new(), ..Options::default() }.shards(8).flags(&flags);
    let mut world = World::start_with(options, 3).await;
    for number in 10..50 {
        wait_for("a write", DEADLINE, async || world.nodes[0].write(&format!("v{number}"), [1.0; 4]).await)
            .await;
    }
    for (options, exit, part) in [
        // Each point has 24 bytes.
        ("--grow 2", 0, "960 B -> 1.8 KiB"),
        ("--lose-rack r1", 3, "too few eligible nodes"),
        ("--lose-node d1,d2,d3", 3, "8 shards of default would have no in-sync copy left"),
        ("--lose-zone a", 1, "the cluster has no zones"),
        ("--add-like d1,3", 2, "count=N"),
        ("--grow 2 --max-moves 1", 2, "cannot be used with"),
    ] {
        world.until(&format!("rebalance plan {options}"), exit, &[part]).await;
    }

    let (added, earlier) =
        (world.json("rebalance plan --add-like d1,rack=r4").await, world.transfers().await);
    assert_eq!(holdings(&added), (vec![6; 4], 3 * 960));
    let mut node = DataNode::prepare(&world.cluster, "d4");
    node.spawn_program(&program("vector-node"), &["--rack", "r4"]);
    world.wait_until_true(&added, earlier).await;

    world.run("rebalance policy set down_grace_ms=5s", 0, &[]).await;
    let (lost, earlier) = (world.json("rebalance plan --lose-rack r1").await, world.transfers().await);
    assert_eq!(lost["transfer_bytes"], lost["nodes"][0]["before"]["size_bytes"]);
    world.nodes[0].kill();
    world.wait_until_true(&lost, earlier).await;
}
