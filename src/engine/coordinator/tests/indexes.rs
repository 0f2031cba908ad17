//! Tests that planned handovers wait for the target's index, and that repairs don't.

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{CopyFault, FailingCopy, IndexBacklog, MigrationKind, Phase, Trouble};

use super::world::{World, id};
use crate::engine::metadata::{Command, MigrationRow, NewMigration};

const SHARD: ShardId = ShardId(0);
const TIMEOUT_MS: u64 = 60_000;

/// Returns a cluster with one shard, and the nodes with its primary, its replica and no copy.
fn cluster() -> (World, [String; 3]) {
    let (mut world, mut names) = (World::founded(1, 2), ["d1", "d2", "d3"].map(str::to_owned));
    for name in &names {
        world.join(name, "");
        world.indexes.insert(id(name), Vec::new());
    }
    world.settle();
    let shard = world.metadata.shard(SHARD).unwrap();
    names.sort_by_key(|name| (shard.primary != Some(id(name)), !shard.in_sync.contains(&id(name))));
    (world, names)
}

fn lag(world: &mut World, name: &str, rows: u64) {
    world.indexes.insert(id(name), Vec::from_iter((rows > 0).then(|| IndexBacklog::new(SHARD, rows))));
    world.tick();
}

fn fail_index(world: &mut World, name: &str) {
    let copy = FailingCopy { shard: SHARD, cause: CopyFault::Index, detail: "the program exited".to_owned() };
    world.nodes.get_mut(&id(name)).unwrap().trouble = Trouble::from_failing(vec![copy]);
    lag(world, name, 1);
}

fn migrate(world: &mut World, to: &str) {
    let (to, reason) = (Some(id(to)), String::new());
    let migrations = vec![NewMigration { shard: SHARD, kind: None, from: None, to, if_epoch: None, reason }];
    world.apply(Command::Migrate { migrations, plan: None });
}

fn migration(world: &World) -> &MigrationRow {
    world.metadata.migrations().next().unwrap()
}

#[test]
fn handover_waits_for_as_long_as_the_index_makes_progress() {
    for (target, phase) in [(1, Phase::Queued), (2, Phase::Copying)] {
        let (mut world, names) = cluster();
        lag(&mut world, &names[target], 4);
        migrate(&mut world, &names[target]);
        for rows in [3, 2, 1, 0] {
            world.run_ms(TIMEOUT_MS * 3 / 4);
            assert_eq!(migration(&world).phase, phase);
            lag(&mut world, &names[target], rows);
        }
        world.run_ms(2_000);
        assert_eq!(migration(&world).phase, Phase::Done);
    }
}

#[test]
fn handover_is_aborted_if_writes_outrun_the_index() {
    for target in [1, 2] {
        let (mut world, names) = cluster();
        lag(&mut world, &names[target], 5);
        migrate(&mut world, &names[target]);
        for rows in [9, 6, 8, 7] {
            lag(&mut world, &names[target], rows);
            world.run_ms(TIMEOUT_MS * 3 / 10);
        }
        let error = migration(&world).error.clone().unwrap();
        assert!(
            error.contains(&format!("shard 0 on {} is not ready: it lacks 7 rows", names[target])),
            "{error}"
        );
        assert_eq!(world.metadata.shard(SHARD).unwrap().primary, Some(id(&names[0])));
    }
}

#[test]
fn queued_promotion_waits_for_a_restarting_program() {
    let (mut world, [_, replica, _]) = cluster();
    migrate(&mut world, &replica);
    fail_index(&mut world, &replica);
    world.run_ms(5_000);
    let awaited = world.leader_view.awaited_index(&world.metadata, migration(&world)).unwrap();
    assert!(awaited.contains("can't answer queries (the program exited)"), "{awaited}");
}

#[test]
fn failover_and_replacement_of_an_unfit_primary_do_not_wait() {
    for fail in [World::kill, fail_index] {
        let (mut world, [primary, replica, _]) = cluster();
        lag(&mut world, &replica, 1_000);
        fail(&mut world, &primary);
        world.run_ms(10_000);
        assert_eq!(world.metadata.shard(SHARD).unwrap().primary, Some(id(&replica)));
    }
}

#[test]
fn move_that_replaces_a_dead_copy_does_not_wait() {
    let (mut world, [_, replica, spare]) = cluster();
    lag(&mut world, &spare, 1_000);
    world.kill(&replica);
    world.tick_until(|world| world.metadata.migrations().any(|row| row.phase.is_ended()));
    assert_eq!((migration(&world).kind, migration(&world).phase), (MigrationKind::Move, Phase::Done));
}

#[test]
fn move_does_not_wait_if_every_index_fails() {
    let (mut world, names) = cluster();
    // The primary fails last, so that no promotion is queued.
    names.iter().rev().for_each(|name| fail_index(&mut world, name));
    migrate(&mut world, &names[2]);
    world.run_ms(5_000);
    assert_eq!(migration(&world).phase, Phase::Done);
}

#[test]
fn new_leader_holds_a_promotion_until_the_target_has_reported() {
    let (mut world, [_, replica, _]) = cluster();
    lag(&mut world, &replica, 9);
    migrate(&mut world, &replica);
    world.lead();
    world.holds_proposals = true;
    world.kill(&replica);
    world.run_ms(1_000);
    assert_eq!(migration(&world).phase, Phase::Queued);
}

#[test]
fn copy_with_a_failed_index_stays_in_sync() {
    let (mut world, [primary, replica, _]) = cluster();
    fail_index(&mut world, &replica);
    fail_index(&mut world, &primary);
    world.run_ms(10_000);
    assert_eq!(world.metadata.shard(SHARD).unwrap().in_sync.len(), 2);
    assert!(world.metadata.migrations().all(|row| row.kind != MigrationKind::Promote));
}

/// Like [`lag`], for a copy that can be searched without its index.
fn scan(world: &mut World, name: &str, rows: u64, received_bytes: Option<u64>) {
    let mut backlog = IndexBacklog::new(SHARD, rows);
    (backlog.scans, backlog.received_bytes) = (true, received_bytes);
    world.indexes.insert(id(name), vec![backlog]);
    world.tick();
}

#[test]
fn handover_outlasts_a_long_transfer_and_goes_ahead_once_a_scanning_target_stalls() {
    for (target, phase) in [(1, Phase::Queued), (2, Phase::Copying)] {
        let (mut world, names) = cluster();
        scan(&mut world, &names[target], 1_000, Some(2_048));
        migrate(&mut world, &names[target]);
        world.run_ms(TIMEOUT_MS * 3 / 2);
        let awaited = world.leader_view.awaited_index(&world.metadata, migration(&world)).unwrap();
        assert!(awaited.contains("is fetching the index of shard 0: 2"), "{awaited}");
        // The transfer has failed, and writes have raised the backlog meanwhile.
        for rows in [3_000, 2_000] {
            scan(&mut world, &names[target], rows, None);
            world.run_ms(TIMEOUT_MS * 2 / 5);
            assert_eq!(migration(&world).phase, phase);
        }
        world.run_ms(TIMEOUT_MS / 5);
        assert_eq!(migration(&world).phase, Phase::Done);
    }
}

#[test]
fn handover_does_not_wait_for_a_target_that_is_as_cold_as_the_primary() {
    for target in [1, 2] {
        let (mut world, names) = cluster();
        scan(&mut world, &names[0], 90_000, None);
        scan(&mut world, &names[target], 100_000, None);
        migrate(&mut world, &names[target]);
        world.run_ms(5_000);
        assert_eq!(migration(&world).phase, Phase::Done);
    }
}

#[test]
fn failover_prefers_a_warm_replica() {
    for (cold, fail) in [0, 1].into_iter().flat_map(|cold| [World::kill, fail_index].map(|fail| (cold, fail)))
    {
        let mut world = World::founded(1, 3);
        ["d1", "d2", "d3"].into_iter().for_each(|name| world.join(name, ""));
        world.settle();
        let before = world.metadata.shard(SHARD).unwrap().clone();
        scan(&mut world, before.replicas[cold].as_str(), 1_000, None);
        fail(&mut world, before.primary.as_ref().unwrap().as_str());
        world.tick_until(|world| world.metadata.shard(SHARD).unwrap().primary != before.primary);
        assert_eq!(world.metadata.shard(SHARD).unwrap().primary.as_ref(), Some(&before.replicas[1 - cold]));
    }
}
