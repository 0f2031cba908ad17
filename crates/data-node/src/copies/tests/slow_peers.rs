//! Tests that a primary notices a slow replica, and leaves it out of the in-sync set while it is set aside.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::ids::{MigrationId, NodeId};
use ruvector_cluster_protocol::wire::{AssignedMigration, Assignment, MigrationKind, NodeAddr, Phase};
use tokio::time::{Instant, sleep};

use super::world::{Net, Node, assignment, name};
use crate::copies::{Outcome, TokioSpawn};

/// An open shard whose primary is d1.
struct Shard {
    net: Net,
    nodes: Vec<Node>,
    version: u64,
    started: Instant,
}

impl Shard {
    async fn open(copies: u64) -> Self {
        let mut shard = Self { net: Net::probing(), nodes: Vec::new(), version: 1, started: Instant::now() };
        for n in 1..=copies {
            let mut node = Node::start(n, &shard.net, Arc::new(TokioSpawn)).await;
            node.install(Some(assignment(n, copies, 1, true))).await.unwrap();
            node.grant(3_600_000);
            shard.nodes.push(node);
        }
        assert_eq!(shard.commit_proposal().await.len() as u64, copies);
        shard
    }

    /// Commits the primary's next proposal, and returns its members.
    async fn commit_proposal(&mut self) -> Vec<NodeId> {
        let report = self.nodes[0].report().await;
        self.nodes[0].accept(&report).await;
        let in_sync: Vec<NodeId> =
            report.2.in_sync_set.unwrap().members.into_iter().map(|one| one.node).collect();
        self.version += 1;
        let copies = self.nodes.len() as u64;
        for (n, node) in (1..).zip(&mut self.nodes) {
            let (in_sync_version, in_sync) = (self.version, in_sync.clone());
            node.install(Some(Assignment { in_sync_version, in_sync, ..assignment(n, copies, 1, false) }))
                .await
                .unwrap();
        }
        in_sync
    }

    fn set_aside(&self, n: Option<u64>) {
        self.nodes[0].lease.slow_peers().set_aside = n.map(name);
    }

    async fn proposes_nothing(&mut self) -> bool {
        sleep(Duration::from_secs(2)).await;
        self.nodes[0].no_report()
    }

    /// Repeats `request` for 25 s, while the `starved` nodes stop for 300 ms of each second. Returns the primary's slow peers, and
    /// the time of the slowest request.
    async fn run(&self, starved: &[u64], request: impl AsyncFn(&Node) -> bool) -> (Vec<NodeId>, Duration) {
        let starving = async {
            for (is_frozen, ms) in [(true, 300), (false, 700)].repeat(25) {
                starved.iter().for_each(|n| self.net.set_frozen(*n, is_frozen));
                sleep(Duration::from_millis(ms)).await;
            }
        };
        let mut slowest = Duration::ZERO;
        let requesting = async {
            loop {
                let began = Instant::now();
                assert!(request(&self.nodes[0]).await);
                slowest = slowest.max(began.elapsed());
                sleep(Duration::from_millis(30)).await;
            }
        };
        tokio::select! { () = starving => {}, () = requesting => {} }
        let now_ms = 1_000 + self.started.elapsed().as_millis() as u64;
        let report = self.nodes[0].lease.slow_peers().report(now_ms).unwrap();
        (report.into_iter().map(|peer| peer.node).collect(), slowest)
    }
}

async fn read(node: &Node) -> bool {
    matches!(node.read("k").await, Outcome::Done { .. })
}

async fn write(node: &Node) -> bool {
    matches!(node.write("k", None).await, Outcome::Done { .. })
}

async fn slow_replica_is_reported_and_set_aside(request: impl AsyncFn(&Node) -> bool + Copy) {
    let mut shard = Shard::open(3).await;
    assert_eq!(shard.run(&[2, 3], request).await.0, []);
    let (slow, slowest) = shard.run(&[3], request).await;
    assert!(slow == [name(3)] && slowest.as_millis() > 150, "{slow:?} {slowest:?}");
    shard.set_aside(Some(3));
    assert_eq!(shard.commit_proposal().await, [name(1), name(2)]);
    // No request waits for it, but it is still timed.
    let (slow, slowest) = shard.run(&[3], request).await;
    assert!(slow == [name(3)] && slowest.as_millis() < 10, "{slow:?} {slowest:?}");
    assert_eq!(shard.run(&[], request).await.0, []);
    assert!(shard.proposes_nothing().await);
    shard.set_aside(None);
    assert_eq!(shard.commit_proposal().await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn reads_reveal_a_slow_replica_and_stop_waiting_for_it() {
    slow_replica_is_reported_and_set_aside(read).await;
}

#[tokio::test(start_paused = true)]
async fn writes_reveal_a_slow_replica_and_stop_waiting_for_it() {
    slow_replica_is_reported_and_set_aside(write).await;
}

#[tokio::test(start_paused = true)]
async fn slowness_never_goes_below_two_copies_or_min_in_sync() {
    for (copies, min_in_sync) in [(2, 1), (3, 3)] {
        let mut shard = Shard::open(copies).await;
        shard.nodes[0].lease.set_min_in_sync(min_in_sync);
        shard.set_aside(Some(copies));
        assert!(shard.proposes_nothing().await);
    }
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_set_aside_returns_when_another_fails() {
    let mut shard = Shard::open(3).await;
    shard.set_aside(Some(3));
    assert_eq!(shard.commit_proposal().await, [name(1), name(2)]);
    shard.net.refuse(2);
    let writer = shard.nodes[0].copies.clone();
    let write = crate::replica::wire::Write { position: Default::default(), key: "k".into(), value: None };
    tokio::spawn(async move { writer.write(super::world::SHARD, None, vec![write]).await });
    assert_eq!(shard.commit_proposal().await, [name(1)]);
    assert_eq!(shard.commit_proposal().await, [name(1), name(3)]);
    assert!(shard.proposes_nothing().await);
}

#[tokio::test(start_paused = true)]
async fn source_and_target_of_a_move_count_as_one_copy() {
    let mut shard = Shard::open(3).await;
    let target = Some(NodeAddr { node: name(2), addr: "d2:1".to_owned() });
    let (phase, kind) = (Phase::Admitting, MigrationKind::Move);
    let migration = Some(AssignedMigration { id: MigrationId(1), phase, kind, source: None, target });
    let moving = Assignment { in_sync_version: 2, migration, ..assignment(1, 3, 1, false) };
    shard.nodes[0].install(Some(moving)).await.unwrap();
    shard.set_aside(Some(3));
    assert!(shard.proposes_nothing().await);
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_set_aside_stays_slow_if_its_calls_time_out() {
    let mut shard = Shard::open(3).await;
    shard.set_aside(Some(3));
    shard.commit_proposal().await;
    shard.net.set_frozen(3, true);
    assert_eq!(shard.run(&[], read).await.0, [name(3)]);
}
