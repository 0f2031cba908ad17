//! Tests confirmations, promises, serving without a lease, and the failure detector.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{Assignment, NodeAddr, Role, Symptom, WithoutQuorum};
use tokio::time::{Instant, sleep};

use super::world::{Net, Node, SHARD, TestDisk, assignment, handing_over, name};
use crate::agent::ShardHost;
use crate::copies::{Outcome, TokioSpawn};

const LEASE_MS: u64 = 4_000;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn is_done<T>(outcome: &Outcome<T>) -> bool {
    matches!(outcome, Outcome::Done { .. })
}

/// Starts the primary d1 and the replica d2 of an open shard with one write. Both serve without a quorum.
async fn pair(net: &Net) -> (Node, Node) {
    let mut primary = Node::start(1, net, Arc::new(TokioSpawn)).await;
    let mut replica = Node::start(2, net, Arc::new(TokioSpawn)).await;
    replica.install(Some(assignment(2, 2, 1, true))).await.unwrap();
    primary.install(Some(assignment(1, 2, 1, true))).await.unwrap();
    let report = primary.report().await;
    primary.accept(&report).await;
    for (n, node) in [(1, &mut primary), (2, &mut replica)] {
        node.install(Some(assignment(n, 2, 1, false))).await.unwrap();
        node.lease.set_without_quorum(WithoutQuorum::Serve);
        node.grant(LEASE_MS);
    }
    assert!(is_done(&primary.write("k", None).await));
    (primary, replica)
}

/// Returns d2's assignment as the primary of epoch 2, with these nodes in sync.
fn promoted(in_sync: &[u64]) -> Assignment {
    let mut next = Assignment { role: Role::Primary, ..assignment(2, 2, 2, false) };
    (next.copies[0].role, next.copies[1].role) = (Role::Replica, Role::Primary);
    next.in_sync = in_sync.iter().copied().map(name).collect();
    next
}

/// Waits for the node's next proposal, and returns its members.
async fn proposed(node: &mut Node) -> Vec<NodeId> {
    let members = node.report().await.2.in_sync_set.expect("a proposal").members;
    members.into_iter().map(|member| member.node).collect()
}

fn symptoms(node: &Node) -> Vec<Symptom> {
    node.copies.trouble().suspected.iter().map(|report| report.symptom).collect()
}

async fn read_stale(node: &Node) -> Outcome<()> {
    node.copies.read_stale_with(SHARD, |_| async { Some(()) }).await
}

#[tokio::test(start_paused = true)]
async fn primary_serves_without_a_lease_only_if_the_setting_allows_it() {
    let (primary, replica) = pair(&Net::probing()).await;
    sleep(ms(10 * LEASE_MS)).await;
    assert_eq!(primary.lease.expired_for_ms().map(|expired_ms| expired_ms / LEASE_MS), Some(9));
    assert!(is_done(&primary.write("k", None).await) && is_done(&primary.read("k").await));
    assert!(is_done(&read_stale(&replica).await));
    [&primary, &replica].iter().for_each(|node| node.lease.set_without_quorum(WithoutQuorum::Stop));
    assert_eq!(primary.write("k", None).await, Outcome::Unavailable);
    assert_eq!(primary.read("k").await, Outcome::Unavailable);
    assert_eq!(read_stale(&replica).await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn new_session_serves_nothing_before_its_first_lease() {
    let (primary, _replica) = pair(&Net::probing()).await;
    primary.end().await;
    primary.begin(2).await;
    primary.lease.set_without_quorum(WithoutQuorum::Serve);
    assert_eq!(primary.read("k").await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn replaced_primary_serves_nothing_although_its_lease_runs() {
    for net in [Net::probing(), Net::default()] {
        let (primary, mut replica) = pair(&net).await;
        net.refuse(1);
        replica.install(Some(promoted(&[2]))).await.unwrap();
        assert!(is_done(&replica.write("new", None).await) && primary.lease.runs());
        assert_eq!(primary.read("new").await, Outcome::Unavailable);
        assert_eq!(primary.write("k", None).await, Outcome::Unavailable);
    }
}

#[tokio::test(start_paused = true)]
async fn steady_reads_never_wait_and_an_idle_shard_sends_nothing() {
    let net = Net::probing();
    let (primary, _replica) = pair(&net).await;
    assert!(is_done(&primary.read("k").await));
    let before = net.calls.load(Ordering::SeqCst);
    for _ in 0..1_000 {
        sleep(ms(1)).await;
        let began = Instant::now();
        assert!(is_done(&primary.read("k").await) && began.elapsed().is_zero());
    }
    let renewals = net.calls.load(Ordering::SeqCst) - before;
    assert!((10..=20).contains(&renewals), "{renewals} calls in a second");
    sleep(ms(500)).await;
    let idle = net.calls.load(Ordering::SeqCst);
    sleep(ms(60_000)).await;
    assert_eq!(net.calls.load(Ordering::SeqCst), idle);
    assert!(is_done(&primary.read("k").await), "an expired promise is no error");
}

#[tokio::test(start_paused = true)]
async fn read_under_a_promise_is_discarded_if_the_session_ends_meanwhile() {
    let (primary, _replica) = pair(&Net::probing()).await;
    assert!(is_done(&primary.read("k").await));
    let read_at = |epoch| primary.copies.read_with(SHARD, Some(Epoch(epoch)), |_| async { Some(()) });
    assert!(is_done(&read_at(1).await) && !is_done(&read_at(0).await));
    let overtaken = primary.copies.read_with(SHARD, None, |_| async {
        primary.end().await;
        Some(())
    });
    assert_eq!(overtaken.await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn successor_waits_for_the_end_of_its_promise() {
    let net = Net::probing();
    let (primary, mut replica) = pair(&net).await;
    assert!(is_done(&primary.read("k").await));
    let promised = Instant::now();
    net.refuse(1);
    replica.install(Some(promoted(&[2]))).await.unwrap();
    assert!(is_done(&primary.read("k").await), "the promise still runs");
    assert!(is_done(&replica.write("new", None).await));
    assert!((ms(105)..ms(115)).contains(&promised.elapsed()), "{:?}", promised.elapsed());
    assert_eq!(primary.read("new").await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn successor_does_not_wait_once_its_predecessor_has_adopted_the_epoch() {
    let (primary, mut replica) = pair(&Net::probing()).await;
    assert!(is_done(&primary.read("k").await));
    let promised = Instant::now();
    replica.install(Some(promoted(&[1, 2]))).await.unwrap();
    assert!(is_done(&replica.write("new", None).await) && promised.elapsed().is_zero());
}

#[tokio::test(start_paused = true)]
async fn restarted_copy_assumes_that_it_has_just_promised() {
    let net = Net::probing();
    let (_primary, replica) = pair(&net).await;
    let (disk, started) = (replica.disk().await, Instant::now());
    let mut replica = Node::restart(2, &net, Arc::new(TokioSpawn), Some(disk)).await;
    replica.install(Some(promoted(&[1, 2]))).await.unwrap();
    replica.grant(LEASE_MS);
    assert!(is_done(&replica.write("new", None).await) && started.elapsed() >= ms(105));
}

#[tokio::test(start_paused = true)]
async fn unregistered_replica_responds_only_from_the_disk_that_the_primary_knows() {
    for (incarnation, serves) in [(1, true), (0, false), (2, false)] {
        let net = Net::probing();
        let (primary, replica) = pair(&net).await;
        sleep(ms(2 * LEASE_MS)).await;
        let mut disk = TestDisk::left(replica.disk().await);
        disk.incarnation = Some(Incarnation(incarnation));
        let restarted = Node::on(disk, 2, &net, Arc::new(TokioSpawn)).await;
        restarted.end().await;
        assert_eq!(is_done(&primary.read("k").await), serves, "incarnation {incarnation}");
        assert_eq!(is_done(&primary.write("k", None).await), serves, "incarnation {incarnation}");
    }
}

#[tokio::test(start_paused = true)]
async fn copy_that_has_seen_a_restore_refuses_its_old_primary() {
    let (primary, replica) = pair(&Net::probing()).await;
    replica.copies.save_generation(2).await.unwrap();
    assert_eq!(primary.read("k").await, Outcome::Unavailable);
    assert_eq!(primary.write("late", None).await, Outcome::Unknown);
    assert!(!replica.disk().await.writes.contains_key("late"));
}

#[tokio::test(start_paused = true)]
async fn primary_resumes_after_a_hand_over_that_does_not_end() {
    let (mut primary, _replica) = pair(&Net::probing()).await;
    let began = Instant::now();
    primary.install(Some(handing_over(assignment(1, 2, 1, false)))).await.unwrap();
    assert!(primary.report().await.2.done);
    assert_eq!(primary.write("k", None).await, Outcome::Unavailable);
    assert!(matches!(primary.write("k", None).await, Outcome::Done { epoch: Epoch(1), .. }));
    assert!((ms(3_000)..ms(3_100)).contains(&began.elapsed()), "{:?}", began.elapsed());
}

/// A move's target has failed right after its promotion, and the source is primary again.
#[tokio::test(start_paused = true)]
async fn new_primary_drops_a_failed_target_instead_of_handing_over_to_it() {
    let net = Net::probing();
    let (mut primary, _replica) = pair(&net).await;
    net.refuse(2);
    primary.install(Some(handing_over(assignment(1, 2, 3, false)))).await.unwrap();
    assert_eq!(proposed(&mut primary).await, [name(1)]);
}

#[tokio::test(start_paused = true)]
async fn primary_without_a_lease_proposes_nothing() {
    let net = Net::probing();
    let (mut primary, _replica) = pair(&net).await;
    sleep(ms(LEASE_MS)).await;
    net.set_frozen(2, true);
    assert_eq!(primary.read("k").await, Outcome::Unavailable);
    net.set_frozen(2, false);
    assert!(is_done(&primary.read("k").await) && primary.no_report());
}

#[tokio::test(start_paused = true)]
async fn replica_that_refuses_connections_is_dropped_and_reported_at_once() {
    let net = Net::probing();
    let (mut primary, _replica) = pair(&net).await;
    net.refuse(2);
    let (copies, began) = (primary.copies.clone(), Instant::now());
    let reading = tokio::spawn(async move { copies.read_with(SHARD, None, |_| async { Some(()) }).await });
    let report = primary.report().await;
    assert!(began.elapsed() < ms(50) && report.2.in_sync_set.as_ref().unwrap().members.len() == 1);
    assert_eq!(symptoms(&primary), [Symptom::Refused]);
    primary.accept(&report).await;
    assert!(is_done(&reading.await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn replica_suspects_a_primary_that_falls_silent_until_it_responds() {
    let net = Net::probing();
    let (_primary, replica) = pair(&net).await;
    net.set_frozen(1, true);
    sleep(ms(950)).await;
    assert_eq!(symptoms(&replica), []);
    sleep(ms(100)).await;
    assert_eq!(symptoms(&replica), [Symptom::Silent]);
    net.set_frozen(1, false);
    sleep(ms(110)).await;
    assert_eq!(symptoms(&replica), []);
}

#[tokio::test(start_paused = true)]
async fn successor_drops_a_predecessor_that_the_leader_suspects_without_a_timeout() {
    let net = Net::probing();
    let (_primary, mut replica) = pair(&net).await;
    sleep(ms(1_000)).await;
    net.set_frozen(1, true);
    replica.install(Some(promoted(&[1, 2]))).await.unwrap();
    let began = Instant::now();
    replica.copies.on_suspected(&[NodeAddr { node: name(1), addr: "d1:1".to_owned() }]);
    assert_eq!(proposed(&mut replica).await, [name(2)]);
    assert!(began.elapsed() < ms(100));
    assert_eq!(symptoms(&replica), [], "the leader's suspicion is not reported back");
}

#[tokio::test(start_paused = true)]
async fn only_an_in_sync_copy_serves_stale_reads() {
    let net = Net::probing();
    let (_primary, mut replica) = pair(&net).await;
    net.refuse(1);
    assert_eq!(read_stale(&replica).await, Outcome::Done { epoch: Epoch(1), body: () });
    let dropped = Assignment { in_sync_version: 2, in_sync: vec![name(1)], ..assignment(2, 2, 1, false) };
    replica.install(Some(dropped)).await.unwrap();
    assert_eq!(read_stale(&replica).await, Outcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn shard_is_initialized_with_a_replica_that_is_suspected_while_it_starts() {
    let net = Net::probing();
    let mut primary = Node::start(1, &net, Arc::new(TokioSpawn)).await;
    primary.grant(LEASE_MS);
    primary.install(Some(assignment(1, 2, 1, true))).await.unwrap();
    sleep(ms(500)).await;
    assert!(!symptoms(&primary).is_empty(), "the replica is suspected");
    let mut replica = Node::start(2, &net, Arc::new(TokioSpawn)).await;
    replica.install(Some(assignment(2, 2, 1, true))).await.unwrap();
    assert_eq!(proposed(&mut primary).await, [name(1), name(2)]);
}

#[tokio::test(start_paused = true)]
async fn incoming_messages_do_not_hide_a_link_that_loses_calls() {
    let net = Net::probing();
    let (primary, _replica) = pair(&net).await;
    net.set_frozen(2, true);
    let messages = async {
        for _ in 0..22 {
            primary.copies.suspects().on_message(&name(2));
            sleep(ms(50)).await;
        }
        symptoms(&primary)
    };
    assert_eq!(tokio::join!(primary.write("k", None), messages).1, [Symptom::Silent]);
}

#[tokio::test(start_paused = true)]
async fn replica_behind_a_lossy_link_rejoins_only_if_it_is_needed() {
    for count in [2, 3] {
        let (net, mut nodes) = (Net::probing(), Vec::new());
        for n in 1..=count {
            let mut node = Node::start(n, &net, Arc::new(TokioSpawn)).await;
            node.install(Some(assignment(n, count, 1, true))).await.unwrap();
            node.grant(LEASE_MS);
            nodes.push(node);
        }
        let (primary, all) = (&mut nodes[0], (1..=count).map(name).collect::<Vec<_>>());
        primary.copies.suspects().set_lossy([name(count)].into());
        let report = primary.report().await;
        primary.accept(&report).await;
        let in_sync = (1..count).map(name).collect();
        let dropped = Assignment { in_sync_version: 5, in_sync, ..assignment(1, count, 1, false) };
        primary.install(Some(dropped)).await.unwrap();
        if count == 3 {
            sleep(ms(2_000)).await;
            assert!(primary.no_report());
            primary.copies.suspects().set_lossy([].into());
        }
        assert_eq!(proposed(primary).await, all);
    }
}
