//! A primary returns from a snapshot that lacks acknowledged writes, and continues without its replica.

use serde_json::json;

use super::*;
use crate::cluster::set_back::copy_directory;

const FORKED: [f32; 4] = [2.0; 4];
const LATER: [f32; 4] = [3.0; 4];

struct Forked {
    world: World,
    primary: usize,
    replica: usize,
}

impl Forked {
    /// Makes a shard whose stopped replica has `count` keys `k…`, a changed key and a delete that its running primary lacks.
    async fn start(data_nodes: u64, count: usize) -> Self {
        let options =
            Options { count: 1, ..Options::default().shards(1).flags(&["--replication-factor", "2"]) };
        let mut world = World::start_with(options, data_nodes).await;
        world.run("rebalance pause", 0, &[]).await;
        let shard = world.cluster.map().await.shards.remove(0);
        let index = |name: &str| world.nodes.iter().position(|node| node.name() == name).unwrap();
        let primary = index(shard.primary.unwrap().as_str());
        let replica = index(shard.replicas[0].as_str());
        for key in ["changed", "deleted"] {
            write(&world.nodes[primary], key, [1.0; 4]).await;
        }

        // Without control nodes, no checkpoint records the later writes.
        world.cluster.kill(0);
        let node = &world.nodes[primary];
        let snapshot = world.cluster.folder().join("snapshot");
        node.process().pause();
        copy_directory(node.folder(), &snapshot);
        node.process().resume();
        write(node, "changed", FORKED).await;
        let points: Vec<_> = (0..count).map(|n| json!({"id": format!("k{n}"), "vector": FORKED})).collect();
        node.api().post_as::<Value>("/v1/vectors", &json!({"points": points})).await.unwrap();
        node.api().post_as::<Value>("/v1/delete", &json!({"ids": ["deleted"]})).await.unwrap();

        world.nodes[replica].kill();
        world.nodes[primary].kill();
        world.nodes[primary].wipe();
        copy_directory(&snapshot, world.nodes[primary].folder());
        world.cluster.spawn(0);
        world.nodes[primary].spawn();
        write(&world.nodes[primary], "new", LATER).await;
        Self { world, primary, replica }
    }

    async fn assert_restored(&self, count: usize) {
        let node = &self.world.nodes[self.primary];
        for key in ["changed".to_owned(), format!("k{}", count - 1)] {
            assert_eq!(node.read(&key).await.unwrap(), FORKED, "{key}");
        }
        let counted: Value = node.api().post_as("/v1/count", &json!({})).await.unwrap();
        assert_eq!(counted["count"], count + 2, "with `changed` and `new`, but without `deleted`");
    }
}

async fn write(node: &DataNode, key: &str, vector: [f32; 4]) {
    wait_for("a write", DEADLINE, async || node.write(key, vector).await).await;
}

/// Regression: the replica was cut back to match the primary, and health was `healthy`.
#[tokio::test(flavor = "multi_thread")]
async fn replica_keeps_the_rows_that_a_rolled_back_primary_lacks() {
    let mut forked = Forked::start(2, 10).await;
    let Forked { world, primary, replica } = &mut forked;
    write(&world.nodes[*primary], "k0", LATER).await;
    world.nodes[*primary].kill();
    world.nodes[*primary].spawn();
    write(&world.nodes[*primary], "new", LATER).await;
    world.nodes[*replica].spawn();
    world.until("health", 3, &["rows_displaced", "12 rows of shard 0", "may have been acknowledged"]).await;
    world.nodes[*replica].kill();
    world.nodes[*replica].spawn();
    world.until("health", 3, &["12 rows of shard 0"]).await;

    world.until("shards verify --displaced restore --wait", 3, &["remain"]).await;
    world.until("health", 3, &["1 row of shard 0"]).await;
    assert_eq!(world.nodes[*primary].read("k0").await.unwrap(), LATER, "a later write is never replaced");
    world.run("shards verify 0 --displaced discard --wait", 0, &[]).await;
    world.reason("rows_displaced", false).await;
    forked.assert_restored(10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_is_filled_again_keeps_them() {
    let count = 1_500;
    let mut forked = Forked::start(2, count).await;
    let decisions = forked.world.decide().await;
    forked.world.nodes[forked.replica].spawn();
    decisions.assert_advice(&forked.world.cluster, "rows_displaced").await;
    forked.world.run_remedy("rows_displaced").await;
    forked.world.cluster.wait_for_healthy(4).await;
    forked.assert_restored(count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_was_rebuilt_elsewhere_keeps_them() {
    let mut forked = Forked::start(3, 10).await;
    let Forked { world, replica, .. } = &mut forked;
    world.run("rebalance resume", 0, &[]).await;
    world.until(&format!("nodes drain {}", world.nodes[*replica].name()), 0, &[]).await;
    wait_for("the new replica", DEADLINE, async || {
        let shard = world.cluster.map().await.shards.remove(0);
        let has_left = shard.replicas.iter().all(|node| node.as_str() != world.nodes[*replica].name());
        if has_left && shard.in_sync.len() == 2 { Ok(()) } else { Err(format!("{shard:?}")) }
    })
    .await;
    world.nodes[*replica].spawn();
    world.run_remedy("rows_displaced").await;
    world.reason("rows_displaced", false).await;
    forked.assert_restored(10).await;
}
