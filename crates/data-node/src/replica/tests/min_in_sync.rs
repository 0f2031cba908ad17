//! Tests of the minimum of in-sync copies for a write.

use super::*;

fn needing_two(nodes: usize, copies: usize) -> World {
    let mut world = opened(nodes, copies);
    world.names().iter().for_each(|name| world.step(name, Input::MinInSync(2)));
    world
}

fn put(world: &mut World, key: &str) -> Option<Reply> {
    let ticket = world.put(&node("n1"), key, "v");
    world.run(0);
    world.reply(ticket).cloned()
}

#[test]
fn writes_stop_below_the_minimum_and_reads_go_on() {
    let (mut world, n1) = (needing_two(3, 3), node("n1"));
    world.fail_store(&node("n3"));
    assert_eq!(put(&mut world, "on two"), written(1, 1));
    world.fail_store(&node("n2"));
    assert_eq!(put(&mut world, "in flight"), Some(Reply::Refused(Refusal::OutcomeUnknown)));
    assert_eq!(put(&mut world, "refused"), Some(Reply::Refused(Refusal::Unavailable)));
    assert_eq!(world.nodes[&n1].store.get("refused").unwrap(), None);
    let read = world.read(&n1, "on two");
    assert!(matches!(world.reply(read), Some(Reply::ReadAt { .. })));
    world.repair_store(&node("n3"));
    world.run(1_500);
    assert_eq!(put(&mut world, "on two again"), written(1, 3));
}

#[test]
fn primary_keeps_its_minimum_and_serves_reads_while_all_stores_fail() {
    let mut world = opened(3, 3);
    let n1 = node("n1");
    world.coordinator.min_in_sync = Some(2);
    world.coordinator.revision += 1;
    assert_eq!(put(&mut world, "k"), written(1, 1));
    world.put(&n1, "in flight", "v");
    world.names().iter().for_each(|name| world.fail_store(name));
    world.run(2_000);
    assert!(world.coordinator.in_sync.len() >= 2, "{:?}", world.coordinator.in_sync);
    let read = world.read(&n1, "k");
    assert!(matches!(world.reply(read), Some(Reply::ReadAt { .. })));
}

/// Returns a shard with three copies and a minimum of 2, whose replicas' disks complete nothing.
fn with_stuck_replicas() -> World {
    let mut world = opened(3, 3);
    world.coordinator.min_in_sync = Some(2);
    world.coordinator.revision += 1;
    world.run(0);
    world.stuck.extend([node("n2"), node("n3")]);
    world
}

#[test]
fn write_waits_for_slow_replicas_that_the_minimum_needs() {
    let mut world = with_stuck_replicas();
    let ticket = world.put(&node("n1"), "k", "v");
    world.run(3_000);
    assert_eq!(world.coordinator.in_sync.len(), 3);
    world.stuck.clear();
    world.run(200);
    assert_eq!(world.reply(ticket).cloned(), written(1, 1));
}

#[test]
fn slow_replica_is_dropped_once_another_makes_the_minimum() {
    let mut world = with_stuck_replicas();
    let ticket = world.put(&node("n1"), "k", "v");
    world.run(3_000);
    world.stuck.remove(&node("n2"));
    world.run(200);
    assert_eq!(world.reply(ticket).cloned(), written(1, 1));
    assert_eq!(world.coordinator.in_sync.len(), 2);
}

#[test]
fn needed_replicas_that_never_store_are_dropped_in_the_end() {
    let mut world = with_stuck_replicas();
    world.put(&node("n1"), "k", "v");
    world.run(world.limits.needed_silence_ms + 200);
    assert_eq!(world.coordinator.in_sync.len(), 1);
}
