//! Tests of copies whose stores fail temporarily.

use super::world::*;
use super::*;
use crate::replica::wire::Write;

#[test]
fn writes_continue_at_once_without_failing_replica() {
    let mut world = opened(3, 3);
    let (n1, n3) = (node("n1"), node("n3"));
    let begun_ms = world.now_ms;
    let ticket = world.put(&n1, "k", "v");
    while let Some(message) = world.messages.pop() {
        world.deliver(message);
    }
    world.fail_store(&n3);
    world.run(0);
    assert_eq!(world.reply(ticket).cloned(), written(1, 1));
    assert_eq!(world.now_ms, begun_ms, "nobody waits for its silence");
    assert!(!world.coordinator.in_sync.contains(&n3));
    let later = world.put(&n1, "k", "w");
    world.run(0);
    assert_eq!(world.reply(later).cloned(), written(1, 2));
}

#[test]
fn recovered_replica_is_readmitted_without_fill() {
    let mut world = opened(3, 3);
    let (n1, n3) = (node("n1"), node("n3"));
    world.put(&n1, "a", "1");
    world.run(0);
    world.fail_store(&n3);
    for i in 0..30 {
        world.put(&n1, &format!("k{}", i % 7), &format!("v{i}"));
        world.run(300);
    }
    assert!(!world.coordinator.in_sync.contains(&n3));
    world.repair_store(&n3);
    world.run(1_500);
    assert!(world.coordinator.in_sync.contains(&n3));
    assert_eq!(world.contents().len(), 1);
    assert_eq!(world.filling_bytes, 0, "it lacked a few writes only");
}

/// Older builds treat a `have` with `full: false` as a copy that no longer counts, and continue without it.
#[test]
fn failing_copy_responds_compatibly_and_delays_repeats() {
    let mut world = opened(3, 3);
    let n3 = node("n3");
    world.put(&node("n1"), "k", "v");
    world.run(0);
    world.fail_store(&n3);
    let now_ms = world.now_ms;
    let replica = world.nodes.get_mut(&n3).unwrap().replica.as_mut().unwrap();
    let write = |n| Write { position: position(1, n), key: "k".into(), value: None };
    let forward = |ticket| Input::Request {
        ticket: Ticket(ticket),
        from: node("n1"),
        request: Request::forward(Epoch(1), position(1, 1), vec![write(2).into()]),
    };
    let unsure = |ticket| {
        let answer = Answer::Have { epoch: Epoch(1), last: position(1, 1), full: false };
        [Output::Answer { ticket: Ticket(ticket), answer }]
    };
    assert_eq!(replica.handle(now_ms, forward(900)), unsure(900));
    assert_eq!(replica.handle(now_ms, forward(901)), []);
    assert_eq!(replica.handle(now_ms + 499, Input::Tick), []);
    assert_eq!(replica.handle(now_ms + 500, Input::Tick), unsure(901));
    // A newer primary gets its first response without delay.
    let request = Request::Adopt { epoch: Epoch(2), marks: vec![position(0, 0)] };
    let outputs =
        replica.handle(now_ms + 500, Input::Request { ticket: Ticket(902), from: node("n2"), request });
    let is_unsure = |output: &Output| {
        matches!(output, Output::Answer { answer: Answer::Adopted { epoch: Epoch(2), full: false, .. }, .. })
    };
    assert!(outputs.iter().any(is_unsure), "{outputs:?}");
}

#[test]
fn failing_primary_serves_only_reads_and_hands_over() {
    let mut world = opened(3, 3);
    let (n1, n2) = (node("n1"), node("n2"));
    world.put(&n1, "k", "v");
    world.run(0);
    let under_way = world.put(&n1, "k", "w");
    world.fail_store(&n1);
    let early = world.put(&n1, "l", "v");
    world.run(0);
    let read = world.read(&n1, "k");
    assert!(matches!(world.reply(read), Some(Reply::ReadAt { .. })), "what it has may be read");
    assert_eq!((world.reply(under_way), world.reply(early)), (None, None));
    let begun_ms = world.now_ms;
    world.coordinator.migrate(MigrationKind::Promote, &n2, None);
    world.run(0);
    assert_eq!((world.serving(), world.now_ms), (vec![n2.clone()], begun_ms), "nobody waits for its lease");
    let refused = world.reply(early);
    assert!(
        matches!(refused, Some(Reply::Refused(Refusal::NotPrimary { .. }))),
        "nothing was done: {refused:?}"
    );
    assert_eq!(world.reply(under_way), Some(&Reply::Refused(Refusal::OutcomeUnknown)));
    let again = world.put(&n2, "l", "v");
    world.run(2_000);
    assert!(matches!(world.reply(again), Some(Reply::Written { .. })));
    assert!(!world.coordinator.in_sync.contains(&n1));
    world.repair_store(&n1);
    world.run(2_000);
    assert!(world.coordinator.in_sync.contains(&n1));
    assert_eq!(world.contents().len(), 1);
}

#[test]
fn failing_primary_refuses_held_write_after_timeout() {
    let mut world = opened(1, 1);
    let n1 = node("n1");
    world.fail_store(&n1);
    let ticket = world.put(&n1, "k", "v");
    world.run(world.limits.hold_ms);
    assert_eq!(world.reply(ticket), Some(&Reply::Refused(Refusal::Unavailable)));
    world.repair_store(&n1);
    let later = world.put(&n1, "l", "v");
    world.run(0);
    assert_eq!(world.reply(later).cloned(), written(1, 1));
}

#[test]
fn primary_that_cannot_adopt_epoch_hands_over() {
    let mut world = opened(3, 3);
    let (n1, n2, n3) = (node("n1"), node("n2"), node("n3"));
    world.fail_store(&n2);
    world.coordinator.expire(&n1);
    assert_eq!(world.coordinator.primary, n2);
    for name in [&n2, &n3] {
        world.install(name);
    }
    let begun_ms = world.now_ms;
    world.coordinator.migrate(MigrationKind::Promote, &n3, None);
    world.run(0);
    assert_eq!((world.serving(), world.now_ms), (vec![n3], begun_ms));
    world.repair_store(&n2);
    world.run(3_000);
    assert_eq!(world.coordinator.in_sync.len(), 3);
    assert_eq!(world.contents().len(), 1);
}

#[test]
fn retiring_copy_is_deleted_despite_pending_actions() {
    let mut world = opened(3, 3);
    let n3 = node("n3");
    world.put(&node("n1"), "k", "v");
    while let Some(message) = world.messages.pop() {
        world.deliver(message);
    }
    let mut assignment = world.coordinator.assignment(&n3).unwrap();
    assignment.role = ruvector_cluster_protocol::wire::Role::Retiring;
    world.step(&n3, assigned_input(assignment));
    let dismissed = |m: &Message| matches!(m, Message::Answer { answer: Answer::NoCopy, .. });
    assert!(world.messages.iter().any(dismissed), "it does not claim what may never have been stored");
    assert_eq!(world.nodes[&n3].queue.back().unwrap().1, StoreAction::Delete);
}

#[test]
fn unopened_copy_is_neither_lost_nor_recreated() {
    let mut world = opened(3, 3);
    let n3 = node("n3");
    world.put(&node("n1"), "k", "v");
    world.run(0);
    world.crash(&n3, 0);
    world.restart(&n3);
    let found = world.nodes[&n3].store.state().unwrap();
    let unread = Replica::new(n3.clone(), ShardId(0), world.limits.clone(), None).unread();
    world.nodes.get_mut(&n3).unwrap().replica = Some(unread);
    let before = world.coordinator.in_sync.clone();
    world.run(2_000);
    assert!(before.contains(&n3) && !world.coordinator.in_sync.contains(&n3), "writes go on without it");
    assert!(world.coordinator.replicas.contains(&n3), "a lost one would be a learner copy");
    let status = world.nodes[&n3].replica.as_ref().unwrap().status();
    assert!(status.held && status.filling, "it is there, and nothing is known of it: {status:?}");
    let outputs = world
        .nodes
        .get_mut(&n3)
        .unwrap()
        .replica
        .as_mut()
        .unwrap()
        .handle(world.now_ms, Input::StoreFound(found));
    world.take_outputs(&n3, outputs);
    let assignment = world.coordinator.assignment(&n3).unwrap();
    world.step(&n3, assigned_input(assignment));
    world.run(2_000);
    assert!(world.coordinator.in_sync.contains(&n3));
    assert_eq!(world.contents().len(), 1);
}
