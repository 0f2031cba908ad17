//! Tests failovers that don't wait for a lease: which signs cause one, which don't, and the cooldown that follows.

use ruvector_cluster_protocol::wire::{NodeAddr, SuspectedNode, Symptom};

use super::conditions::unreachable;
use super::settled;
use super::world::{TICK_MS, World, id};
use crate::engine::metadata::{Answer, Change, Command, NewMigration};

pub(super) const NODES: [&str; 6] = ["d1", "d2", "d3", "d4", "d5", "d6"];

pub(super) fn fenced() -> World {
    let mut world = settled();
    NODES.iter().for_each(|name| world.fence(name));
    world
}

/// Makes exactly the nodes in `by` report the nodes in `of`.
fn report(world: &mut World, by: &[&str], of: &[&str], symptom: Symptom) {
    let suspected =
        |of: &&str| SuspectedNode::new(NodeAddr { node: id(of), addr: format!("{of}:1") }, symptom);
    for (node, data) in &mut world.nodes {
        data.trouble.suspected = of.iter().filter(|_| by.contains(&node.as_str())).map(suspected).collect();
    }
}

pub(super) fn primaries(world: &World, name: &str) -> u64 {
    world.metadata.primaries_of(&id(name))
}

/// Kills d1, and returns the time until it has no primary role left.
fn failover_ms(world: &mut World) -> u64 {
    assert!(primaries(world, "d1") > 0);
    let began_ms = world.now_ms;
    world.kill("d1");
    world.tick_until(|world| primaries(world, "d1") == 0);
    assert_eq!(world.refused, Vec::<String>::new());
    world.now_ms - began_ms
}

#[test]
fn two_refusals_replace_the_primaries_at_once_and_down_still_waits_for_the_lease() {
    let mut world = fenced();
    report(&mut world, &["d2", "d3"], &["d1"], Symptom::Refused);
    assert_eq!(failover_ms(&mut world), 250);
    world.run_ms(3_750);
    assert!(
        world.metadata.is_alive(&id("d1")) && world.leader_view.liveness.is_suspect(&id("d1"), world.now_ms)
    );
    world.run_ms(250);
    assert!(!world.metadata.is_alive(&id("d1")));
}

#[test]
fn one_refusal_needs_a_broken_poll_or_a_late_heartbeat() {
    for (is_broken, expected_ms) in [(true, 250), (false, 1_250)] {
        let mut world = fenced();
        report(&mut world, &["d2"], &["d1"], Symptom::Refused);
        if is_broken {
            world.leader_view.liveness.observe_broken_poll(&id("d1"), world.now_ms);
        }
        assert_eq!(failover_ms(&mut world), expected_ms);
    }
}

#[test]
fn silence_counts_only_with_a_late_heartbeat() {
    let mut world = fenced();
    report(&mut world, &NODES[1..], &["d1"], Symptom::Silent);
    world.run_ms(30_000);
    assert_eq!(world.decided, []);
    assert_eq!(failover_ms(&mut world), 1_250);
}

#[test]
fn while_the_leader_is_late_only_refused_connections_are_evidence() {
    for (symptom, fails_over) in [(Symptom::Silent, false), (Symptom::Refused, true)] {
        let mut world = fenced();
        report(&mut world, &NODES[1..], &["d1"], symptom);
        world.kill("d1");
        for _ in 0..100 {
            world.leader_view.liveness.pause_timers(&(world.now_ms..world.now_ms + TICK_MS));
            world.tick();
        }
        assert_eq!(primaries(&world, "d1") == 0, fails_over, "{symptom:?}");
        assert!(world.metadata.is_alive(&id("d1")));
    }
}

#[test]
fn lateness_of_the_leader_withdraws_no_suspicion() {
    let mut world = fenced();
    report(&mut world, &NODES[1..], &["d1"], Symptom::Silent);
    failover_ms(&mut world);
    for _ in 0..20 {
        world.leader_view.liveness.pause_timers(&(world.now_ms..world.now_ms + TICK_MS));
        world.tick();
        assert!(world.leader_view.conditions(&world.metadata).is_suspected(&id("d1")));
    }
}

#[test]
fn two_crashed_nodes_that_one_node_reports_stay_suspected_until_they_are_down() {
    let mut world = fenced();
    let crashed = [id("d1"), id("d3")];
    report(&mut world, &["d2"], &["d1", "d3"], Symptom::Refused);
    world.nodes.get_mut(&id("d2")).unwrap().trouble.unreachable =
        crashed.iter().flat_map(unreachable).collect();
    world.kill("d1");
    world.kill("d3");
    world.run_ms(1_500);
    while world.metadata.is_alive(&id("d1")) {
        let conditions = world.leader_view.conditions(&world.metadata);
        assert!(crashed.iter().all(|node| conditions.is_suspected(node)), "at {} ms", world.now_ms);
        world.tick();
    }
}

#[test]
fn late_heartbeat_without_a_report_waits_for_the_lease() {
    assert_eq!(failover_ms(&mut fenced()), 4_250);
}

#[test]
fn node_that_is_not_fenced_by_copies_keeps_its_primaries_until_its_lease_expires() {
    let mut world = fenced();
    // The declaration holds for one incarnation, since the next may run an older build.
    world.join("d1", "r1");
    world.settle();
    let shard = world.metadata.shards().find(|row| row.primary == Some(id("d1"))).unwrap();
    let failover = Change::Failover { shard: shard.id, if_epoch: shard.epoch, to: shard.replicas[0].clone() };
    let answer = world.apply(Command::coordinate(vec![failover]));
    assert!(matches!(&answer, Answer::Coordinated { changes } if changes[0].is_err()), "{answer:?}");
    report(&mut world, &NODES[1..], &["d1"], Symptom::Refused);
    assert_eq!(failover_ms(&mut world), 4_250);
}

#[test]
fn suspected_copy_does_not_replace_a_suspected_primary() {
    let mut world = fenced();
    report(&mut world, &["d5", "d6"], &["d1", "d2"], Symptom::Refused);
    world.kill("d2");
    failover_ms(&mut world);
    let is_to_suspect =
        |change: &Change| matches!(change, Change::Failover { to, .. } if [id("d1"), id("d2")].contains(to));
    assert!(primaries(&world, "d2") == 0 && !world.decided.iter().any(is_to_suspect));
}

#[test]
fn failover_prefers_the_target_of_a_hand_over_to_a_higher_position() {
    for hands_over in [false, true] {
        let mut world = fenced();
        let shard = world.metadata.shards().find(|row| row.primary == Some(id("d1"))).unwrap().clone();
        let (target, ahead) = (&shard.replicas[0], &shard.replicas[1]);
        world.nodes.get_mut(ahead).unwrap().position = 1;
        world.nodes.get_mut(&id("d1")).unwrap().idles = true;
        if hands_over {
            let promotion = NewMigration {
                shard: shard.id,
                kind: None,
                from: None,
                to: Some(target.clone()),
                if_epoch: None,
                reason: "test".to_owned(),
            };
            world.apply(Command::Migrate { migrations: vec![promotion], plan: None });
        }
        world.tick();
        report(&mut world, &["d2", "d3"], &["d1"], Symptom::Refused);
        world.kill("d1");
        world.tick_until(|world| primaries(world, "d1") == 0);
        let to = if hands_over { target.clone() } else { ahead.clone() };
        let failover = Change::Failover { shard: shard.id, if_epoch: shard.epoch, to };
        assert!(world.decided.contains(&failover), "{:?}", world.decided);
    }
}

#[test]
fn cooldown_doubles_each_time_a_node_fails() {
    let mut world = fenced();
    for cooldown_ms in [10_000, 20_000, 40_000] {
        report(&mut world, &["d2", "d3"], &["d1"], Symptom::Refused);
        failover_ms(&mut world);
        world.tick();
        report(&mut world, &[], &[], Symptom::Refused);
        world.join("d1", "r1");
        world.fence("d1");
        let (returned_ms, decided) = (world.now_ms, world.decided.len());
        let is_to_d1 = |change: &Change| matches!(change, Change::Migrate(new) if new.to == Some(id("d1")));
        world.tick_until(|world| world.decided[decided..].iter().any(is_to_d1));
        let waited_ms = world.now_ms - returned_ms;
        assert!((cooldown_ms..cooldown_ms + 1_000).contains(&waited_ms), "{waited_ms} of {cooldown_ms}");
        // Also outlasts the planner's own cooldown for the shards that have moved.
        world.settle_within(61_000);
    }
}

#[test]
fn heartbeat_is_not_late_because_the_leader_had_no_quorum() {
    let mut world = fenced();
    report(&mut world, &["d2"], &["d1"], Symptom::Silent);
    world.tick();
    world.now_ms += 2_000;
    // The reporter's heartbeats are the first to arrive again.
    world.kill("d1");
    world.run_ms(1_000);
    assert_eq!(world.decided, []);
}
