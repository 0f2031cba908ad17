//! Tests copies that can't serve although their nodes are alive: which roles they lose, what they don't get, and their recovery.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{
    CopyFault, FailingCopy, Intent, MigrationKind, Phase, Trouble, UnreachableNode,
};
use serde_json::json;

use super::super::{explain, plan_resume};
use super::settled;
use super::world::{TICK_MS, World, id};
use crate::engine::metadata::{Change, Choice, Command, MigrationRow, Wish};

fn failing(shard: ShardId, cause: CopyFault) -> FailingCopy {
    FailingCopy { shard, cause, detail: "No space left on device".to_owned() }
}

fn trouble(failing: Vec<FailingCopy>, unreachable: Vec<UnreachableNode>) -> Trouble {
    let mut trouble = Trouble::default();
    (trouble.failing, trouble.unreachable) = (failing, unreachable);
    trouble
}

/// Makes all copies on the node fail with a full disk.
fn fill_disk(world: &mut World, name: &str) {
    let held = world.nodes[&id(name)].held.iter().map(|shard| failing(*shard, CopyFault::DiskFull)).collect();
    world.nodes.get_mut(&id(name)).unwrap().trouble = trouble(held, Vec::new());
}

fn heal(world: &mut World, name: &str) {
    world.nodes.get_mut(&id(name)).unwrap().trouble = Trouble::default();
}

fn report(of: &str) -> UnreachableNode {
    UnreachableNode { node: id(of), addr: format!("{of}:1"), detail: "connection refused".to_owned() }
}

/// Makes the nodes in `by` report those in `of` as unreachable.
fn cut(world: &mut World, by: &[&str], of: &[&str]) {
    for name in by {
        let reports = of.iter().filter(|of| *of != name).map(|of| report(of)).collect();
        world.nodes.get_mut(&id(name)).unwrap().trouble = trouble(Vec::new(), reports);
    }
}

fn led(world: &World, name: &str) -> u64 {
    world.metadata.primaries_of(&id(name))
}

fn hand_overs(world: &World) -> Vec<&MigrationRow> {
    world.metadata.migrations().filter(|row| row.kind == MigrationKind::Promote).collect()
}

/// Returns whether a decision gave the node a copy or a primary role.
fn got_something(world: &World, name: &str) -> bool {
    let node = id(name);
    world.decided.iter().any(|change| match change {
        Change::Migrate(request) => request.to.as_ref() == Some(&node),
        Change::Assign { primary, replicas, .. } => *primary == node || replicas.contains(&node),
        Change::Failover { to, .. } => *to == node,
        _ => false,
    })
}

#[test]
fn primary_with_a_full_disk_hands_over_immediately() {
    let mut world = settled();
    assert!(led(&world, "d1") > 4, "more than may migrate at once");
    fill_disk(&mut world, "d1");
    world.run_ms(4 * TICK_MS);
    assert_eq!(led(&world, "d1"), 0);
    assert!(hand_overs(&world).iter().all(|row| row.phase == Phase::Done && row.from == Some(id("d1"))));
    assert!(hand_overs(&world)[0].reason.contains("d1 has a full disk (No space left on device)"));
}

#[test]
fn unfit_primary_is_replaced_despite_pause_policy_cool_down_and_slots() {
    let mut world = settled();
    world.join("d7", "r1");
    world.nodes.get_mut(&id("d7")).unwrap().idles = true;
    world.set_policy(|policy| policy.max_migrations = 1);
    world.run_ms(5_000);
    let copying = |row: &&MigrationRow| row.kind == MigrationKind::Move && row.phase != Phase::Queued;
    assert_eq!(world.metadata.live_migrations().filter(copying).count(), 1, "the only slot is taken");
    world.set_policy(|policy| policy.enabled = false);
    world.apply(Command::SetPaused { paused: true });
    fill_disk(&mut world, "d2");
    world.run_ms(4 * TICK_MS);
    assert_eq!(led(&world, "d2"), 0);
    // Some of d3's primaries were handed over just now, so they are cooling down.
    fill_disk(&mut world, "d3");
    world.run_ms(4 * TICK_MS);
    let others_are_fit = world
        .metadata
        .shards()
        .filter(|row| row.primary == Some(id("d3")))
        .all(|row| row.in_sync.iter().all(|node| [id("d2"), id("d3")].contains(node)));
    assert!(others_are_fit, "d3 leads where no other copy is fit");
}

#[test]
fn a_shard_that_is_being_copied_changes_its_primary_first() {
    let mut world = settled();
    world.join("d7", "r1");
    world.nodes.get_mut(&id("d7")).unwrap().idles = true;
    world.run_ms(5_000);
    let is_copied = |row: &&MigrationRow| row.kind == MigrationKind::Move && row.phase == Phase::Preparing;
    let row = world.metadata.live_migrations().find(is_copied).unwrap().clone();
    let primary = world.metadata.shard(row.shard).unwrap().primary.clone().unwrap();
    fill_disk(&mut world, primary.as_str());
    world.run_ms(4 * TICK_MS);
    assert_ne!(world.metadata.shard(row.shard).unwrap().primary, Some(primary));
    assert_eq!(world.metadata.migration(row.id).unwrap().phase, Phase::Aborted);
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn nothing_moves_if_no_copy_is_fit() {
    let mut world = settled();
    let before: Vec<_> = world.metadata.shards().map(|row| row.primary.clone()).collect();
    for name in ["d1", "d2", "d3", "d4", "d5", "d6"] {
        fill_disk(&mut world, name);
    }
    world.run_ms(60_000);
    assert_eq!(world.decided, []);
    assert_eq!(world.metadata.shards().map(|row| row.primary.clone()).collect::<Vec<_>>(), before);
}

#[test]
fn unresponsive_unfit_primary_is_replaced_after_its_lease() {
    let mut world = settled();
    world.nodes.get_mut(&id("d1")).unwrap().idles = true;
    fill_disk(&mut world, "d1");
    world.run_ms(3_000);
    assert!(led(&world, "d1") > 0, "its lease runs");
    world.run_ms(3_000);
    assert_eq!(led(&world, "d1"), 0);
    assert!(!world.metadata.node(&id("d1")).unwrap().is_down());
}

#[test]
fn unfit_node_gets_no_copies_or_primaries_until_it_recovers() {
    let mut world = settled();
    fill_disk(&mut world, "d1");
    world.run_ms(1_000);
    world.decided.clear();
    world.join("d7", "r2");
    world.weigh("d4", ruvector_cluster_protocol::ids::Thousandths(500));
    world.run_ms(200_000);
    assert!(!got_something(&world, "d1"));
    assert_eq!(led(&world, "d1"), 0);
    heal(&mut world, "d1");
    world.run_ms(120_000);
    world.settle();
    world.assert_whole();
    assert!(led(&world, "d1") >= 7, "{:?}", world.primaries());
}

#[test]
fn flapping_store_does_not_regain_its_primaries() {
    let mut world = settled();
    for _ in 0..quick_or_full(10, 40) {
        fill_disk(&mut world, "d1");
        world.run_ms(3_000);
        heal(&mut world, "d1");
        world.run_ms(6_000);
    }
    let mut moved: BTreeMap<ShardId, u32> = BTreeMap::new();
    hand_overs(&world).iter().for_each(|row| *moved.entry(row.shard).or_default() += 1);
    assert_eq!(led(&world, "d1"), 0);
    assert!(moved.values().all(|times| *times <= 2), "{moved:?}");
}

#[test]
fn new_leader_moves_no_primary_to_a_failing_copy() {
    let mut world = settled();
    fill_disk(&mut world, "d1");
    world.run_ms(90_000);
    world.decided.clear();
    for _ in 0..30 {
        world.lead();
        world.run_ms(3_000);
    }
    assert!(!got_something(&world, "d1"));
}

#[test]
fn unreachable_node_loses_its_primaries_and_later_its_copies() {
    let mut world = settled();
    cut(&mut world, &["d1", "d3", "d4"], &["d2"]);
    world.run_ms(1_500);
    assert_eq!(world.decided, [], "one failed attempt moves nothing");
    world.run_ms(2_000);
    assert_eq!(led(&world, "d2"), 0);
    assert!(!world.metadata.node(&id("d2")).unwrap().is_down());
    world.run_ms(24_000);
    assert_eq!(world.copies()[1], 32, "it is waited for");
    world.settle_within(10_000);
    assert_eq!(world.copies()[1], 0, "rebuilt on the other node of its rack");
    world.assert_whole();
    assert!(!got_something(&world, "d2"));

    cut(&mut world, &["d1", "d3", "d4"], &[]);
    world.run_ms(120_000);
    world.settle();
    world.assert_whole();
    assert!(
        world.copies()[1] >= 28 && led(&world, "d2") >= 7,
        "{:?} {:?}",
        world.copies(),
        world.primaries()
    );
}

#[test]
fn a_node_that_reaches_nobody_moves_nothing() {
    let mut world = settled();
    cut(&mut world, &["d1"], &["d2", "d3", "d4"]);
    world.run_ms(120_000);
    assert_eq!(world.decided, []);
}

#[test]
fn reports_of_nodes_that_are_down_and_of_other_addresses_do_not_count() {
    let mut world = settled();
    let elsewhere = UnreachableNode { addr: "d2:7".to_owned(), ..report("d2") };
    for name in ["d1", "d3", "d4"] {
        world.nodes.get_mut(&id(name)).unwrap().trouble = trouble(Vec::new(), vec![elsewhere.clone()]);
    }
    world.run_ms(60_000);
    assert_eq!(world.decided, []);

    heal(&mut world, "d3");
    heal(&mut world, "d4");
    cut(&mut world, &["d1"], &["d2"]);
    world.run_ms(TICK_MS);
    world.kill("d1");
    world.run_ms(20_000);
    let is_cut_off = |row: &&&MigrationRow| row.reason.contains("unreachable from");
    assert_eq!(hand_overs(&world).iter().filter(is_cut_off).count(), 0, "d1 is down");
}

#[test]
fn unreachable_new_node_gets_nothing() {
    let mut world = settled();
    world.join("d7", "r1");
    cut(&mut world, &["d1", "d5", "d6"], &["d7"]);
    world.run_ms(120_000);
    assert_eq!(world.copies()[6], 0);
    assert!(!got_something(&world, "d7"));

    let mut world = World::founded(8, 2);
    for name in ["d1", "d2", "d3"] {
        world.join(name, "");
    }
    cut(&mut world, &["d1", "d2"], &["d3"]);
    world.settle();
    world.assert_whole();
    assert_eq!(world.copies(), [8, 8, 0], "first copies go elsewhere");
}

#[test]
fn mass_unreachability_delays_rebuilding() {
    let mut world = settled();
    cut(&mut world, &["d3", "d4", "d5", "d6"], &["d1", "d2"]);
    world.set_policy(|policy| policy.mass_failure_share = ruvector_cluster_protocol::ids::Thousandths(300));
    world.run_ms(60_000);
    assert_eq!((led(&world, "d1"), led(&world, "d2")), (0, 0));
    assert_eq!((world.copies()[0], world.copies()[1]), (32, 32));
    let shard = world.metadata.shards_of(&id("d1")).next().unwrap();
    let explained = explain(&world.metadata, Some(&world.leader_view), world.now(), shard).unwrap();
    assert!(explained.waits.iter().any(|wait| wait.code == "mass_failure"), "{explained:?}");
    assert!(!explained.summary.contains("will be rebuilt"), "{}", explained.summary);
    world.run_ms(300_000);
    world.settle();
    assert_eq!((world.copies()[0], world.copies()[1]), (0, 0), "rebuilt after the hold");
}

#[test]
fn a_failover_prefers_a_copy_that_can_serve() {
    let mut world = settled();
    fill_disk(&mut world, "d2");
    world.run_ms(2_000);
    world.decided.clear();
    world.kill("d1");
    world.run_ms(6_000);
    let failovers: BTreeSet<NodeId> = world
        .decided
        .iter()
        .filter_map(|change| match change {
            Change::Failover { to, .. } => Some(to.clone()),
            _ => None,
        })
        .collect();
    assert!(!failovers.is_empty() && !failovers.contains(&id("d2")), "{failovers:?}");
}

#[test]
fn resume_prefers_a_fit_copy_among_equals() {
    let mut world = settled();
    let backup = world.metadata.clone();
    assert!(led(&world, "d1") > 0);
    fill_disk(&mut world, "d1");
    world.restore(&backup);
    world.run_ms(2_000);
    let plan = plan_resume(&world.metadata, &world.leader_view, &BTreeSet::new());
    let primaries = plan.choices.iter().filter_map(|choice| match choice {
        Choice::Lead { primary, .. } => Some(primary.clone()),
        Choice::Found { .. } => None,
    });
    let primaries: Vec<NodeId> = primaries.collect();
    assert!(primaries.len() == 64 && !primaries.contains(&id("d1")), "{primaries:?}");
}

#[test]
fn a_node_with_a_full_disk_can_be_drained_and_maintained() {
    let mut world = settled();
    fill_disk(&mut world, "d5");
    world.run_ms(1_000);
    world.wish("d4", Wish::Maintain { duration_ms: 60_000 });
    world.wish("d5", Wish::Drain);
    world.run_ms(20_000);
    assert_eq!((led(&world, "d4"), led(&world, "d5")), (0, 0));
    heal(&mut world, "d5");
    world.run_ms(90_000);
    world.settle();
    world.assert_whole();
    assert_eq!(world.metadata.node(&id("d5")).unwrap().intent, Intent::Drained);
}

#[test]
fn explain_names_the_node_and_the_cause() {
    let mut world = settled();
    fill_disk(&mut world, "d1");
    cut(&mut world, &["d3", "d4", "d5"], &["d2"]);
    world.run_ms(10_000);
    let held = |name: &str| world.nodes[&id(name)].held.clone();
    let explained = |shard: ShardId| {
        json!(explain(&world.metadata, Some(&world.leader_view), world.now(), shard).unwrap())
    };
    let of_node = |explanation: &serde_json::Value, list: &str, name: &str| {
        let found = explanation[list].as_array().unwrap().iter().find(|one| one["node"] == name);
        found.unwrap().clone()
    };
    let full = explained(*held("d1").first().unwrap());
    let copy = of_node(&full, "copies", "d1");
    assert_eq!(copy["code"], "failing");
    assert!(full["summary"].as_str().unwrap().contains("d1 has a full disk"), "{full}");
    assert!(
        of_node(&full, "nodes", "d1")["detail"].as_str().unwrap().contains("can't be the primary"),
        "{full}"
    );
    let cut_off = explained(*held("d2").first().unwrap());
    assert_eq!(of_node(&cut_off, "copies", "d2")["code"], "unreachable");
    assert!(
        cut_off["summary"].as_str().unwrap().contains("d2 is unreachable from other data nodes"),
        "{cut_off}"
    );
    let elsewhere = explained(*held("d4").difference(&held("d1")).next().unwrap());
    let target = of_node(&elsewhere, "nodes", "d1");
    assert_eq!((&target["may_take"], &target["code"]), (&json!(false), &json!("shortage")), "{target}");
}
