//! Tests of repeated and late writes. The model checker covers the orders of their attempts, and splits.

use ruvector_cluster_protocol::ids::Incarnation;
use ruvector_cluster_protocol::write_id::WriteId;

use super::super::origins::Origin;
use super::*;

/// Sends a write to the primary, without letting any time pass.
fn send(world: &mut World, write: ClientWrite) -> Ticket {
    let primary = world.coordinator.primary.clone();
    let key = write.key.clone();
    world.client(&primary, &key, Operation::Write(write))
}

fn reply_to(world: &mut World, write: ClientWrite) -> Option<Reply> {
    let ticket = send(world, write);
    world.run(0);
    world.reply(ticket).cloned()
}

/// Returns an attempt of the call that writes "old".
fn attempt(attempt: u32) -> ClientWrite {
    ClientWrite { id: Some(WriteId::new(7, 10, attempt)), ..ClientWrite::new("k".into(), Some("old".into())) }
}

fn repeated(epoch: u64, position: Position) -> Option<Reply> {
    Some(Reply::Repeated { epoch: Epoch(epoch), position })
}

fn value(world: &World) -> Option<Value> {
    world.nodes[&world.coordinator.primary].store.get("k").unwrap()
}

#[test]
fn late_attempt_does_not_overwrite_a_newer_write() {
    let mut world = opened(3, 3);
    assert_eq!(reply_to(&mut world, attempt(2)), written(1, 1));
    world.put(&node("n1"), "k", "new");
    assert_eq!(reply_to(&mut world, attempt(1)), Some(Reply::Refused(Refusal::Fenced { next_sequence: 11 })));
    assert_eq!(value(&world), Some("new".into()));
}

#[test]
fn repeat_waits_for_its_write_and_precedes_its_condition() {
    let mut world = opened(2, 2);
    world.put(&node("n1"), "k", "first");
    let conditional = |number| ClientWrite { if_stamp: Some(position(1, 1)), ..attempt(number) };
    send(&mut world, conditional(1));
    let second = send(&mut world, conditional(2));
    assert_eq!(world.reply(second), None);
    world.run(0);
    assert_eq!(world.reply(second).cloned(), repeated(1, position(1, 2)));
}

#[test]
fn repeat_is_not_acknowledged_below_the_minimum_of_copies() {
    let mut world = opened(2, 2);
    world.names().iter().for_each(|name| world.step(name, Input::MinInSync(2)));
    world.fail_store(&node("n2"));
    let tickets = [1, 2].map(|number| send(&mut world, attempt(number)));
    world.run(0);
    let expected =
        [Refusal::OutcomeUnknown, Refusal::Unavailable].map(|refusal| Some(Reply::Refused(refusal)));
    assert_eq!(tickets.map(|ticket| world.reply(ticket).cloned()), expected);
}

#[test]
fn repeat_is_recognized_after_a_fill_a_restart_and_a_failover() {
    let mut world = opened(2, 2);
    let (n1, n2) = (node("n1"), node("n2"));
    world.crash(&n2, 0);
    world.run(5_000);
    assert_eq!(reply_to(&mut world, attempt(1)), written(1, 1));
    for number in 0..tail::TAIL_ENTRIES + 10 {
        world.put(&n1, "k", &number.to_string());
        world.run(0);
    }
    // The primary's next process has the call only below the floor of its tail.
    world.crash(&n1, 0);
    world.restart(&n1);
    world.run(10_000);
    world.restart(&n2);
    world.run(10_000);
    world.crash(&n1, 0);
    world.run(10_000);
    assert_eq!(world.serving(), [n2]);
    let epoch = world.coordinator.epoch;
    let before = value(&world);
    assert_eq!(reply_to(&mut world, attempt(2)), repeated(epoch, position(1, 1)));
    assert_eq!(value(&world), before);
}

#[test]
fn marker_fences_an_attempt_that_has_not_written_yet() {
    let mut world = opened(2, 2);
    let marker = |cut_count| ClientWrite { id: attempt(2).id, ..ClientWrite::marker(cut_count) };
    let for_other_keys = reply_to(&mut world, marker(1));
    assert!(matches!(for_other_keys, Some(Reply::Refused(Refusal::NotPrimary { .. }))));
    assert_eq!(reply_to(&mut world, marker(0)), written(1, 1));
    assert!(matches!(reply_to(&mut world, attempt(1)), Some(Reply::Refused(Refusal::Fenced { .. }))));
    assert_eq!(value(&world), None);
}

#[test]
fn given_up_forward_does_not_overwrite_a_later_one_of_its_gateway() {
    let mut world = opened(2, 2);
    let forward = |gateway, number, value: &'static str| ClientWrite {
        origin: Some(Origin { gateway, generation: (Incarnation(1), number) }),
        ..ClientWrite::new("k".into(), Some(value.into()))
    };
    assert_eq!(reply_to(&mut world, forward(1, 1, "new")), written(1, 1));
    assert_eq!(reply_to(&mut world, forward(1, 0, "old")), Some(Reply::Refused(Refusal::Unavailable)));
    assert_eq!(reply_to(&mut world, forward(2, 0, "of another gateway")), written(1, 2));
}

#[test]
fn release_0_1_17_reads_an_entry_as_a_write() {
    let write = wire::Write { position: position(1, 1), key: "k".into(), value: Some("v".into()) };
    let entry = wire::LogEntry { write: write.clone(), id: attempt(1).id };
    let json = serde_json::to_string(&entry).unwrap();
    assert_eq!(serde_json::from_str::<wire::Write>(&json).unwrap(), write);
    assert_eq!(serde_json::from_str::<wire::LogEntry>(&json).unwrap(), entry);
    let released = serde_json::to_string(&write).unwrap();
    assert_eq!(serde_json::from_str::<wire::LogEntry>(&released).unwrap(), write.into());
}

#[test]
fn only_a_first_attempt_that_selects_its_rows_goes_on_after_its_keys_are_forgotten() {
    let mut world = opened(1, 1);
    let primary = world.coordinator.primary.clone();
    let writers =
        &mut world.nodes.get_mut(&primary).unwrap().replica.as_mut().unwrap().lead.as_mut().unwrap().writers;
    for writer in 7..12 {
        for key in 0..16_000 {
            writers.record(WriteId::new(writer, 10, 1), &key.to_string(), Position::default(), 100);
        }
    }
    let is_fenced = |reply| matches!(reply, Some(Reply::Refused(Refusal::Fenced { .. })));
    assert!(is_fenced(reply_to(&mut world, attempt(1))), "a proxy may have sent this attempt twice");
    assert!(is_fenced(reply_to(&mut world, ClientWrite { is_selected: true, ..attempt(2) })));
    assert_eq!(reply_to(&mut world, ClientWrite { is_selected: true, ..attempt(1) }), written(1, 1));
}
