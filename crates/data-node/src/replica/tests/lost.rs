//! Tests of missing and failed copies.

use super::world::*;
use super::*;

#[test]
fn missing_copy_is_reported_lost_and_not_recreated() {
    let mut world = opened(3, 3);
    let n2 = node("n2");
    world.crash(&n2, 0);
    world.nodes.get_mut(&n2).unwrap().store.delete().unwrap();
    world.restart(&n2);
    world.install(&n2);
    let lost = |m: &Message| matches!(m, Message::Report { body, .. } if body.lost);
    assert!(world.messages.iter().any(lost), "{:?}", world.messages);
    assert_eq!(world.nodes[&n2].store.copy(), None);
}

/// A primary restored from a copied directory or a snapshot may register in time to stay primary. Aligning the others with it
/// would lose the writes acknowledged since then.
#[test]
fn rolled_back_primary_is_reported_lost_and_aligns_nothing() {
    let mut world = opened(3, 3);
    let n1 = node("n1");
    world.put(&n1, "old", "1");
    world.run(1_000);
    let saved = world.nodes[&n1].store.copy().unwrap();
    world.crash(&n1, 0);
    world.restart(&n1);
    world.run(1_000);
    let ticket = world.put(&n1, "new", "2");
    world.run(1_000);
    assert!(matches!(world.reply(ticket), Some(Reply::Written { .. })), "{:?}", world.reply(ticket));
    world.crash(&n1, 0);
    world.nodes.get_mut(&n1).unwrap().store = memory::MemoryStore::from(Some(saved));
    world.restart(&n1);
    let is_lost = |m: &Message| matches!(m, Message::Report { body, .. } if body.lost);
    for _ in 0..1_000 {
        if world.messages.iter().any(is_lost) {
            break;
        }
        world.install(&n1);
        world.names().iter().for_each(|name| world.complete_store(name));
        if !world.messages.is_empty() {
            let message = world.messages.remove(0);
            assert!(
                !matches!(&message, Message::Request { request: Request::Align { .. }, .. }),
                "{message:?}"
            );
            world.deliver(message);
        }
    }
    assert!(world.messages.iter().any(is_lost), "{:?}", world.messages);
    assert_eq!(world.serving(), []);
}

/// Has the primary accept a write that the store of `replica` fails to persist.
fn fail_a_write_at(world: &mut World, replica: &NodeId) {
    world.put(&node("n1"), "k", "v");
    while let Some(message) = world.messages.pop() {
        world.deliver(message);
    }
    let (op, _) = world.nodes.get_mut(replica).unwrap().queue.pop_front().unwrap();
    world.step(replica, Input::Stored { op, result: store::StoreResult::Failed });
}

#[test]
fn a_copy_that_fails_is_reported_lost() {
    let mut world = opened(3, 3);
    fail_a_write_at(&mut world, &node("n2"));
    assert!(world.messages.iter().any(|m| matches!(m, Message::Report { body, .. } if body.lost)));
    assert!(world.messages.iter().any(|m| matches!(m, Message::Answer { answer: Answer::NoCopy, .. })));
}

/// If the primary kept the lost copy's peer state, it and the new copy would wait for each other until the migration was aborted.
#[test]
fn primary_resets_peer_after_learning_late_of_lost_copy() {
    let mut world = opened(2, 2);
    let (n1, n2) = (node("n1"), node("n2"));
    fail_a_write_at(&mut world, &n2);
    world.nodes.get_mut(&n2).unwrap().store.delete().unwrap();
    // The new copy responds before the primary has learned of the loss.
    for _ in 0..100 {
        while let Some(message) = world.messages.pop() {
            world.deliver(message);
        }
        world.install(&n2);
        world.names().iter().for_each(|name| world.complete_store(name));
        world.heartbeat(&n2);
        world.tick(10);
    }
    assert!(world.coordinator.migration.is_some() && world.nodes[&n1].installed < world.coordinator.revision);
    world.run(1_000);
    assert!(world.coordinator.in_sync.contains(&n2), "{:?}", world.coordinator.migration);
    assert_eq!(world.contents().len(), 1);
}

#[test]
fn primary_that_fails_to_create_its_copy_asks_for_another_epoch() {
    let n1 = node("n1");
    let founding = coordinator::Coordinator::new(std::slice::from_ref(&n1), 1).assignment(&n1).unwrap();
    let creation = |outputs: Vec<Output>| {
        outputs.into_iter().find_map(|output| match output {
            Output::Store { op, action: StoreAction::Create } => Some(op),
            _ => None,
        })
    };
    let loss = |outputs: Vec<Output>| {
        outputs.into_iter().find_map(|output| match output {
            Output::Report { report, body } if body.lost => Some((report, body.error)),
            _ => None,
        })
    };
    let mut replica = Replica::new(n1, ShardId(0), Limits::default(), None);
    let op = creation(replica.handle(0, assigned_input(founding.clone()))).unwrap();
    let (report, error) =
        loss(replica.handle(0, Input::Stored { op, result: store::StoreResult::Failed })).unwrap();
    assert_eq!(error, None, "a broken disk would start epochs without a pause");
    assert_eq!(loss(replica.handle(10, Input::Reported { report, outcome: ReportOutcome::Accepted })), None);
    let (_, error) = loss(replica.handle(1_000, Input::Tick)).unwrap();
    assert_eq!(error.as_deref(), Some("create_failed"));

    assert_eq!(creation(replica.handle(1_000, assigned_input(founding.clone()))), None);
    let next = Assignment { epoch: Epoch(2), ..founding };
    assert!(creation(replica.handle(1_000, assigned_input(next))).is_some());
}

#[test]
fn failed_learner_is_recreated_only_in_preparing() {
    let world = opened(2, 1);
    let (n1, n2) = (node("n1"), node("n2"));
    let target = world.coordinator.assignment(&n1).unwrap().copies[0].clone();
    let target = NodeAddr { node: n2.clone(), addr: target.addr };
    let learner = |version, phase| {
        let kind = MigrationKind::Add;
        let id = ruvector_cluster_protocol::ids::MigrationId(1);
        let migration = AssignedMigration { id, phase, kind, source: None, target: Some(target.clone()) };
        let of_primary = world.coordinator.assignment(&n1).unwrap();
        assigned_input(Assignment {
            role: Role::Learner,
            in_sync_version: version,
            min_in_sync: None,
            complete: None,
            migration: Some(migration),
            ..of_primary
        })
    };
    let creates = |outputs: &[Output]| {
        outputs.iter().any(|output| matches!(output, Output::Store { action: StoreAction::Create, .. }))
    };
    let found = store::StoreState { adopted: Epoch(1), full: true, ..Default::default() };
    let mut replica = Replica::new(n2, ShardId(0), Limits::default(), Some(found));
    let gap = |output: &Output| match output {
        Output::Report { report, body } if body.error.as_deref() == Some("gap") => Some(*report),
        _ => None,
    };
    let outputs = replica.handle(0, learner(1, Phase::Admitting));
    let report = outputs.iter().find_map(gap).expect("a copy without a stream reports it");
    let request = Request::Adopt { epoch: Epoch(2), marks: vec![position(0, 0)] };
    let outputs = replica.handle(0, Input::Request { ticket: Ticket(1), from: n1.clone(), request });
    let op = outputs.iter().find_map(|output| match output {
        Output::Store { op, .. } => Some(*op),
        _ => None,
    });
    let failed = Input::Stored { op: op.unwrap(), result: store::StoreResult::Failed };
    assert!(!creates(&replica.handle(0, failed)));
    assert!(!creates(&replica.handle(0, learner(2, Phase::Admitting))));
    let outputs = replica.handle(5_000, Input::Reported { report, outcome: ReportOutcome::Accepted });
    assert!(
        outputs.iter().any(|output| gap(output).is_some()),
        "one that failed reports it too: {outputs:?}"
    );
    let outputs = replica.handle(5_000, learner(2, Phase::Preparing));
    assert!(creates(&outputs), "{outputs:?}");
}
