//! Tests with values of the maximum size that clients may write.

use super::world::*;
use super::*;

const LARGE: usize = 8 << 20;
/// The maximum payload of one message. As base64 in JSON, it fits the body limit between nodes.
const MAX_MESSAGE: u64 = 44 << 20;

fn put_large(world: &mut World, keys: std::ops::Range<usize>) -> Vec<Ticket> {
    let value = Value::from(vec![7; LARGE]);
    let write =
        |key: usize| Operation::Write(ClientWrite::new(format!("k{key}").into(), Some(value.clone())));
    keys.map(|key| world.client(&node("n1"), &format!("k{key}"), write(key))).collect()
}

/// Creates an open shard on three nodes, with the default limits.
pub(super) fn world() -> World {
    let mut world = World::new(3, 3);
    world.limits = Limits::default();
    for name in world.names() {
        let fresh = Replica::new(name.clone(), ShardId(0), Limits::default(), None);
        world.nodes.get_mut(&name).unwrap().replica = Some(fresh);
    }
    world.run(500);
    world
}

#[test]
fn concurrent_large_values_are_replicated() {
    let mut world = world();
    let tickets = put_large(&mut world, 0..6);
    world.run(0);
    for ticket in tickets {
        assert!(matches!(world.reply(ticket), Some(Reply::Written { .. })), "{:?}", world.reply(ticket));
    }
    assert_eq!(world.coordinator.in_sync.len(), 3);
    assert_eq!(world.contents().len(), 1);
    assert!(world.largest_message < MAX_MESSAGE, "{}", world.largest_message);
}

#[test]
fn missed_large_values_are_sent_in_pieces() {
    let mut world = world();
    let n3 = node("n3");
    put_large(&mut world, 0..1);
    world.run(0);
    world.crash(&n3, 0);
    world.run(3_000);
    put_large(&mut world, 1..9);
    world.run(0);
    world.restart(&n3);
    world.run(5_000);
    assert!(world.coordinator.in_sync.contains(&n3));
    assert_eq!(world.contents().len(), 1);
    assert!(world.largest_message < MAX_MESSAGE, "{}", world.largest_message);
}

#[test]
fn value_larger_than_a_message_is_refused() {
    let mut world = world();
    let value = Some(Value::from(vec![7; 50 << 20]));
    let ticket = world.client(&node("n1"), "k", Operation::Write(ClientWrite::new("k".into(), value)));
    assert_eq!(world.reply(ticket), Some(&Reply::Refused(Refusal::Unavailable)));
    let small = world.put(&node("n1"), "k", "v");
    world.run(0);
    assert_eq!(world.reply(small).cloned(), written(1, 1));
}
