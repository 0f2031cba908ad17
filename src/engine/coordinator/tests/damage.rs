//! The leader's decisions about reported damage and verifications.

use ruvector_cluster_protocol::ids::{Incarnation, ShardId};
use ruvector_cluster_protocol::wire::HeartbeatRequest;
use serde_json::{Value, json};

use super::{World, id};
use crate::engine::coordinator::decide::{Lane, decide};
use crate::engine::coordinator::heartbeat::{Heartbeat, handle_heartbeat};
use crate::engine::coordinator::routine::Observed;
use crate::engine::metadata::Command;
use crate::engine::metadata::integrity::IntegrityChange;

fn world() -> World {
    let mut world = World::founded(1, 1);
    world.join("d1", "r1");
    world.settle();
    // The heartbeats so far say that the node can't verify its copies. A new leader has no report.
    world.lead();
    world
}

fn report(world: &mut World, observed: &mut Observed, integrity: Value) {
    let (node, mut request) = (id("d1"), HeartbeatRequest::new(Incarnation(1), world.revision(), Vec::new()));
    request.integrity = Some(serde_json::from_value(integrity).unwrap());
    let heartbeat = Heartbeat::new(&world.metadata, &node, request, world.now());
    handle_heartbeat(&world.metadata, &mut world.leader_view, observed, heartbeat, world.now_ms).unwrap();
}

fn due(world: &World, observed: &Observed) -> Vec<Command> {
    decide(&world.metadata, &world.leader_view, world.now(), &[Lane::Routine(observed)]).commands
}

fn commit(world: &mut World, observed: &mut Observed, commands: Vec<Command>) {
    for command in commands {
        observed.observe_applied(&command, world.now());
        world.apply(command);
    }
}

#[test]
fn damage_is_due_until_its_latest_report_is_committed() {
    let (mut world, mut observed) = (world(), Observed::default());
    let found = |rows: u64| json!({"copies": [{"shard": 0, "found_rows": rows}]});
    report(&mut world, &mut observed, found(1));
    let first = due(&world, &observed);
    assert_eq!(due(&world, &observed), first, "a failed proposal is decided again");
    report(&mut world, &mut observed, found(2));
    commit(&mut world, &mut observed, first);
    let second = due(&world, &observed);
    commit(&mut world, &mut observed, second);
    report(&mut world, &mut observed, found(2));
    assert_eq!((world.metadata.total_damage().found_rows, due(&world, &observed)), (2, Vec::new()));
}

#[test]
fn verification_ends_after_the_damage_that_it_found() {
    let (mut world, mut observed) = (world(), Observed::default());
    world.apply(Command::Integrity(IntegrityChange::Verify { shard: Some(ShardId(0)) }));
    assert_eq!(due(&world, &observed), []);
    let done = json!({"id": world.metadata.revision(), "copies": 1, "done": 1});
    report(
        &mut world,
        &mut observed,
        json!({"copies": [{"shard": 0, "repaired_rows": 3}], "verifying": [done]}),
    );
    let commands = due(&world, &observed);
    commit(&mut world, &mut observed, commands);
    let row = &world.metadata.verifications()[0];
    assert_eq!((row.counts.repaired_rows, row.result.is_some()), (3, true));
}

#[test]
fn verification_waits_briefly_for_a_damaged_file_to_be_replaced() {
    for (wait_ms, repaired_files, is_ended) in [(9_999, 0, false), (10_000, 0, true), (0, 1, true)] {
        let (mut world, mut observed) = (world(), Observed::default());
        world.apply(Command::Integrity(IntegrityChange::Verify { shard: None }));
        let done = json!({"id": world.metadata.revision(), "copies": 1, "done": 1});
        for (wait_ms, repaired_files) in [(0, 0), (wait_ms, repaired_files)] {
            world.now_ms += wait_ms;
            let copy = json!({"shard": 0, "found_files": 1, "repaired_files": repaired_files});
            report(&mut world, &mut observed, json!({"copies": [copy], "verifying": [done]}));
            let commands = due(&world, &observed);
            commit(&mut world, &mut observed, commands);
        }
        assert_eq!(world.metadata.verifications()[0].result.is_some(), is_ended, "{wait_ms} ms");
    }
}

#[test]
fn unfinished_verification_does_not_hold_back_a_later_one() {
    let (mut world, mut observed) = (world(), Observed::default());
    (0..2).for_each(|_| drop(world.apply(Command::Integrity(IntegrityChange::Verify { shard: None }))));
    let done = json!({"id": world.metadata.revision(), "copies": 1, "done": 1});
    report(&mut world, &mut observed, json!({"verifying": [done]}));
    for round in 0..2 {
        observed.round = round;
        let commands = due(&world, &observed);
        commit(&mut world, &mut observed, commands);
    }
    let ended: Vec<bool> = world.metadata.verifications().iter().map(|row| row.result.is_some()).collect();
    assert_eq!(ended, [false, true]);
}

#[test]
fn node_that_ignores_the_request_to_compact_counts_as_unverified() {
    for (compact, verified) in [(false, 0), (true, 1)] {
        let (mut world, mut observed) = (world(), Observed::default());
        world.apply(Command::Integrity(IntegrityChange::Compact { shard: None }));
        let done = json!({"id": world.metadata.revision(), "copies": 1, "done": 1, "compact": compact});
        report(&mut world, &mut observed, json!({"verifying": [done]}));
        let commands = due(&world, &observed);
        commit(&mut world, &mut observed, commands);
        let result = world.metadata.verifications()[0].result.clone().unwrap();
        assert_eq!((result.verified_copies, result.unverified_nodes.is_empty()), (verified, compact));
    }
}
