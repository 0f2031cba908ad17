//! Tests of `Copies`, which runs a node's replication state machines, with in-memory stores and virtual time.

mod fencing;
mod pacing;
mod slow_peers;
pub(crate) mod world;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ruvector_cluster_protocol::ids::Incarnation;
use ruvector_cluster_protocol::wire::{Assignment, CopyFault, Role};

use super::*;
use crate::agent::ShardHost;
use crate::replica::store::{StoreAction, StoreResult};
use world::{Net, Node, SHARD, assignment, handing_over};

/// A lease that outlives the test.
const LONG_MS: u64 = 1_000_000;

/// Starts a node that is the primary and only copy of an open shard.
async fn alone() -> Node {
    let mut node = Node::start(1, &Net::default(), Arc::new(TokioSpawn)).await;
    node.install(Some(assignment(1, 1, 1, true))).await.unwrap();
    node.grant(LONG_MS);
    let report = node.report().await;
    assert!(report.2.in_sync_set.is_some(), "{report:?}");
    node.accept(&report).await;
    assert!(matches!(node.write("first", None).await, Outcome::Done { .. }));
    node
}

/// Starts the primary and the replica of an open shard.
async fn pair() -> (Node, Node) {
    let net = Net::default();
    let mut primary = Node::start(1, &net, Arc::new(TokioSpawn)).await;
    let mut replica = Node::start(2, &net, Arc::new(TokioSpawn)).await;
    primary.install(Some(assignment(1, 2, 1, true))).await.unwrap();
    replica.install(Some(assignment(2, 2, 1, true))).await.unwrap();
    primary.grant(LONG_MS);
    let report = primary.report().await;
    assert_eq!(report.2.in_sync_set.as_ref().unwrap().members.len(), 2, "{report:?}");
    primary.accept(&report).await;
    (primary, replica)
}

#[tokio::test(start_paused = true)]
async fn acknowledged_write_is_durable_on_both_copies() {
    let (primary, replica) = pair().await;
    let Outcome::Done { epoch, body } = primary.write("k", None).await else { panic!("not acknowledged") };
    assert_eq!((epoch, body), (Epoch(1), Position { epoch: Epoch(1), n: 1 }));
    for node in [&primary, &replica] {
        assert_eq!(node.disk().await.state.tail.last(), body);
    }
    assert_eq!(primary.read("k").await, Outcome::Done { epoch, body: Some("v".into()) });
    let elsewhere = replica.write("k", None).await;
    assert!(matches!(&elsewhere, Outcome::NotPrimary { primary: Some(at), .. } if at.addr == "d1:1"));
    let held = primary.copies.held();
    assert_eq!((held[0].position, held[0].vectors, held[0].size_bytes), (1, 1, 10));
}

#[tokio::test(start_paused = true)]
async fn writes_are_applied_in_arrival_order() {
    let node = alone().await;
    let write =
        |n| Write { position: Position::default(), key: format!("k{n}").as_str().into(), value: None };
    let outcomes = node.copies.write(SHARD, Some(Epoch(1)), (0..200).map(write).collect()).await;
    for (n, outcome) in (2..).zip(outcomes) {
        let position = Position { epoch: Epoch(1), n };
        assert_eq!(outcome, Outcome::Done { epoch: Epoch(1), body: position });
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_answered_without_a_lease() {
    let node = alone().await;
    node.end().await;
    assert_eq!(node.write("k", None).await, Outcome::Unavailable);
    assert_eq!(node.read("first").await, Outcome::Unavailable);
    node.begin(2).await;
    node.grant(LONG_MS);
    assert!(matches!(node.read("first").await, Outcome::Done { body: Some(_), .. }));
}

#[tokio::test(start_paused = true)]
async fn read_fails_if_lease_ends_during_it() {
    let node = alone().await;
    let read = |_| async {
        node.end().await;
        Some("of the past")
    };
    assert_eq!(node.copies.read_with(SHARD, None, read).await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_read_is_tried_three_times() {
    let node = alone().await;
    node.end().await;
    node.begin(2).await;
    let tries = AtomicU64::new(0);
    // Each lease expires during the store read, and the next one arrives later.
    let reading = node.copies.read_with(SHARD, None, |_| async {
        tries.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(150)).await;
        Some(())
    });
    let granting = async {
        loop {
            tokio::time::sleep(Duration::from_millis(400)).await;
            node.grant(100);
        }
    };
    tokio::select! {
        outcome = reading => assert_eq!(outcome, Outcome::Unavailable),
        () = granting => {}
    }
    assert_eq!(tries.into_inner(), 3);
}

#[tokio::test(start_paused = true)]
async fn pending_reports_are_repeated_in_next_session() {
    let mut node = Node::start(1, &Net::default(), Arc::new(TokioSpawn)).await;
    node.install(Some(assignment(1, 1, 1, true))).await.unwrap();
    node.grant(LONG_MS);
    let first = node.report().await;
    assert_eq!(first.0, Incarnation(1));
    node.end().await;
    node.begin(2).await;
    node.grant(LONG_MS);
    let second = node.report().await;
    assert_eq!(second.0, Incarnation(2));
    assert_eq!(second.2.in_sync_set, first.2.in_sync_set);
    node.accept(&first).await;
    assert_eq!(node.write("k", None).await, Outcome::Unavailable, "an answer to the past opens nothing");
    node.accept(&second).await;
    assert!(matches!(node.write("k", None).await, Outcome::Done { .. }));
}

#[tokio::test(start_paused = true)]
async fn report_without_session_is_repeated() {
    let mut node = Node::start(1, &Net::default(), Arc::new(TokioSpawn)).await;
    node.end().await;
    node.install(Some(assignment(1, 1, 1, true))).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    node.begin(2).await;
    node.grant(LONG_MS);
    assert_eq!(node.report().await.0, Incarnation(2));
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_delays_a_write_and_loses_nothing() {
    let node = alone().await;
    node.trouble.is_full.store(true, Ordering::SeqCst);
    let writing = node.write("k", None);
    tokio::pin!(writing);
    let early = tokio::time::timeout(Duration::from_millis(1_200), &mut writing).await;
    assert!(early.is_err(), "acknowledged without space: {early:?}");
    assert!(node.trouble.refused.load(Ordering::SeqCst) >= 2, "it is tried again");
    assert_eq!(node.disk().await.state.tail.last().n, 1);
    node.trouble.is_full.store(false, Ordering::SeqCst);
    assert!(matches!(writing.await, Outcome::Done { .. }));
    assert_eq!(node.disk().await.state.tail.last().n, 2);
}

#[tokio::test(start_paused = true)]
async fn disconnected_clients_request_is_dropped() {
    let node = alone().await;
    node.end().await;
    node.begin(2).await;
    let waited = tokio::time::timeout(Duration::from_millis(300), node.write("left", None)).await;
    assert!(waited.is_err(), "{waited:?}");
    tokio::time::sleep(Duration::from_millis(200)).await;
    node.grant(LONG_MS);
    assert!(matches!(node.write("stayed", None).await, Outcome::Done { .. }));
    let keys: Vec<String> = node.disk().await.writes.keys().map(ToString::to_string).collect();
    assert_eq!(keys, ["first", "stayed"]);
}

#[tokio::test(start_paused = true)]
async fn assignments_are_acknowledged_once_applied() {
    let mut node = alone().await;
    node.install(Some(assignment(1, 1, 7, false))).await.unwrap();
    let (shard, status) = node.copies.statuses().pop().unwrap();
    assert_eq!((shard, status.role, status.epoch), (SHARD, Some(Role::Primary), Epoch(7)));
    assert_eq!(node.write("k", Some(Epoch(1))).await, Outcome::StaleEpoch { epoch: Epoch(7) });
    node.install(None).await.unwrap();
    assert_eq!(node.copies.statuses()[0].1.role, None);
    assert_eq!(node.copies.held().len(), 1, "what is not assigned is kept");
}

#[tokio::test(start_paused = true)]
async fn restarted_node_lists_copies_and_needs_new_epoch() {
    let left = alone().await.disk().await;
    let mut node = Node::restart(1, &Net::default(), Arc::new(TokioSpawn), Some(left)).await;
    let held = node.copies.held();
    assert_eq!((held.len(), held[0].id, held[0].epoch, held[0].position), (1, SHARD, Epoch(1), 1));
    node.grant(LONG_MS);
    node.install(Some(assignment(1, 1, 1, false))).await.unwrap();
    assert_eq!(node.read("first").await, Outcome::Unavailable);
    node.install(Some(assignment(1, 1, 2, false))).await.unwrap();
    assert_eq!(node.read("first").await, Outcome::Done { epoch: Epoch(2), body: Some("v".into()) });
}

#[tokio::test(start_paused = true)]
async fn hand_over_acknowledges_no_write_that_the_target_lacks() {
    let (mut primary, replica) = pair().await;
    assert!(matches!(primary.write("first", None).await, Outcome::Done { .. }));
    // A write waits for a target that no longer responds.
    drop(replica);
    let copies = primary.copies.clone();
    let write = Write { position: Position::default(), key: "k".into(), value: None };
    let writing = tokio::spawn(async move { copies.write(SHARD, None, vec![write]).await });
    tokio::time::sleep(Duration::from_millis(120)).await;
    primary.install(Some(handing_over(assignment(1, 2, 1, false)))).await.unwrap();
    let report = primary.report().await.2;
    assert!(!report.done && report.in_sync_set.is_some(), "it proposes to drop the target: {report:?}");
    assert_eq!(writing.await.unwrap(), [Outcome::Unknown], "although the lease is valid");
}

/// Drops every task.
struct Drops;

impl Spawn for Drops {
    fn spawn(&self, _: &str, _: BoxFuture<'static, ()>) {}
}

#[tokio::test(start_paused = true)]
async fn install_fails_if_shard_task_has_exited() {
    let mut node = Node::start(1, &Net::default(), Arc::new(Drops)).await;
    assert!(node.install(Some(assignment(1, 1, 1, true))).await.is_err());
    assert_eq!(node.write("k", None).await, Outcome::Unavailable);
    assert_eq!(node.read("k").await, Outcome::Unavailable);
}

/// Runs all tasks except those that execute store actions.
struct NothingIsStored;

impl Spawn for NothingIsStored {
    fn spawn(&self, what: &str, future: BoxFuture<'static, ()>) {
        if !what.ends_with("store") {
            TokioSpawn.spawn(what, future);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn requests_fail_if_store_task_has_exited() {
    let mut node = Node::start(1, &Net::default(), Arc::new(NothingIsStored)).await;
    let installed = node.install(Some(assignment(1, 1, 1, true))).await;
    assert!(installed.unwrap_err().0.contains("exited"));
    assert_eq!(node.write("k", None).await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn cancelled_install_forgets_no_shard() {
    let mut node = alone().await;
    let write =
        |n| Write { position: Position::default(), key: format!("k{n}").as_str().into(), value: None };
    // Overfill the queue, so that the install has to wait.
    let copies = node.copies.clone();
    let crowd = copies.write(SHARD, None, (0..5_000).map(write).collect());
    let mut crowd = Box::pin(crowd);
    assert!(crowd.as_mut().now_or_never().is_none());
    assert!(node.install(None).now_or_never().is_none());
    drop(crowd);
    node.end().await;
    node.begin(2).await;
    node.install(None).await.unwrap();
    node.grant(LONG_MS);
    let refused = node.write("k", None).await;
    assert!(matches!(refused, Outcome::NotPrimary { .. } | Outcome::Unavailable), "{refused:?}");
    assert!(node.copies.statuses().iter().all(|(_, status)| status.role.is_none()));
}

#[tokio::test(start_paused = true)]
async fn unknown_shard_is_refused() {
    let node = Node::start(1, &Net::default(), Arc::new(TokioSpawn)).await;
    assert_eq!(node.write("k", None).await, Outcome::NotPrimary { epoch: Epoch(0), primary: None });
    let request = Request::Adopt { epoch: Epoch(1), marks: Vec::new() };
    assert_eq!(node.copies.message(None, SHARD, world::name(2), request).await, Answer::NoCopy);
    assert_eq!(node.copies.size(SHARD), None);
}

#[tokio::test(start_paused = true)]
async fn store_panic_counts_as_failure() {
    let node = alone().await;
    node.trouble.panics.store(true, Ordering::SeqCst);
    let store = node.copies.get(SHARD).unwrap().store.clone();
    let actions = || vec![StoreAction::Adopt(Epoch(1)), StoreAction::ReadKeys(Vec::new())];
    let carried = store.carry_out(actions()).await;
    assert_eq!((carried.results, carried.left), (vec![StoreResult::Failed; 2], vec![]));
    node.trouble.is_full.store(true, Ordering::SeqCst);
    let carried = store.carry_out(actions()).await;
    assert_eq!((carried.results, carried.left), (vec![], actions()));
}

fn failing(node: &Node) -> Vec<(ShardId, CopyFault)> {
    node.copies.trouble().failing.into_iter().map(|copy| (copy.shard, copy.cause)).collect()
}

#[tokio::test(start_paused = true)]
async fn failing_copy_is_reported_until_it_recovers() {
    let node = alone().await;
    assert_eq!(failing(&node), []);
    node.lease.renewal_requested().now_or_never();
    node.trouble.is_full.store(true, Ordering::SeqCst);
    let writing = node.write("k", None);
    tokio::pin!(writing);
    let asked = tokio::time::timeout(Duration::from_millis(100), async {
        tokio::select! {
            () = node.lease.renewal_requested() => {}
            outcome = &mut writing => panic!("{outcome:?}"),
        }
    });
    asked.await.expect("a heartbeat is asked for at once");
    assert_eq!(failing(&node), [(SHARD, CopyFault::DiskFull)]);
    // Reads continue, but no further write starts.
    assert!(matches!(node.read("first").await, Outcome::Done { body: Some(_), .. }));
    let refused = node.write("later", None).await;
    assert_eq!(refused, Outcome::Unavailable, "nothing of it was done");
    node.trouble.is_full.store(false, Ordering::SeqCst);
    node.lease.renewal_requested().await;
    assert_eq!(failing(&node), []);
    assert!(matches!(node.write("after", None).await, Outcome::Done { .. }));
    let keys: Vec<String> = node.disk().await.writes.keys().map(ToString::to_string).collect();
    assert_eq!(keys, ["after", "first", "k"]);
}

#[tokio::test(start_paused = true)]
async fn failing_store_is_retried_with_bounded_backoff() {
    let node = alone().await;
    node.trouble.is_full.store(true, Ordering::SeqCst);
    assert_eq!(node.write("k", None).await, Outcome::Unknown, "it was begun");
    tokio::time::sleep(Duration::from_secs(100)).await;
    let tries = node.trouble.refused.load(Ordering::SeqCst);
    assert!((20..=30).contains(&tries), "{tries}");
    node.trouble.is_full.store(false, Ordering::SeqCst);
    let begun = tokio::time::Instant::now();
    while !failing(&node).is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(begun.elapsed() <= Duration::from_secs(5), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn retiring_copy_is_deleted_from_full_disk() {
    let mut node = alone().await;
    node.trouble.is_full.store(true, Ordering::SeqCst);
    assert_eq!(node.write("k", None).await, Outcome::Unknown);
    let retiring = Assignment { role: Role::Retiring, epoch: Epoch(2), ..assignment(1, 1, 1, false) };
    node.install(Some(retiring)).await.unwrap();
    let report = node.report().await;
    assert!(report.2.retired, "{report:?}");
    assert_eq!(failing(&node), [], "nothing is left that could fail");
}

#[tokio::test(start_paused = true)]
async fn unopenable_copy_is_kept_reported_and_retried() {
    let left = alone().await.disk().await;
    let disk = world::TestDisk::left(left);
    disk.trouble.is_closed.store(true, Ordering::SeqCst);
    let mut node = Node::on(disk, 1, &Net::default(), Arc::new(TokioSpawn)).await;
    node.grant(LONG_MS);
    node.install(Some(assignment(1, 1, 2, false))).await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(failing(&node), [(SHARD, CopyFault::OpenFiles)]);
    assert!(node.no_report(), "it is not lost");
    let held = node.copies.held();
    assert!(held.len() == 1 && held[0].filling, "{held:?}");
    node.trouble.is_closed.store(false, Ordering::SeqCst);
    while !failing(&node).is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(node.read("first").await, Outcome::Done { epoch: Epoch(2), body: Some("v".into()) });
}

#[tokio::test(start_paused = true)]
async fn conditional_write_sees_a_write_whose_outcome_was_unknown() {
    let node = alone().await;
    let delete_if = async |stamp| {
        let write = ClientWrite { if_stamp: Some(stamp), ..ClientWrite::new("first".into(), None) };
        node.copies.submit_writes(SHARD, None, vec![write]).await.pop().unwrap()
    };
    let stamp = |n| Position { epoch: Epoch(1), n };
    node.trouble.is_full.store(true, Ordering::SeqCst);
    assert_eq!(node.write("first", None).await, Outcome::Unknown);
    assert_eq!(delete_if(stamp(1)).await, Outcome::Unavailable, "the write may still take effect");
    node.trouble.is_full.store(false, Ordering::SeqCst);
    while !failing(&node).is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(delete_if(stamp(1)).await, Outcome::Done { epoch: Epoch(1), body: Position::default() });
    assert_eq!(node.disk().await.writes["first"].position, stamp(2));
    assert_eq!(delete_if(stamp(2)).await, Outcome::Done { epoch: Epoch(1), body: stamp(3) });
    assert!(node.disk().await.writes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn position_is_no_condition_for_a_plain_write() {
    let (node, position) = (alone().await, Position { epoch: Epoch(9), n: 9 });
    node.copies.write(SHARD, None, vec![Write { position, key: "first".into(), value: None }]).await;
    assert!(node.disk().await.writes.is_empty());
}
