//! Tests slow decisions on a state that has changed meanwhile. Only the affected changes are dropped.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::MigrationKind;

use super::super::batches::drop_stale_changes;
use super::super::brought;
use super::super::decide::{Lane, decide};
use super::settled;
use super::world::{World, id};
use crate::engine::metadata::{Answer, Change, Command, NewMigration};

/// Adds d7, which reports its free space and that it brings no copies. Plans nothing.
fn join(world: &mut World) {
    world.join("d7", "r1");
    world.tick_in(&[]);
    for command in brought::due(&world.metadata, &world.leader_view) {
        world.apply(Command::Brought(command));
    }
}

/// Makes a background decision now.
fn planned(world: &mut World) -> (ruvector_cluster_protocol::ids::Revision, Command) {
    world.leader_view.observe_state(&world.metadata, world.now_ms);
    let now = world.now();
    let mut decision = decide(&world.metadata, &world.leader_view, now, &[Lane::Background]);
    assert_eq!(decision.commands.len(), 1);
    (world.metadata.revision(), decision.commands.remove(0))
}

fn shards(command: &Command) -> BTreeSet<ShardId> {
    let changes = command.changes().unwrap();
    let shard = |change: &Change| match change {
        Change::Migrate(request) => request.shard,
        other => panic!("nothing else is due: {other:?}"),
    };
    changes.iter().map(shard).collect()
}

#[test]
fn only_stale_moves_of_a_slow_plan_are_dropped() {
    let mut world = settled();
    world.set_policy(|policy| {
        (policy.max_in_per_node, policy.max_out_per_node, policy.max_migrations) = (8, 8, 8);
    });
    join(&mut world);
    let (base, command) = planned(&mut world);
    let planned_moves = shards(&command);
    assert_eq!(planned_moves.len(), 8);
    // Meanwhile an operator moves the first shard, and the primary of other shards dies.
    let first = *planned_moves.iter().next().unwrap();
    let to = world.metadata.shard(first).unwrap().replicas[0].clone();
    let request = NewMigration {
        shard: first,
        kind: Some(MigrationKind::Promote),
        from: None,
        to: Some(to),
        if_epoch: None,
        reason: "asked".to_owned(),
    };
    world.apply(Command::Migrate { migrations: vec![request], plan: None });
    let dead = world.metadata.shard(*planned_moves.iter().nth(1).unwrap()).unwrap().primary.clone().unwrap();
    world.kill(dead.as_str());
    while world.metadata.is_alive(&dead) {
        urgent_round(&mut world);
    }
    let is_touched = |shard: &ShardId| world.metadata.shard(*shard).unwrap().revision > base;
    let touched: BTreeSet<ShardId> = planned_moves.iter().copied().filter(is_touched).collect();
    assert!(touched.contains(&first) && touched.len() > 1 && touched.len() < 8, "{touched:?}");
    // Without the filter, `apply` rejects the stale changes individually, and no others.
    let unfiltered = world.metadata.clone();
    let Answer::Coordinated { changes: results } = world.apply(command.clone()) else {
        panic!("answered so")
    };
    let changes = command.changes().unwrap();
    for (change, result) in changes.iter().zip(&results) {
        let Change::Migrate(request) = change else { panic!("nothing else is due") };
        if !touched.contains(&request.shard) {
            assert!(result.is_ok(), "{request:?}: {result:?}");
        }
    }
    assert!(results.iter().any(Result::is_err), "{results:?}");
    let left = drop_stale_changes(command, base, &unfiltered).unwrap();
    assert_eq!(shards(&left), &planned_moves - &touched);
}

#[test]
fn entirely_stale_plan_is_not_proposed() {
    let mut world = settled();
    join(&mut world);
    let (base, command) = planned(&mut world);
    world.run_ms(60_000);
    assert!(world.copies()[6] > 0);
    let moved = drop_stale_changes(command, base, &world.metadata);
    assert_eq!(moved, None, "all of it has happened");
    assert_eq!(world.metadata.copies_of(&id("d7")), world.copies()[6]);
}

/// Runs a round with only urgent decisions.
fn urgent_round(world: &mut World) {
    world.tick_in(&[Lane::Urgent]);
}

/// A plan that is in progress must not start moves after a pause has been acknowledged.
#[test]
fn pause_or_policy_change_drops_older_moves() {
    let mut world = settled();
    join(&mut world);
    let (base, command) = planned(&mut world);
    assert!(drop_stale_changes(command.clone(), base, &world.metadata).is_some());
    world.apply(Command::SetPaused { paused: true });
    assert_eq!(drop_stale_changes(command.clone(), base, &world.metadata), None);
    world.apply(Command::SetPaused { paused: false });
    world.set_policy(|policy| policy.enabled = false);
    assert_eq!(drop_stale_changes(command, base, &world.metadata), None);
}
