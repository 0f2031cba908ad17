//! The coordinator carries out a change of the replication factor.

use super::*;
use crate::engine::metadata::NewMigration;
use crate::engine::metadata::check::check;

#[test]
fn copies_follow_the_factor_and_end_balanced() {
    let mut world = settled();
    for factor in [2, 3, 5, 3, 1, 3] {
        let is_higher = factor > world.metadata.replication_setting();
        world.set_replication_factor(factor);
        assert_eq!(check(&world.metadata), []);
        assert_eq!(world.metadata.shard_counts().degraded, if is_higher { 64 } else { 0 });
        world.settle();
        world.pass_ms(61_000);
        world.settle();
        world.assert_whole();
        assert!(world.metadata.shards().all(|row| row.copies().count() == factor as usize));
        let copies = world.copies();
        let imbalance = copies.iter().max().unwrap() * 6_000 / copies.iter().sum::<u64>();
        assert!(imbalance <= world.metadata.policy().start_imbalance.0, "{factor}: {copies:?}");
    }
}

#[test]
fn raising_the_factor_again_saves_the_copies_of_queued_removals() {
    let mut world = settled();
    world.set_replication_factor(2);
    world.tick_until(|world| world.metadata.active_migrations().any(|row| row.kind == MigrationKind::Remove));
    world.set_replication_factor(3);
    world.settle();
    world.assert_whole();
    assert!(!world.ended(Phase::Aborted).is_empty());
    assert_eq!(world.ended(Phase::Done), []);
}

#[test]
fn lowering_the_factor_while_a_node_is_down_keeps_enough_live_copies() {
    for racks in [["r1", "r2", "r3"], ["r1", "r1", "r2"]] {
        let mut world = World::founded(12, 3);
        for (name, rack) in ["d1", "d2", "d3"].into_iter().zip(racks) {
            world.join(name, rack);
        }
        world.settle();
        world.kill("d3");
        world.tick_until(|world| !world.metadata.is_alive(&id("d3")));
        world.set_replication_factor(2);
        world.run_ms(10_000);
        assert_eq!(world.copies()[..2], [12, 12], "{racks:?}");
    }
}

#[test]
fn lowering_the_factor_keeps_the_replicas_of_a_primary_that_has_just_died() {
    let mut world = settled();
    world.kill("d1");
    world.set_replication_factor(1);
    world.run_ms(30_000);
    assert_eq!(world.metadata.shard_counts().unavailable, 0);
    assert!(world.metadata.shards().all(|row| row.copies().count() == 1));
}

#[test]
fn an_operator_cannot_remove_the_last_replica_of_a_primary_that_has_just_died() {
    let mut world = World::founded(1, 2);
    ["d1", "d2"].into_iter().for_each(|node| world.join(node, node));
    world.settle();
    let row = world.metadata.shard(ShardId(0)).unwrap();
    let (primary, replica) = (row.primary.clone().unwrap(), row.replicas[0].clone());
    world.kill(primary.as_str());
    let removal = NewMigration {
        shard: ShardId(0),
        kind: Some(MigrationKind::Remove),
        from: Some(replica.clone()),
        to: None,
        if_epoch: None,
        reason: "test".to_owned(),
    };
    world.apply(Command::Migrate { migrations: vec![removal], plan: None });
    assert_eq!(world.metadata.active_migrations().count(), 1);
    world.run_ms(30_000);
    assert_eq!(world.metadata.shard(ShardId(0)).unwrap().primary, Some(replica));
}
