//! The minimum of each shard under `auto`, and complete copies.

use ruvector_cluster_protocol::ids::{NodeId, Position};
use ruvector_cluster_protocol::wire::{InSyncMember, InSyncProposal, MinInSync, Report, Seal};
use serde_json::{Value, json};

use super::*;
use crate::engine::metadata::for_tools::register_with_minimums;
use crate::engine::metadata::{
    Answer, Command, LogEntry, NewMigration, RaiseCheckpoints, Register, RejectionCode, ShardRow,
    SplitCommand, SplitStep, apply_log_entry,
};

const SHARD: ShardId = ShardId(0);

fn set(world: &mut World, settings: &Value) {
    world.apply(Command::Settings(serde_json::from_value(json!({"set": settings})).unwrap()));
}

fn start(world: &mut World, name: &str) {
    world.register(name, name, register_with_minimums);
}

fn row(world: &World) -> &ShardRow {
    world.metadata.shard(SHARD).unwrap()
}

fn minimum(world: &World) -> u32 {
    world.metadata.min_in_sync_of(SHARD)
}

fn cluster(nodes: &[&str]) -> World {
    let mut world = World::founded(1, 3);
    nodes.iter().for_each(|node| start(&mut world, node));
    world.settle();
    world
}

fn stop(world: &mut World, node: &NodeId) {
    world.kill(node.as_str());
    world.tick_until(|world| !world.metadata.is_alive(node));
}

/// A shard whose replicas have stopped one after the other.
struct Alone {
    world: World,
    primary: NodeId,
    outdated: NodeId,
    complete: NodeId,
}

fn alone() -> Alone {
    let mut world = cluster(&["d1", "d2", "d3"]);
    let primary = row(&world).primary.clone().unwrap();
    let [outdated, complete] = <[NodeId; 2]>::try_from(row(&world).replicas.clone()).unwrap();
    stop(&mut world, &outdated);
    assert_eq!(row(&world).complete, None);
    stop(&mut world, &complete);
    assert_eq!(row(&world).complete_copies(), std::slice::from_ref(&complete));
    Alone { world, primary, outdated, complete }
}

/// Proposes that only the primary is in sync. Returns the code of the rejection.
fn propose_alone(world: &mut World, if_version: u64, seal: Option<Seal>) -> Option<String> {
    let node = row(world).primary.clone().unwrap();
    let incarnation = world.nodes[&node].incarnation;
    let members = vec![InSyncMember { node: node.clone(), incarnation }];
    let in_sync_set = Some(InSyncProposal { if_version, members });
    let reports = vec![Report { in_sync_set, seal, ..Report::new(SHARD, row(world).epoch) }];
    let Answer::Reported { results } = world.apply(Command::Reports { node, incarnation, reports }) else {
        panic!("reports have results")
    };
    results[0].code.clone()
}

/// Seals the primary's log one write after the position that all copies report.
fn seal_ahead(world: &mut World, verified: bool) {
    let primary = row(world).primary.as_ref().unwrap();
    let reported = world.leader_view.nodes[primary].position(SHARD).unwrap();
    let seal = Seal { position: Position { n: reported.n + 1, ..reported }, verified };
    assert_eq!(propose_alone(world, row(world).in_sync_version, Some(seal)), None);
}

#[test]
fn minimum_rises_only_once_three_nodes_are_registered_and_two_copies_are_in_sync() {
    let mut world = cluster(&["d1"]);
    assert_eq!(minimum(&world), 1);
    world.apply(Command::SetPaused { paused: true });
    start(&mut world, "d2");
    start(&mut world, "d3");
    world.settle();
    assert_eq!((row(&world).in_sync.len(), minimum(&world)), (1, 1));
    world.apply(Command::SetPaused { paused: false });
    world.tick_until(|world| row(world).in_sync.len() > 1);
    assert_eq!(minimum(&world), 2);

    let mut world = cluster(&["d1", "d2"]);
    assert_eq!((row(&world).in_sync.len(), minimum(&world)), (2, 1));
    start(&mut world, "d3");
    assert_eq!(minimum(&world), 2);
}

#[test]
fn proposal_from_before_the_minimum_rose_is_stale() {
    let mut world = cluster(&["d1", "d2"]);
    let version = row(&world).in_sync_version;
    start(&mut world, "d3");
    assert_eq!(propose_alone(&mut world, version, None).as_deref(), Some("stale_version"));
}

/// Returns a cluster whose shard was created on d1, while the two other nodes were down.
fn created_alone() -> World {
    let mut world = World::founded(1, 3);
    for node in ["d1", "d2", "d3"] {
        start(&mut world, node);
    }
    for node in ["d2", "d3"] {
        world.kill(node);
        let down = Change::Down { node: id(node), incarnation: world.nodes[&id(node)].incarnation };
        world.apply(Command::coordinate(vec![down]));
    }
    world.tick_until(|world| row(world).was_opened());
    world
}

fn with_new_store(register: Register) -> Command {
    register_with_minimums(Register { store_id: "new".to_owned(), ..register })
}

#[test]
fn new_shard_waits_for_a_second_copy_while_two_of_three_nodes_are_away() {
    let mut world = created_alone();
    assert_eq!((row(&world).in_sync.len(), minimum(&world)), (1, 2));
    assert!(row(&world).is_unwritten);
    start(&mut world, "d2");
    world.tick_until(|world| row(world).in_sync.len() > 1);
    assert!(!row(&world).is_unwritten);
}

#[test]
fn shard_that_never_took_a_write_initializes_again_on_an_empty_disk() {
    let mut world = created_alone();
    stop(&mut world, &id("d1"));
    world.register("d1", "d1", with_new_store);
    assert!(row(&world).founding && !row(&world).lost);
    world.tick_until(|world| row(world).was_opened());
}

#[test]
fn shard_that_took_writes_on_one_disk_is_not_unwritten() {
    let mut world = created_alone();
    set(&mut world, &json!({"min_in_sync": 1}));
    set(&mut world, &json!({"min_in_sync": 2}));
    assert!(!row(&world).is_unwritten);
}

#[test]
fn minimum_stays_in_both_halves_until_an_operator_lowers_it_or_the_factor() {
    let Alone { mut world, .. } = alone();
    let queue =
        SplitCommand::Queue { shard: SHARD, if_epoch: None, reason: String::new(), is_automatic: false };
    world.apply(Command::Split(queue));
    let into = world.metadata.split_of(SHARD).unwrap().into;
    for step in [SplitStep::Start, SplitStep::Cut] {
        world.apply(Command::Split(SplitCommand::Step { shard: SHARD, into, step }));
    }
    let half = world.metadata.shard(into).unwrap();
    assert_eq!((half.min_in_sync, &half.complete), (Some(2), &row(&world).complete));

    let before = world.metadata.clone();
    for lower in [json!({"min_in_sync": 1}), json!({"replication_factor": 2})] {
        world.metadata = before.clone();
        set(&mut world, &lower);
        assert!(world.metadata.shards().all(|row| row.min_in_sync.is_none() && row.complete.is_none()));
    }
}

#[test]
fn stored_one_becomes_auto_and_a_later_one_stays() {
    let mut world = World::bootstrapped(1, 3, false);
    ["d1", "d2", "d3"].into_iter().for_each(|node| world.join(node, node));
    set(&mut world, &json!({"min_in_sync": 2}));
    set(&mut world, &json!({"min_in_sync": 1}));
    world.settle();
    assert_eq!(world.metadata.shown_settings().min_in_sync_mode, None);

    // The nodes registered before the cluster could record that they obey minimums.
    world.upgrades = true;
    let shard_minimums = world.metadata.nodes().map(|row| (row.id.clone(), row.incarnation)).collect();
    world
        .apply(Command::RaiseCheckpoints(RaiseCheckpoints { shard_minimums, ..RaiseCheckpoints::default() }));
    assert_eq!((world.metadata.min_in_sync_setting(), minimum(&world)), (MinInSync::Auto, 2));
    set(&mut world, &json!({"min_in_sync": 1}));
    set(&mut world, &json!({"memory_watermark": 0.5}));
    assert_eq!((world.metadata.min_in_sync_setting(), minimum(&world)), (MinInSync::Fixed(1), 1));
    set(&mut world, &json!({"min_in_sync": "auto"}));
    assert_eq!(minimum(&world), 2);
}

#[test]
fn nodes_that_ignore_minimums_get_none_and_leave_no_complete_copies() {
    let mut world = World::founded(1, 3);
    ["d1", "d2", "d3"].into_iter().for_each(|node| world.join(node, node));
    world.settle();
    assert_eq!(minimum(&world), 1);

    // A downgraded primary would acknowledge writes that the complete copy lacks.
    let Alone { mut world, primary, .. } = alone();
    world.join(primary.as_str(), primary.as_str());
    assert_eq!(row(&world).complete, None);
}

#[test]
fn complete_copy_takes_over_and_an_outdated_one_does_not() {
    let Alone { mut world, primary, outdated, complete } = alone();
    stop(&mut world, &primary);
    start(&mut world, outdated.as_str());
    world.run_ms(5_000);
    assert_eq!(row(&world).primary.as_ref(), Some(&primary));
    world.holds_proposals = true;
    start(&mut world, complete.as_str());
    world.tick_until(|world| row(world).primary.as_ref() == Some(&complete));
    assert_eq!(row(&world).complete_copies(), [primary]);
    world.holds_proposals = false;
    world.tick_until(|world| row(world).in_sync.contains(&outdated));
    assert_eq!((&row(&world).complete, world.refused.len()), (&None, 0));
}

#[test]
fn complete_copy_does_not_replace_a_live_primary() {
    let Alone { mut world, primary, complete, .. } = alone();
    world.fence(primary.as_str());
    world.holds_proposals = true;
    start(&mut world, complete.as_str());
    world.tick_until(|world| world.metadata.is_alive(&complete));
    let failover = Change::Failover { shard: SHARD, if_epoch: row(&world).epoch, to: complete };
    let mut state = world.metadata.clone();
    let entry = LogEntry::new("test", None, Command::coordinate(vec![failover]));
    apply_log_entry(&mut state, world.revision().0 + 1, world.now_ms, &entry);
    assert_eq!(state.shard(SHARD), Some(row(&world)));
}

/// Returns a shard whose primary is down, and has a write that the running complete copy lacks.
fn behind_the_seal() -> Alone {
    let mut alone = alone();
    seal_ahead(&mut alone.world, true);
    stop(&mut alone.world, &alone.primary);
    alone.world.holds_proposals = true;
    start(&mut alone.world, alone.complete.as_str());
    alone.world.run_ms(5_000);
    assert_eq!(row(&alone.world).primary.as_ref(), Some(&alone.primary));
    alone
}

#[test]
fn copy_behind_the_seal_takes_over_once_the_primary_returns_with_an_empty_disk() {
    let Alone { mut world, primary, complete, .. } = behind_the_seal();
    world.register(primary.as_str(), primary.as_str(), with_new_store);
    world.tick_until(|world| row(world).primary.as_ref() == Some(&complete));
    assert!(!row(&world).lost && row(&world).learners.contains(&primary));
}

#[test]
fn forcing_a_copy_behind_the_seal_keeps_the_old_primary_complete() {
    let Alone { mut world, primary, complete, .. } = behind_the_seal();
    world.apply(Command::ForcePrimary { shard: SHARD, node: complete.clone() });
    assert_eq!(row(&world).in_sync, [complete]);
    assert_eq!(row(&world).complete_copies(), [primary]);
    assert_eq!(row(&world).complete.as_ref().unwrap().read_upto, None);
}

#[test]
fn forced_copy_that_has_restarted_is_known_to_await_a_comparison() {
    let Alone { mut world, complete, .. } = behind_the_seal();
    world.apply(Command::ForcePrimary { shard: SHARD, node: complete });
    let bound = row(&world).complete.as_ref().unwrap().acknowledged_upto.unwrap();
    let position = Position { n: bound.n - 1, ..bound };
    for verified in [false, true] {
        let version = row(&world).in_sync_version;
        assert_eq!(propose_alone(&mut world, version, Some(Seal { position, verified })), None);
        assert_eq!(row(&world).awaits_comparison(), !verified);
    }
}

#[test]
fn only_an_operator_ends_the_wait_for_a_comparison() {
    let Alone { mut world, primary, complete, .. } = alone();
    seal_ahead(&mut world, false);
    world.run_ms(120_000);
    assert!(row(&world).awaits_comparison());
    let before = world.metadata.clone();
    let force = Command::ForcePrimary { shard: SHARD, node: primary };
    for decision in [force, Command::DeleteNode { node: complete, if_match: None }] {
        world.metadata = before.clone();
        world.apply(decision);
        assert_eq!(row(&world).complete, None);
    }
}

#[test]
fn complete_copy_is_not_removed() {
    let Alone { mut world, primary, complete, .. } = alone();
    let removal = NewMigration {
        shard: SHARD,
        kind: Some(MigrationKind::Remove),
        from: Some(complete.clone()),
        to: None,
        if_epoch: None,
        reason: "test".to_owned(),
    };
    world.apply(Command::Migrate { migrations: vec![removal], plan: None });
    world.tick_until(|world| !world.ended(Phase::Aborted).is_empty());
    stop(&mut world, &primary);
    let refused = world.refuses(Command::DeleteNode { node: complete.clone(), if_match: None });
    assert_eq!(refused.code, RejectionCode::Conflict);
    assert_eq!(row(&world).complete_copies(), [complete]);
}

#[test]
fn shard_below_its_minimum_does_not_wait_for_the_mass_failure_hold() {
    for (setting, is_rebuilt) in [(json!("auto"), true), (json!(1), false)] {
        let mut world = cluster(&["d1", "d2", "d3"]);
        set(&mut world, &json!({"min_in_sync": setting}));
        world.set_policy(|policy| (policy.down_grace_ms, policy.mass_failure_hold_ms) = (5_000, 600_000));
        row(&world).replicas.clone().iter().for_each(|node| stop(&mut world, node));
        start(&mut world, "d4");
        world.run_ms(30_000);
        assert_eq!(row(&world).in_sync.contains(&id("d4")), is_rebuilt, "{setting}");
    }
}
