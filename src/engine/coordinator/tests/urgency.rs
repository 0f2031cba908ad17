//! Tests that lost copies come before other repairs, that those still end, and that a migration ends when its reason does.

use ruvector_cluster_protocol::ids::{MigrationId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Intent, MigrationKind, Phase, Report};

use super::world::{World, id};
use crate::engine::coordinator::cancellations::MAX_YIELDS;
use crate::engine::coordinator::decide::Lane;
use crate::engine::coordinator::explain;
use crate::engine::metadata::{Command, MigrationRow, NewMigration, Wish};
use crate::engine::migration::{failing, retry_waits, yields};
use crate::engine::placement::Urgency;

const FOR_REBUILD: &str = "cancelled, so that a lost copy can be rebuilt";
const OBSOLETE: &str = "cancelled, because it is no longer needed";

/// Returns a cluster in which the drain of d0 holds both slots, with transfers that don't end.
fn draining(max_bytes_per_s: u64) -> World {
    let mut world = World::with_large_shards(12, 36);
    world.set_policy(|policy| {
        policy.max_migrations = 2;
        policy.max_bytes_per_s = max_bytes_per_s;
    });
    world.hold_transfers(true);
    world.wish("d0", Wish::Drain);
    world.run_ms(10_000);
    assert!(!running(&world).is_empty());
    world
}

fn running(world: &World) -> Vec<MigrationRow> {
    world.transfers().into_iter().filter(MigrationRow::has_begun).collect()
}

fn urgencies(rows: &[MigrationRow]) -> Vec<Urgency> {
    rows.iter().map(|row| Urgency::of(&row.reason)).collect()
}

fn error(world: &World, migration: MigrationId) -> Option<&str> {
    world.metadata.migration(migration).unwrap().error.as_deref()
}

/// Kills the node, and runs until its copies may be rebuilt.
fn lose(world: &mut World, node: &str) {
    world.kill(node);
    world.run_ms(9_000);
}

/// Lets the transfers end, and asserts that the drain of d0 does.
fn finish_drain(world: &mut World) {
    world.hold_transfers(false);
    world.tick_until(|world| world.metadata.node(&id("d0")).unwrap().intent == Intent::Drained);
}

/// Returns a node with a replica of the transfer's shard that is not its source.
fn other_replica(world: &World, row: &MigrationRow) -> NodeId {
    let replicas = &world.metadata.shard(row.shard).unwrap().replicas;
    replicas.iter().find(|node| row.from.as_ref() != Some(node)).unwrap().clone()
}

/// Reports that the transfer has copied `percent` of its bytes, and copies one more percent every `percent_s` seconds.
fn report_progress(world: &mut World, migration: MigrationId, percent: u64, percent_s: u64) {
    let row = world.metadata.migration(migration).unwrap().clone();
    let shard = world.metadata.shard(row.shard).unwrap().clone();
    for node in shard.primary.iter().chain(&row.to) {
        let report = Report {
            migration: Some(row.id),
            phase: Some(Phase::Preparing),
            done: true,
            ..Report::new(row.shard, row.epoch)
        };
        let incarnation = world.nodes[node].incarnation;
        world.apply(Command::Reports { node: node.clone(), incarnation, reports: vec![report] });
    }
    world.tick();
    assert_eq!(world.metadata.migration(migration).unwrap().phase, Phase::Copying);
    let one_percent = world.sizes[&row.shard] / 100;
    let progress = world.leader_view.progress.get_mut(&migration).unwrap();
    progress.bytes_total = Some(100 * one_percent);
    progress.bytes_done = Some(percent * one_percent);
    progress.bytes_per_s = one_percent / percent_s;
}

#[test]
fn drain_yields_its_slots_to_lost_copies_and_says_so() {
    let mut world = draining(0);
    let drains = running(&world);
    let lost = world.bystander();
    lose(&mut world, &lost);
    assert_eq!(urgencies(&running(&world)), [Urgency::Rebuild; 2]);
    assert!(drains.iter().all(|row| error(&world, row.id) == Some(FOR_REBUILD)));
    assert!(retry_waits(&world.metadata).is_empty());
    let explanation = explain(&world.metadata, Some(&world.leader_view), world.now(), drains[0].shard);
    assert!(!explanation.unwrap().waits.is_empty());

    finish_drain(&mut world);
    assert_eq!(world.metadata.copies_of(&id(&lost)), 0);
    assert!(yields(&world.metadata).is_empty());
    assert_eq!(
        world.metadata.migrations().filter(|row| row.has_yielded()).count(),
        2,
        "nothing yields twice"
    );
}

/// Each transfer would occupy the budget for over half an hour.
#[test]
fn throttled_drain_yields_its_bandwidth_to_lost_copies_and_explains_that() {
    let mut world = draining(1 << 20);
    let waiting = world.transfers().into_iter().find(|row| row.phase == Phase::Queued).unwrap();
    let lost = world.bystander();
    lose(&mut world, &lost);
    assert_eq!(urgencies(&running(&world)), [Urgency::Rebuild]);
    let waits = explain(&world.metadata, Some(&world.leader_view), world.now(), waiting.shard).unwrap().waits;
    assert!(waits.iter().any(|wait| wait.code == "repairs_first" && wait.detail.contains("lost copies")));
}

#[test]
fn rebuild_does_not_wait_for_what_a_drain_has_copied_but_keeps_the_limit() {
    let mut world = draining(1 << 20);
    world.hold_transfers(false);
    world.run_ms(5_000);
    let started = |world: &World| {
        let rows = world.metadata.migrations().filter(|row| row.started_ms.is_some());
        urgencies(&rows.cloned().collect::<Vec<_>>())
    };
    let lost = world.bystander();
    lose(&mut world, &lost);
    world.run_ms(20_000);
    assert_eq!(started(&world), [Urgency::Repair, Urgency::Rebuild]);
}

#[test]
fn drain_leaves_the_nodes_of_a_rebuild_although_slots_are_free() {
    let mut world = draining(0);
    world.set_policy(|policy| {
        policy.max_migrations = 64;
        policy.max_in_per_node = 16;
        policy.max_out_per_node = 16;
    });
    world.run_ms(2_000);
    lose(&mut world, "d5");
    let sender = |row: &MigrationRow| world.metadata.shard(row.shard).unwrap().primary.clone();
    let (rebuilds, others): (Vec<_>, Vec<_>) =
        running(&world).into_iter().partition(|row| row.from == Some(id("d5")));
    assert_eq!(rebuilds.len() as u64, world.metadata.copies_of(&id("d5")));
    for other in &others {
        assert!(rebuilds.iter().all(|row| row.to != other.to && sender(row) != sender(other)), "{other:?}");
    }
}

#[test]
fn only_a_transfer_that_is_nearly_done_keeps_its_slot() {
    // An attached server always reports 100%, since it knows no total.
    for (percent, percent_s, is_kept) in [(95, 1, true), (50, 1, false), (95, 600, false), (100, 1, false)] {
        let mut world = draining(0);
        let drain = running(&world).remove(0);
        report_progress(&mut world, drain.id, percent, percent_s);
        let lost = world.bystander();
        lose(&mut world, &lost);
        assert_eq!(error(&world, drain.id).is_none(), is_kept, "{percent}% at {percent_s} s for each");
        let rebuilds = world.transfers().into_iter().filter(|row| row.from == Some(id(&lost)));
        assert_eq!(rebuilds.count(), 2, "the next rebuild is queued for the slot");
    }
}

#[test]
fn drain_stops_yielding_to_a_rebuild_that_keeps_failing() {
    let mut world = World::with_large_shards(6, 2);
    world.set_policy(|policy| policy.max_migrations = 1);
    world.hold_transfers(true);
    let [first, second] =
        [0, 1].map(|shard| world.metadata.shard(ShardId(shard)).unwrap().replicas[0].clone());
    world.wish(first.as_str(), Wish::Drain);
    lose(&mut world, second.as_str());
    for _ in 0..MAX_YIELDS + 2 {
        let is_rebuild = |row: &MigrationRow| row.shard == ShardId(1);
        world.tick_until(|world| world.transfers().iter().any(is_rebuild));
        world.run_ms(1_000);
        let migration = world.transfers().into_iter().find(is_rebuild).unwrap().id;
        world.apply(Command::CancelMigration { migration, if_match: None });
        world.run_ms(750);
    }
    assert_eq!(yields(&world.metadata)[&ShardId(0)], MAX_YIELDS);
    assert_eq!(urgencies(&running(&world)), [Urgency::Repair]);
}

#[test]
fn drain_yields_to_the_rebuild_of_its_own_shard() {
    let mut world = draining(0);
    world.set_policy(|policy| policy.max_migrations = 16);
    let drain = running(&world).remove(0);
    let lost = other_replica(&world, &drain);
    lose(&mut world, lost.as_str());
    assert_eq!(error(&world, drain.id), Some(FOR_REBUILD));
}

#[test]
fn largest_lost_copy_is_rebuilt_first_although_a_drain_was_moving_its_shard() {
    let mut world = draining(0);
    let drain = running(&world).remove(0);
    *world.sizes.get_mut(&drain.shard).unwrap() *= 4;
    let lost = other_replica(&world, &drain);
    lose(&mut world, lost.as_str());
    let rebuilds = running(&world);
    assert_eq!(urgencies(&rebuilds), [Urgency::Rebuild; 2]);
    assert!(rebuilds.iter().any(|row| row.shard == drain.shard), "{rebuilds:?}");
}

#[test]
fn missing_copy_is_added_before_the_shards_drained_copy_moves() {
    let mut world = World::with_large_shards(6, 1);
    world.hold_transfers(true);
    let drained = world.metadata.shard(ShardId(0)).unwrap().replicas[0].clone();
    world.set_replication_factor(4);
    world.wish(drained.as_str(), Wish::Drain);
    world.run_ms(2_000);
    assert_eq!(Vec::from_iter(running(&world).iter().map(|row| row.kind)), [MigrationKind::Add]);
}

#[test]
fn named_move_is_never_cancelled_but_a_rebuild_gets_its_slot_next() {
    let mut world = World::with_large_shards(12, 36);
    world.set_policy(|policy| {
        policy.max_migrations = 1;
        policy.enabled = false;
    });
    world.join("new", "");
    world.hold_transfers(true);
    let shards = world.metadata.shards().filter(|row| row.role_of(&id("d0")).is_none()).take(3);
    let migrations = shards.map(|row| NewMigration {
        shard: row.id,
        kind: Some(MigrationKind::Move),
        from: row.replicas.first().cloned(),
        to: Some(id("new")),
        if_epoch: None,
        reason: "asked".to_owned(),
    });
    world.apply(Command::Migrate { migrations: migrations.collect(), plan: None });
    lose(&mut world, "d0");
    world.hold_transfers(false);
    world.tick_until(|world| world.metadata.copies_of(&id("d0")) == 0);
    assert_eq!(world.ended(Phase::Aborted), []);
    let named = world.metadata.migrations().filter(|row| row.by_operator && row.phase == Phase::Done);
    assert_eq!(named.count(), 1);
}

#[test]
fn maintenance_gets_its_handovers_while_a_drain_holds_all_slots() {
    let mut world = draining(0);
    let drains = running(&world);
    let patched = world.bystander();
    assert!(world.metadata.primaries_of(&id(&patched)) > 0);
    world.wish(&patched, Wish::Maintain { duration_ms: 600_000 });
    world.tick_until(|world| world.metadata.primaries_of(&id(&patched)) == 0);
    assert!(drains.iter().all(|row| error(&world, row.id).is_none()));
}

#[test]
fn maintenance_does_not_wait_for_a_transfer_that_its_node_sends() {
    let mut world = draining(0);
    world.set_policy(|policy| policy.max_migrations = 16);
    world.run_ms(2_000);
    let sender = |row: &MigrationRow| world.metadata.shard(row.shard).unwrap().primary.clone().unwrap();
    let patched = running(&world).iter().map(sender).find(|node| *node != id("d0")).unwrap();
    world.wish(patched.as_str(), Wish::Maintain { duration_ms: 3_600_000 });
    world.tick_until(|world| world.metadata.primaries_of(&patched) == 0);
    finish_drain(&mut world);
}

/// Asserts that `change` cancels all transfers, and that this counts as no failure.
fn assert_ends_transfers(mut world: World, change: impl FnOnce(&mut World)) {
    let transfers = world.transfers();
    assert!(!transfers.is_empty());
    world.run_ms(2_000);
    assert!(transfers.iter().all(|row| error(&world, row.id).is_none()), "their reason lasts");
    change(&mut world);
    world.run_ms(2_000);
    for row in transfers {
        assert_eq!(error(&world, row.id), Some(OBSOLETE), "{row:?}");
    }
    assert!(retry_waits(&world.metadata).is_empty());
    assert!(!world.metadata.migrations().any(MigrationRow::has_failed));
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn undrain_cancels_the_transfers_of_the_drain_even_in_a_pause() {
    let mut world = draining(0);
    world.apply(Command::SetPaused { paused: true });
    assert_ends_transfers(world, |world| world.wish("d0", Wish::EndDrain));
}

#[test]
fn return_of_a_node_cancels_the_rebuilds_of_its_copies() {
    let mut world = World::with_large_shards(9, 36);
    world.hold_transfers(true);
    lose(&mut world, "d0");
    assert_ends_transfers(world, |world| world.join("d0", ""));
}

#[test]
fn lowering_the_factor_again_cancels_the_new_copies() {
    let mut world = World::with_large_shards(9, 36);
    world.hold_transfers(true);
    world.set_replication_factor(4);
    world.run_ms(1_000);
    assert_ends_transfers(world, |world| world.set_replication_factor(3));
}

#[test]
fn drain_of_a_target_cancels_its_transfers() {
    let mut world = World::with_large_shards(9, 36);
    world.begin_join("new");
    assert_ends_transfers(world, |world| world.wish("new", Wish::Drain));
}

#[test]
fn end_of_a_maintenance_cancels_its_queued_handovers() {
    let mut world = World::with_large_shards(9, 36);
    let primaries = world.primaries();
    world.wish("d0", Wish::Maintain { duration_ms: 600_000 });
    world.tick_until(|world| world.metadata.active_migrations().next().is_some());
    world.wish("d0", Wish::EndMaintenance);
    world.tick_in(&[Lane::Background]);
    world.settle();
    assert_eq!(world.primaries(), primaries);
}

#[test]
fn rebuilds_run_to_their_end_if_the_node_fails_again() {
    let mut world = World::with_large_shards(9, 6);
    let copies = world.metadata.copies_of(&id("d0"));
    world.hold_transfers(true);
    for _ in 0..2 {
        lose(&mut world, "d0");
        world.join("d0", "");
        world.run_ms(3_000);
    }
    let rebuilds = world.transfers().into_iter().filter(|row| row.from == Some(id("d0")));
    assert_eq!(rebuilds.count() as u64, copies);
}

#[test]
fn move_of_a_shard_with_a_surplus_is_not_obsolete() {
    let mut world = World::with_large_shards(4, 16);
    world.hold_transfers(true);
    world.join("new", "");
    world.tick_in(&[]);
    world.set_replication_factor(2);
    world.run_ms(10_000);
    assert!(!world.metadata.migrations().any(MigrationRow::was_obsolete));
}

#[test]
fn queued_move_yields_to_the_rebuild_of_its_source() {
    let mut world = World::with_large_shards(9, 36);
    world.set_policy(|policy| policy.max_bytes_per_s = 1 << 20);
    world.begin_join("new");
    let shard = world.metadata.shards().find(|row| row.migration.is_none()).unwrap();
    let source = shard.replicas[0].clone();
    let balancing = NewMigration {
        shard: shard.id,
        kind: Some(MigrationKind::Move),
        from: Some(source.clone()),
        to: Some(id("new")),
        if_epoch: None,
        reason: "copies are unbalanced".to_owned(),
    };
    world.apply(Command::Migrate { migrations: vec![balancing], plan: None });
    let queued = world.metadata.migrations().find(|row| row.by_operator).unwrap().id;
    lose(&mut world, source.as_str());
    assert_eq!(error(&world, queued), Some(FOR_REBUILD));
}

#[test]
fn new_leader_waits_for_the_progress_of_a_transfer_before_it_cancels_it() {
    let mut world = draining(0);
    let drain = running(&world).remove(0);
    report_progress(&mut world, drain.id, 99, 1);
    world.lead();
    world.wish("d0", Wish::EndDrain);
    world.run_ms(2_000);
    assert_eq!(error(&world, drain.id), None);
    world.run_ms(2_000);
    assert_eq!(error(&world, drain.id), Some(OBSOLETE), "its target reports nothing");
}

#[test]
fn throttled_drain_does_not_wait_for_rebuilds_that_keep_hanging() {
    let mut world = World::with_large_shards(12, 48);
    world.set_policy(|policy| {
        policy.max_bytes_per_s = 1 << 40;
        policy.phase_timeout_ms = 60_000;
    });
    world.hold_transfers(true);
    lose(&mut world, "d5");
    world.wish("d0", Wish::Drain);
    let is_drain = |row: &MigrationRow| row.from == Some(id("d0"));
    world.run_ms(30_000);
    assert!(!running(&world).iter().any(is_drain));
    let rebuilt: Vec<ShardId> = world.metadata.shards_of(&id("d5")).collect();
    world.tick_until(|world| rebuilt.iter().all(|shard| failing(&world.metadata).contains(shard)));
    let has_run_beside_rebuilds = |world: &World| {
        let is_old = |row: &&MigrationRow| row.started_ms < Some(world.now_ms - 2_000);
        let running = running(world);
        let old: Vec<MigrationRow> = running.iter().filter(is_old).cloned().collect();
        old.iter().any(is_drain) && urgencies(&old).contains(&Urgency::Rebuild)
    };
    world.tick_until(has_run_beside_rebuilds);
}
