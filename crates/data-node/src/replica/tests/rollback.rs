//! Tests of copies whose disk was rolled back within one epoch.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::wire::SET_BACK;

use super::world::*;
use super::*;
use crate::replica::memory::MemoryStore;

/// Writes `old`, takes snapshots, writes `new`, stops all nodes, and rolls back the disks of `stale`.
fn after_outage(stale: &[&str]) -> World {
    let mut world = opened(3, 3);
    world.coordinator.knows_yields = true;
    let n1 = node("n1");
    world.put(&n1, "old", "1");
    world.run(100);
    let snapshots: Vec<_> = stale.iter().map(|name| world.nodes[&node(name)].store.copy()).collect();
    let ticket = world.put(&n1, "new", "2");
    world.run(100);
    assert_eq!(world.reply(ticket).cloned(), written(1, 2));
    world.names().iter().for_each(|name| world.crash(name, 0));
    for (name, snapshot) in stale.iter().zip(snapshots) {
        world.nodes.get_mut(&node(name)).unwrap().store = MemoryStore::from(snapshot);
    }
    // `World::check` requires in-sync copies to have every observed write, which the stale ones temporarily don't.
    world.seen.remove("new");
    world
}

fn replica<'a>(world: &'a mut World, name: &NodeId) -> &'a mut Replica {
    world.nodes.get_mut(name).unwrap().replica.as_mut().unwrap()
}

fn assert_all_have_both_writes(world: &World) {
    let both = vec![("new".to_owned(), Value::from("2")), ("old".to_owned(), Value::from("1"))];
    assert_eq!(world.contents(), BTreeSet::from([both]));
    assert_eq!((world.coordinator.in_sync.len(), world.serving().len()), (3, 1));
}

fn reports_rollback(world: &World) -> bool {
    let is_meant = |body: &Report| body.lost && body.error.as_deref() == Some(SET_BACK);
    world.messages.iter().any(|message| matches!(message, Message::Report { body, .. } if is_meant(body)))
}

#[test]
fn a_copy_below_its_checkpoint_does_not_lead_and_keeps_its_content() {
    let (mut world, n1) = (after_outage(&["n1"]), node("n1"));
    let before = world.nodes[&n1].store.copy();
    world.restart(&n1);
    world.step(&n1, Input::Checkpoint(position(1, 2)));
    world.install(&n1);
    assert!(reports_rollback(&world), "{:?}", world.messages);
    assert!(replica(&mut world, &n1).status().begins, "no move may end on its heartbeat");
    world.run(10_000);
    assert_eq!((world.serving(), world.nodes[&n1].store.copy()), (vec![], before));

    // An operator forces it to lead.
    let coordinator = &mut world.coordinator;
    (coordinator.founding, coordinator.in_sync) = (true, BTreeSet::from([n1.clone()]));
    coordinator.register(&node("n2"));
    coordinator.epoch += 1;
    world.run(5_000);
    assert_eq!(world.serving(), [n1]);
    assert_eq!(world.contents(), BTreeSet::from([vec![("old".to_owned(), Value::from("1"))]]));
}

#[test]
fn a_replica_below_its_checkpoint_is_filled_again() {
    let (mut world, n2) = (after_outage(&["n2"]), node("n2"));
    world.names().iter().for_each(|name| world.restart(name));
    world.step(&n2, Input::Checkpoint(position(1, 2)));
    world.install(&n2);
    assert!(reports_rollback(&world), "{:?}", world.messages);
    world.run(10_000);
    assert_all_have_both_writes(&world);
}

#[test]
fn an_intact_copy_that_returns_alone_leads() {
    let (mut world, n2) = (after_outage(&[]), node("n2"));
    world.restart(&n2);
    world.step(&n2, Input::Checkpoint(position(1, 2)));
    world.run(10_000);
    assert_eq!(world.serving(), [n2]);
}

#[test]
fn copy_that_opens_late_is_checked_against_checkpoint() {
    for (checkpoint, is_set_back) in [(position(1, 1), false), (position(1, 2), true)] {
        let found = after_outage(&["n1"]).nodes[&node("n1")].store.state().unwrap();
        let mut replica = Replica::new(node("n1"), ShardId(0), Limits::default(), None).unread();
        replica.handle(0, Input::Checkpoint(checkpoint));
        assert!(!replica.is_set_back() && replica.may_be_set_back());
        replica.handle(0, Input::StoreFound(found));
        assert_eq!(replica.is_set_back(), is_set_back);
    }
}

/// The last write is in no checkpoint, so only the other copies show that it is missing.
#[test]
fn restarted_primary_yields_in_any_start_order() {
    let orders = [["n1", "n2", "n3"], ["n2", "n1", "n3"], ["n3", "n2", "n1"], ["n2", "n3", "n1"]];
    for stale in [&["n1"][..], &["n2"], &["n1", "n2"], &["n2", "n3"]] {
        // After 10 s a node leads alone, and the others have left the in-sync set.
        for (order, apart_ms) in orders.iter().flat_map(|order| [(order, 0), (order, 10_000)]) {
            let mut world = after_outage(stale);
            for name in order {
                world.restart(&node(name));
                world.run(apart_ms);
            }
            world.run(10_000);
            assert_all_have_both_writes(&world);
        }
    }
}

#[test]
fn a_primary_serves_nothing_while_its_yield_has_no_outcome() {
    let (mut world, n1) = (after_outage(&["n1"]), node("n1"));
    world.names().iter().for_each(|name| world.restart(name));
    world.names().iter().for_each(|name| world.install(name));
    for _ in 0..200 {
        world.heartbeat(&n1);
        for message in std::mem::take(&mut world.messages) {
            match message {
                Message::Report { .. } => world.lose(message),
                _ => world.deliver(message),
            }
        }
        world.names().iter().for_each(|name| world.complete_store(name));
        world.tick(10);
        assert_eq!(world.serving(), []);
    }
    world.run(3_000);
    assert_all_have_both_writes(&world);
}

#[test]
fn a_primary_whose_yield_is_refused_continues() {
    let mut world = after_outage(&["n1"]);
    world.coordinator.knows_yields = false;
    world.names().iter().for_each(|name| world.restart(name));
    world.run(5_000);
    assert_eq!((world.serving(), world.contents().len()), (vec![node("n1")], 1));
}

/// The first longer log may be a dropped replica's, which must not truncate the log of an in-sync one.
#[test]
fn promoted_replica_yields_to_still_longer_log() {
    let (mut world, [n1, n2]) = (opened(3, 3), ["n1", "n2"].map(node));
    world.coordinator.knows_yields = true;
    let snapshot = world.nodes[&n1].store.copy();
    // n2 gets the first write only, once its store works again.
    world.stuck.insert(n2.clone());
    world.put(&n1, "old", "1");
    world.run(0);
    world.fail_store(&n2);
    world.run(2_000);
    world.put(&n1, "new", "2");
    world.run(2_000);
    assert!(!world.coordinator.in_sync.contains(&n2));
    world.crash(&n1, 0);
    world.repair_store(&n2);
    world.run(0);
    world.nodes.get_mut(&n1).unwrap().store = MemoryStore::from(snapshot);
    world.seen.clear();
    world.restart(&n1);
    world.run(10_000);
    assert_all_have_both_writes(&world);
}

#[test]
fn a_primary_yields_only_once_its_epoch_is_on_disk() {
    let (mut world, n1) = (after_outage(&["n1"]), node("n1"));
    world.names().iter().for_each(|name| world.restart(name));
    world.stuck.insert(n1.clone());
    let epoch = world.coordinator.epoch;
    world.run(500);
    assert_eq!((world.coordinator.epoch, &world.coordinator.primary), (epoch, &n1));
    world.stuck.clear();
    world.run(3_000);
    assert_all_have_both_writes(&world);
}
