//! Tests of conditional writes. The model checker covers their fencing, and splits.

use super::*;

const FAILED: Option<&Reply> = Some(&Reply::ConditionFailed { epoch: Epoch(1) });

/// Returns two copies whose key `k` has the stamp (1, 1), and their primary.
fn with_key() -> (World, NodeId) {
    let (mut world, n1) = (opened(2, 2), node("n1"));
    world.put(&n1, "k", "first");
    world.run(0);
    (world, n1)
}

fn write_if(world: &mut World, key: &str, value: Option<&'static str>, stamp: Position) -> Ticket {
    let write = ClientWrite { if_stamp: Some(stamp), ..ClientWrite::new(key.into(), value.map(Value::from)) };
    world.client(&world.coordinator.primary.clone(), key, Operation::Write(write))
}

#[test]
fn write_applies_only_at_the_expected_stamp() {
    let (mut world, n1) = with_key();
    let wrong = write_if(&mut world, "k", Some("wrong"), position(1, 7));
    let absent = write_if(&mut world, "absent", Some("wrong"), position(1, 1));
    let right = write_if(&mut world, "k", Some("right"), position(1, 1));
    let second = write_if(&mut world, "k", Some("second"), position(1, 1));
    world.run(0);
    assert_eq!([wrong, absent, second].map(|ticket| world.reply(ticket)), [FAILED; 3]);
    assert_eq!(world.reply(right).cloned(), written(1, 2));
    assert_eq!(world.nodes[&n1].store.get("k").unwrap(), Some("right".into()));
}

#[test]
fn failure_waits_for_the_write_that_caused_it() {
    let (mut world, n1) = with_key();
    let abandoned = world.put(&n1, "k", "in flight");
    world.step(&n1, Input::ClientGone(abandoned));
    let conditional = write_if(&mut world, "k", None, position(1, 1));
    assert!(world.nodes[&n1].stamp_reads.is_empty(), "the write in flight decides");
    assert_eq!(world.reply(conditional), None);
    world.run(0);
    assert_eq!(world.reply(conditional), FAILED);
}

#[test]
fn condition_may_name_a_put_in_flight_but_no_delete() {
    let (mut world, n1) = with_key();
    world.put(&n1, "d", "in flight");
    let after_put = write_if(&mut world, "d", None, position(1, 2));
    let after_delete = write_if(&mut world, "d", Some("wrong"), position(1, 3));
    world.run(0);
    assert_eq!((world.reply(after_put).cloned(), world.reply(after_delete)), (written(1, 3), FAILED));
}

#[test]
fn conditional_write_keeps_its_place_and_delays_only_its_key() {
    let (mut world, n1) = with_key();
    let conditional = write_if(&mut world, "k", Some("conditional"), position(1, 1));
    let (same_key, other_key) = (world.put(&n1, "k", "later"), world.put(&n1, "other", "v"));
    world.run(0);
    let replies = [other_key, conditional, same_key].map(|ticket| world.reply(ticket).cloned());
    assert_eq!(replies, [written(1, 2), written(1, 3), written(1, 4)]);
}

#[test]
fn conditional_write_keeps_its_place_behind_a_full_window() {
    let (mut world, n1) = with_key();
    let fill_window = |world: &mut World| (0..8).for_each(|n| _ = world.put(&n1, &format!("bulk{n}"), "v"));
    fill_window(&mut world);
    let conditional = write_if(&mut world, "k", None, position(1, 1));
    fill_window(&mut world);
    let read = world.nodes.get_mut(&n1).unwrap().stamp_reads.pop_front();
    world.step(&n1, read.expect("the stamp is read while the window is full"));
    world.run(0);
    assert_eq!(world.reply(conditional).cloned(), written(1, 10));
}

#[test]
fn failed_read_for_an_abandoned_write_refuses_no_later_one() {
    let (mut world, n1) = with_key();
    let abandoned = write_if(&mut world, "k", None, position(1, 1));
    let read = world.nodes.get_mut(&n1).unwrap().stamp_reads.pop_front();
    let Some(Input::StampsRead { op, .. }) = read else { panic!("{read:?}") };
    world.step(&n1, Input::ClientGone(abandoned));
    world.step(&n1, Input::StampsRead { op, stamps: None });
    let later = write_if(&mut world, "k", None, position(1, 1));
    world.run(0);
    assert_eq!(world.reply(later).cloned(), written(1, 2));
}

#[test]
fn stamp_that_was_read_before_a_write_is_not_used() {
    let (mut world, n1) = with_key();
    let abandoned = write_if(&mut world, "k", Some("abandoned"), position(1, 1));
    let outdated = world.nodes.get_mut(&n1).unwrap().stamp_reads.pop_front().unwrap();
    world.put(&n1, "k", "later");
    world.step(&n1, Input::ClientGone(abandoned));
    world.run(0);
    let conditional = write_if(&mut world, "k", Some("wrong"), position(1, 1));
    world.step(&n1, outdated);
    world.run(0);
    assert_eq!(world.reply(conditional), FAILED);
}

#[test]
fn batch_needs_two_reads_of_stamps() {
    let (mut world, n1) = with_key();
    let tickets = ["a", "b", "c", "d"].map(|key| write_if(&mut world, key, None, position(1, 1)));
    world.complete_store(&n1);
    world.complete_store(&n1);
    assert_eq!(tickets.map(|ticket| world.reply(ticket)), [FAILED; 4]);
}

#[test]
fn unreadable_store_refuses_without_deciding() {
    let (mut world, n1) = with_key();
    let conditional = write_if(&mut world, "k", None, position(1, 1));
    let read = world.nodes.get_mut(&n1).unwrap().stamp_reads.pop_front();
    let Some(Input::StampsRead { op, .. }) = read else { panic!("{read:?}") };
    world.step(&n1, Input::StampsRead { op, stamps: None });
    assert_eq!(world.reply(conditional), Some(&Reply::Refused(Refusal::Unavailable)));
}

#[test]
fn failure_is_decided_again_after_the_primary_discards_its_cause() {
    let (mut world, n1) = with_key();
    let discarded = world.put(&n1, "k", "never replicated");
    world.messages.clear();
    let conditional = write_if(&mut world, "k", Some("conditional"), position(1, 1));
    world.coordinator.epoch += 1;
    world.coordinator.revision += 1;
    world.run(500);
    assert_eq!(world.reply(discarded), Some(&Reply::Refused(Refusal::OutcomeUnknown)));
    assert_eq!(world.reply(conditional).cloned(), written(2, 2));
}

#[test]
fn stamp_survives_a_failover() {
    let (mut world, n1) = with_key();
    world.crash(&n1, 0);
    world.run(2 * LEASE_MS);
    let conditional = write_if(&mut world, "k", Some("conditional"), position(1, 1));
    world.run(0);
    assert_eq!(world.reply(conditional).cloned(), written(2, 2));
}

fn write_if_absent(world: &mut World, key: &str) -> Ticket {
    let write = ClientWrite { if_missing: true, ..ClientWrite::new(key.into(), Some("restored".into())) };
    world.client(&world.coordinator.primary.clone(), key, Operation::Write(write))
}

#[test]
fn only_the_first_write_of_an_absent_key_applies() {
    let (mut world, _) = with_key();
    let [present, first, repeated] = ["k", "new", "new"].map(|key| write_if_absent(&mut world, key));
    world.run(0);
    assert_eq!([present, repeated].map(|ticket| world.reply(ticket)), [FAILED; 2]);
    assert_eq!(world.reply(first).cloned(), written(1, 2));
    assert_eq!(world.nodes[&node("n2")].store.get("new").unwrap(), Some("restored".into()));
}

#[test]
fn writes_in_flight_decide_whether_a_key_is_absent() {
    let (mut world, n1) = with_key();
    world.put(&n1, "new", "in flight");
    world.client(&n1, "k", Operation::Write(ClientWrite::new("k".into(), None)));
    let [after_put, after_delete] = ["new", "k"].map(|key| write_if_absent(&mut world, key));
    world.run(0);
    assert_eq!((world.reply(after_put), world.reply(after_delete).cloned()), (FAILED, written(1, 4)));
}

#[test]
fn write_of_an_absent_key_never_overwrites_a_later_put() {
    let (mut world, n1) = with_key();
    // The second one arrives while the stamp for the first is being read.
    let keys = ["a", "b"];
    for key in keys {
        write_if_absent(&mut world, key);
        world.put(&n1, key, "later");
    }
    world.run(0);
    for key in keys {
        assert_eq!(world.nodes[&n1].store.get(key).unwrap(), Some("later".into()));
    }
}

#[test]
fn write_of_an_absent_key_is_not_repeated_after_a_failover() {
    let (mut world, n1) = with_key();
    write_if_absent(&mut world, "new");
    world.run(0);
    world.crash(&n1, 0);
    world.run(2 * LEASE_MS);
    let repeated = write_if_absent(&mut world, "new");
    world.run(0);
    assert_eq!(world.reply(repeated), Some(&Reply::ConditionFailed { epoch: Epoch(2) }));
}
