//! Tests how long the rebuilding of copies waits for a data node that has stopped gracefully, or is starting.

use ruvector_cluster_protocol::ids::ShardId;
use serde_json::{Value, json};

use super::super::explain;
use super::world::{World, id};
use crate::engine::metadata::restarts::{Attempt, RecordStart, StuckStart};
use crate::engine::metadata::{Command, Wish};

const MINUTE_MS: u64 = 60_000;
const REPORT_MS: u64 = 5_000;

/// Builds a cluster of 12 shards, with the nodes d1, d2 and so on in the given racks.
fn cluster_in(factor: u32, racks: &[&str]) -> World {
    let mut world = World::founded(12, factor);
    world.set_policy(|policy| policy.mass_failure_hold_ms = 0);
    (1..).zip(racks).for_each(|(number, rack)| world.join(&format!("d{number}"), rack));
    world.settle();
    world
}

fn cluster() -> World {
    cluster_in(3, &[""; 5])
}

fn set(world: &mut World, settings: Value) {
    world.apply(Command::Settings(serde_json::from_value(json!({"set": settings})).unwrap()));
}

fn stop(world: &mut World, name: &str) {
    world.nodes.get_mut(&id(name)).unwrap().trouble.stopped = true;
    world.tick();
    world.nodes.get_mut(&id(name)).unwrap().trouble.stopped = false;
    world.kill(name);
}

fn report(world: &mut World, store_id: &str, start: u64, bytes_processed: u64) {
    let attempt = Attempt { id: start, copies_opened: 0, copies_total: 7, bytes_processed };
    world.apply(Command::RecordStart(RecordStart { node: id("d1"), store_id: store_id.to_owned(), attempt }));
}

/// Lets d1 load its first copy for `ms`.
fn load(world: &mut World, start: u64, ms: u64) {
    world.kill("d1");
    for _ in 0..ms / REPORT_MS {
        report(world, "store-d1", start, world.now_ms);
        world.pass_ms(REPORT_MS);
    }
}

fn is_rebuilding(world: &World) -> bool {
    world
        .metadata
        .migrations()
        .any(|row| row.reason.contains("grace period") || row.reason.contains("restarting"))
}

fn stall(world: &World) -> Option<StuckStart> {
    world.metadata.starting(world.metadata.node(&id("d1")).unwrap(), world.now_ms).unwrap().stall
}

fn shards(world: &World, name: &str) -> Vec<ShardId> {
    world.metadata.shards().filter(|row| row.role_of(&id(name)).is_some()).map(|row| row.id).collect()
}

#[test]
fn starting_node_keeps_its_copies_but_gets_no_role() {
    for factor in [2, 3] {
        let mut world = cluster_in(factor, &[""; 5]);
        let before = shards(&world, "d1");
        load(&mut world, 1, MINUTE_MS);
        let revision = world.revision();
        load(&mut world, 1, 15 * MINUTE_MS);
        assert_eq!(world.revision(), revision);
        assert!(!world.metadata.is_alive(&id("d1")) && world.primaries()[0] == 0);
        let text =
            json!(explain(&world.metadata, Some(&world.leader_view), world.now(), before[0])).to_string();
        assert!(
            text.contains("d1 is starting (0 of 7 copies") && text.contains("while the start advances"),
            "{text}"
        );
        world.join("d1", "");
        world.settle();
        world.assert_whole();
        assert_eq!(shards(&world, "d1"), before);
    }
}

#[test]
fn neither_a_new_leader_nor_a_new_process_renews_the_limit() {
    let mut world = cluster();
    set(&mut world, json!({"restarts": {"start_limit_ms": 5 * MINUTE_MS}}));
    load(&mut world, 1, 2 * MINUTE_MS);
    world.lead();
    load(&mut world, 2, 2 * MINUTE_MS);
    assert!(!is_rebuilding(&world));
    load(&mut world, 2, 2 * MINUTE_MS);
    assert!(is_rebuilding(&world));
    assert_eq!(stall(&world), Some(StuckStart::OverLimit));
}

#[test]
fn only_a_long_run_renews_the_limit() {
    for (served_ms, is_renewed) in [(MINUTE_MS, false), (11 * MINUTE_MS, true)] {
        let mut world = cluster();
        set(&mut world, json!({"restarts": {"start_limit_ms": 5 * MINUTE_MS}}));
        load(&mut world, 1, 3 * MINUTE_MS);
        world.join("d1", "");
        world.settle();
        world.pass_ms(served_ms);
        load(&mut world, 2, 3 * MINUTE_MS);
        assert_eq!(is_rebuilding(&world), !is_renewed);
    }
}

#[test]
fn crash_loop_is_not_awaited() {
    let mut world = cluster();
    (1..=3).for_each(|start| load(&mut world, start, MINUTE_MS));
    assert!(!is_rebuilding(&world));
    load(&mut world, 4, REPORT_MS);
    assert!(is_rebuilding(&world));
    assert_eq!(stall(&world), Some(StuckStart::CrashLoop));
}

#[test]
fn start_without_progress_is_not_awaited() {
    let mut world = cluster();
    load(&mut world, 1, MINUTE_MS);
    for _ in 0..6 {
        assert!(!is_rebuilding(&world));
        report(&mut world, "store-d1", 1, 0);
        world.pass_ms(20_000);
    }
    assert!(is_rebuilding(&world));
    assert_eq!(stall(&world), Some(StuckStart::NoProgress));
}

#[test]
fn silent_start_ends_although_another_store_reports() {
    let mut world = cluster();
    load(&mut world, 1, MINUTE_MS);
    for _ in 0..2 {
        report(&mut world, "other", 1, u64::MAX);
        world.pass_ms(15_000);
    }
    assert!(is_rebuilding(&world));
    assert!(world.metadata.starting(world.metadata.node(&id("d1")).unwrap(), world.now_ms).is_none());
}

#[test]
fn leader_after_an_outage_waits_briefly_for_a_report() {
    for is_still_starting in [true, false] {
        let mut world = cluster();
        load(&mut world, 1, MINUTE_MS);
        world.now_ms += 5 * MINUTE_MS;
        world.lead();
        world.run_ms(6_000);
        if is_still_starting {
            load(&mut world, 1, MINUTE_MS)
        } else {
            world.run_ms(6_000)
        }
        assert_eq!(is_rebuilding(&world), !is_still_starting);
    }
}

#[test]
fn graceful_stop_gets_five_minutes_unless_a_setting_says_otherwise() {
    for (down_grace_ms, stop_grace_ms, expected_ms) in [
        (30_000, None, 300_000),
        (20_000, None, 20_000),
        (20_000, Some(90_000), 90_000),
        (30_000, Some(0), 30_000),
    ] {
        let mut world = cluster();
        world.set_policy(|policy| policy.down_grace_ms = down_grace_ms);
        set(&mut world, json!({"restarts": {"stop_grace_ms": stop_grace_ms}}));
        stop(&mut world, "d1");
        world.lead();
        world.pass_ms(expected_ms - 1_000);
        assert!(!is_rebuilding(&world));
        world.run_ms(2_000);
        assert!(is_rebuilding(&world));
    }
}

#[test]
fn crash_gets_no_grace_from_an_earlier_stop() {
    let mut world = cluster();
    stop(&mut world, "d1");
    world.join("d1", "");
    world.settle();
    world.kill("d1");
    world.run_ms(40_000);
    assert!(is_rebuilding(&world));
}

#[test]
fn report_that_the_registration_overtook_is_ignored() {
    let mut world = cluster();
    load(&mut world, 1, MINUTE_MS);
    world.join("d1", "");
    world.settle();
    report(&mut world, "store-d1", 1, u64::MAX);
    assert_eq!(world.metadata.start_reported_ms(&id("d1")), None);
}

#[test]
fn node_is_awaited_between_its_registration_and_its_first_heartbeat() {
    let mut world = cluster();
    load(&mut world, 1, MINUTE_MS);
    world.join("d1", "");
    world.kill("d1");
    // The leader notices the registration in this round.
    world.tick();
    world.pass_ms(29_000);
    assert!(!is_rebuilding(&world));
    world.pass_ms(2_000);
    assert!(is_rebuilding(&world));
}

#[test]
fn drain_does_not_wait() {
    let mut world = cluster();
    stop(&mut world, "d1");
    world.wish("d1", Wish::Drain);
    world.settle();
    assert_eq!(shards(&world, "d1"), []);
}

#[test]
fn only_shards_with_one_copy_left_are_rebuilt() {
    // In the second cluster, the new copies must share a rack.
    for racks in [[""; 5], ["a", "b", "c", "c", "c"]] {
        let mut world = cluster_in(3, &racks);
        let before = [shards(&world, "d1"), shards(&world, "d2")];
        let shared = before[0].iter().filter(|shard| before[1].contains(shard)).count();
        stop(&mut world, "d1");
        world.settle();
        stop(&mut world, "d2");
        world.pass_ms(MINUTE_MS);
        world.settle();
        assert!(shared > 0 && world.metadata.shards().all(|row| row.in_sync.len() >= 2));
        assert_eq!(shards(&world, "d1").len() + shards(&world, "d2").len(), before.concat().len() - shared);
        assert_eq!(world.refused, Vec::<String>::new());
    }
}

#[test]
fn copy_on_a_dead_node_is_replaced_instead_of_an_awaited_one() {
    for nodes in [4, 5] {
        let mut world = cluster_in(3, &vec![""; nodes]);
        let before = shards(&world, "d1");
        world.kill("d2");
        world.run_ms(6_000);
        stop(&mut world, "d1");
        world.pass_ms(MINUTE_MS);
        world.settle();
        assert!(world.metadata.shards().all(|row| row.in_sync.len() >= 2));
        assert_eq!(shards(&world, "d1"), before);
    }
}

#[test]
fn shard_below_min_in_sync_does_not_wait() {
    let mut world = cluster();
    set(&mut world, json!({"min_in_sync": 3}));
    stop(&mut world, "d1");
    world.pass_ms(MINUTE_MS);
    world.settle();
    world.assert_whole();
}
