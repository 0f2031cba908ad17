//! How long the leader waits for a silent node while the failure timeout changes.

use ruvector_cluster_protocol::wire::HeartbeatRequest;
use serde_json::json;

use super::world::{TICK_MS, World, deliver, id};
use crate::engine::metadata::Command;

/// Returns a cluster with a failure timeout of 20 s. Only the node `fenced` is fenced by copies.
fn cluster() -> World {
    let mut world = World::founded(1, 1);
    ["fenced", "plain"].iter().for_each(|name| world.join(name, ""));
    world.fence("fenced");
    world.settle();
    set(&mut world, 20_000);
    world.tick();
    world
}

fn set(world: &mut World, timeout_ms: u64) {
    let command = json!({"set": {"failure_timeout_ms": timeout_ms}});
    world.apply(Command::Settings(serde_json::from_value(command).unwrap()));
}

fn tick(world: &mut World) {
    world.tick();
    if let Some(command) = world.leader_view.liveness.plan_settlement(&world.metadata, world.now_ms) {
        world.apply(Command::SettleTimeout(command));
    }
}

/// Returns the milliseconds until `holds` is true, rounded down to a tick.
fn time_until(world: &mut World, holds: impl Fn(&World) -> bool) -> u64 {
    let began_ms = world.now_ms;
    while !holds(world) {
        assert!(world.now_ms < began_ms + 100_000);
        tick(world);
    }
    world.now_ms - began_ms - TICK_MS
}

/// Returns the whole seconds until the node is declared down.
fn seconds_to_verdict(world: &mut World, name: &str) -> u64 {
    world.kill(name);
    time_until(world, |world| !world.metadata.is_alive(&id(name))) / 1_000
}

fn lower_and_settle(world: &mut World) {
    set(world, 5_000);
    let took_ms = time_until(world, |world| world.metadata.timeout().waited_lease_ms == 4_000);
    assert!((16_800..17_500).contains(&took_ms), "{took_ms}");
}

#[test]
fn sitting_leader_waits_for_a_raised_timeout() {
    assert_eq!(seconds_to_verdict(&mut cluster(), "fenced"), 16);
}

#[test]
fn lease_from_before_a_lowering_is_waited_for_by_each_leader() {
    for is_new_leader in [false, true] {
        let mut world = cluster();
        set(&mut world, 5_000);
        if is_new_leader {
            world.lead();
            world.leader_view.observe_state(&world.metadata, world.now_ms);
        }
        assert_eq!(seconds_to_verdict(&mut world, "fenced"), 16);
    }
}

#[test]
fn new_leader_waits_out_a_lowering_from_the_start() {
    let mut world = cluster();
    set(&mut world, 5_000);
    (0..40).for_each(|_| tick(&mut world));
    world.lead();
    assert!(time_until(&mut world, |world| world.metadata.timeout().waited_lease_ms == 4_000) >= 16_800);
}

#[test]
fn lowered_timeout_spares_a_node_that_may_keep_the_lease_of_its_registration() {
    let mut world = cluster();
    lower_and_settle(&mut world);
    assert_eq!(seconds_to_verdict(&mut world, "fenced"), 4);
    assert_eq!(seconds_to_verdict(&mut world, "plain"), 16);

    world.join("plain", "");
    world.settle();
    assert_eq!(seconds_to_verdict(&mut world, "plain"), 4);
}

#[test]
fn lowered_timeout_applies_to_a_node_that_follows_its_heartbeats() {
    let mut world = cluster();
    lower_and_settle(&mut world);
    let (node, now) = (id("plain"), world.now());
    let mut request =
        HeartbeatRequest::new(world.nodes[&node].incarnation, world.metadata.revision(), Vec::new());
    request.follows_lease = true;
    let outcome = deliver(&world.metadata, &mut world.leader_view, &node, request, now);
    assert_eq!(outcome.response.lease_ms, 4_000);
    assert_eq!(seconds_to_verdict(&mut world, "plain"), 4);
}

/// Regression: health stayed `healthy` for the whole timeout if no other data node was left to report the failure.
#[test]
fn long_timeout_does_not_hide_a_silent_node() {
    let mut world = cluster();
    world.kill("plain");
    assert_eq!(time_until(&mut world, |world| world.leader_view.liveness.is_unheard(&id("plain"))) / 100, 47);
    assert!(world.metadata.is_alive(&id("plain")) && !world.leader_view.liveness.is_unheard(&id("fenced")));
}
