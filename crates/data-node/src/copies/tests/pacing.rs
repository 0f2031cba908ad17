//! Tests of nodes that open or create many copies at once.

use ruvector_cluster_protocol::ids::Revision;
use tokio::time::{Instant, sleep};

use super::world::{CONCURRENT_OPENS, TestDisk};
use super::*;
use crate::agent::AssignmentUpdate;
use crate::copies::pacing::{MAX_PACED, MAX_TURN};

/// Assigns new shards to `node`. `of` returns a template for each.
async fn assign(node: &Node, shards: std::ops::Range<u32>, of: impl Fn(u32) -> Assignment) {
    let all: BTreeMap<_, _> =
        shards.map(|id| (ShardId(id), Assignment { shard: ShardId(id), ..of(id) })).collect();
    let changed = all.keys().copied().collect();
    let update = AssignmentUpdate { revision: Revision(9), changed, all: Arc::new(all), removed: Vec::new() };
    node.copies.install(&update).await.unwrap();
    node.grant(LONG_MS);
}

fn created(node: &Node) -> usize {
    node.copies.stores().iter().filter(|(_, store)| store.size().is_some()).count()
}

#[tokio::test(start_paused = true)]
async fn new_copies_take_turns_while_other_shards_serve() {
    let mut node = alone().await;
    assign(&node, 0..101, |id| assignment(1, 1, 1, id > 0)).await;
    sleep(MAX_TURN / 2).await;
    assert_eq!(created(&node), 1 + MAX_PACED);
    assert!(matches!(node.write("k", None).await, Outcome::Done { .. }));
    sleep(MAX_TURN).await;
    assert_eq!(created(&node), 1 + 2 * MAX_PACED, "shards that never serve must not block the others");

    let begun = Instant::now();
    while !node.copies.statuses().iter().all(|(_, status)| status.serving) {
        let report = node.report().await;
        node.accept(&report).await;
        sleep(Duration::from_millis(1)).await;
    }
    assert!(begun.elapsed() < MAX_TURN, "a shard that serves ends its turn");
}

#[tokio::test(start_paused = true)]
async fn replica_skips_the_queue_once_its_primary_calls() {
    let net = Net::default();
    let mut primary = Node::start(1, &net, Arc::new(TokioSpawn)).await;
    let busy = Node::start(2, &net, Arc::new(TokioSpawn)).await;
    let _taken = busy.copies.links.pacing.acquire_many(MAX_PACED as u32).await.unwrap();
    assign(&busy, 0..100, |_| assignment(2, 2, 1, true)).await;
    assign(&primary, 99..100, |_| assignment(1, 2, 1, true)).await;
    assert_eq!(primary.report().await.2.in_sync_set.unwrap().members.len(), 2);
    assert_eq!(created(&busy), 1);
}

#[tokio::test(start_paused = true)]
async fn deletions_take_turns_too() {
    let node = Node::start(2, &Net::default(), Arc::new(TokioSpawn)).await;
    assign(&node, 0..20, |_| assignment(2, 2, 1, true)).await;
    sleep(MAX_TURN).await;
    let taken = node.copies.links.pacing.acquire_many(MAX_PACED as u32).await.unwrap();
    assign(&node, 0..20, |_| Assignment { role: Role::Retiring, ..assignment(2, 1, 2, false) }).await;
    sleep(MAX_TURN).await;
    assert_eq!(created(&node), 20);
    drop(taken);
    sleep(MAX_TURN).await;
    assert_eq!(created(&node), 0);
}

#[tokio::test(start_paused = true)]
async fn copies_open_a_few_at_a_time() {
    let mut disk = TestDisk::default();
    for shard in 0..3 * CONCURRENT_OPENS as u32 {
        disk.open(ShardId(shard)).await.unwrap();
    }
    disk.open_time = Some(Duration::from_secs(10));
    let begun = Instant::now();
    let node = Node::on(disk, 1, &Net::default(), Arc::new(TokioSpawn)).await;
    assert_eq!((begun.elapsed().as_secs(), node.copies.statuses().len()), (30, 3 * CONCURRENT_OPENS));
}
