//! Migrations respect `min_in_sync` and `memory_watermark`.

use ruvector_cluster_protocol::ids::{CollectionId, Thousandths};
use ruvector_cluster_protocol::wire::{CollectionMemory, MemoryReport};
use serde_json::{Value, json};

use super::*;
use crate::engine::metadata::{Command, NewMigration};
use crate::engine::placement::{PlanOptions, planned};

fn set(world: &mut World, settings: &Value) {
    world.apply(Command::Settings(serde_json::from_value(json!({"set": settings})).unwrap()));
}

/// Builds a cluster with two copies of each shard, of 100 bytes each, on d1 and d2.
fn two_nodes(shards: u32) -> World {
    let mut world = World::founded(shards, 2);
    world.sizes = (0..shards).map(|shard| (ShardId(shard), 100)).collect();
    ["d1", "d2"].into_iter().for_each(|node| world.join(node, node));
    world.settle();
    world
}

fn migrate(world: &mut World, kind: MigrationKind, to: Option<&str>) {
    let (shard, reason) = (ShardId(0), "test".to_owned());
    let from = world.metadata.shard(shard).unwrap().replicas.first().cloned();
    let migration = NewMigration { shard, kind: Some(kind), from, to: to.map(id), if_epoch: None, reason };
    world.apply(Command::Migrate { migrations: vec![migration], plan: None });
    world.settle();
}

#[test]
fn operator_cannot_remove_a_copy_that_writes_need() {
    let mut world = two_nodes(1);
    set(&mut world, &json!({"min_in_sync": 2}));
    migrate(&mut world, MigrationKind::Remove, None);
    assert_eq!((world.ended(Phase::Aborted).len(), world.ended(Phase::Done).len()), (1, 0));
}

#[test]
fn drain_keeps_its_copy_until_enough_others_are_in_sync() {
    let mut world = two_nodes(1);
    set(&mut world, &json!({"min_in_sync": 2}));
    world.join("d3", "d3");
    world.kill("d2");
    world.tick_until(|world| !world.metadata.is_alive(&id("d2")));
    world.wish("d1", Wish::Drain);
    world.run_ms(20_000);
    assert_eq!(world.metadata.shard(ShardId(0)).unwrap().in_sync, [id("d1"), id("d3")]);
    world.join("d4", "d4");
    world.tick_until(|world| world.metadata.node(&id("d1")).unwrap().intent == Intent::Drained);
    assert_eq!(world.metadata.shard(ShardId(0)).unwrap().in_sync, [id("d3"), id("d4")]);
}

#[test]
fn node_over_the_memory_watermark_gets_no_copy() {
    let mut world = two_nodes(6);
    world.memory.insert(id("d3"), MemoryReport::new(50, 1_000));
    world.join("d3", "d3");
    world.run_ms(10_000);
    migrate(&mut world, MigrationKind::Move, Some("d3"));
    assert_eq!((world.copies(), world.ended(Phase::Aborted).len()), (vec![6, 6, 0], 1));
    set(&mut world, &json!({"memory_watermark": 0.96}));
    world.settle();
    assert_eq!(world.copies(), [4, 4, 4], "copies on disk need not fit into memory");
}

#[test]
fn copies_in_memory_must_fit_below_the_watermark() {
    let mut world = two_nodes(6);
    world.join("d3", "d3");
    for (available_bytes, fits) in [(199, false), (200, true)] {
        let mut memory = MemoryReport::new(available_bytes, 1_000);
        memory.holds_copies = true;
        world.memory = ["d1", "d2", "d3"].map(|node| (id(node), memory.clone())).into();
        world.run_ms(10_000);
        assert_eq!(world.copies()[2] > 0, fits);
        let shard = world.metadata.shard(ShardId(0)).unwrap();
        assert_eq!(world.leader_view.node_without_memory(&world.metadata, shard).is_none(), fits);
    }
}

#[test]
fn copies_count_with_the_memory_that_their_nodes_report() {
    // d3 has 60 bytes below the watermark. Like a new node, it reports no ratio.
    for (thousandths, copies) in [(610, 0), (600, 1), (300, 2), (100, 4)] {
        let mut world = two_nodes(6);
        let mut memory = MemoryReport::new(160, 1_000);
        memory.holds_copies = true;
        world.memory.insert(id("d3"), memory.clone());
        memory.collections = vec![CollectionMemory::new(CollectionId::DEFAULT, Thousandths(thousandths))];
        world.memory.extend(["d1", "d2"].map(|node| (id(node), memory.clone())));
        world.run_ms(2_000);
        let shard = world.metadata.shard(ShardId(0)).unwrap();
        assert_eq!(world.leader_view.node_without_memory(&world.metadata, shard).is_none(), copies > 0);

        world.set_policy(|policy| policy.enabled = false);
        world.join("d3", "d3");
        world.run_ms(10_000);
        world.set_policy(|policy| policy.enabled = true);
        let policy = world.metadata.policy();
        let options = PlanOptions::for_operator(world.now_ms, policy);
        let moves = planned(&world.metadata, &world.leader_view, policy, &options).plan.moves;
        let arriving =
            moves.iter().filter(|step| step.kind == MigrationKind::Move && step.to == Some(id("d3")));
        assert_eq!(arriving.count(), copies, "with a ratio of {thousandths} thousandths");
        world.run_ms(10_000);
        assert_eq!(world.copies()[2] > 0, copies > 0);
    }
}

#[test]
fn new_cluster_starts_although_memory_is_low() {
    let mut world = World::founded(2, 1);
    world.memory.insert(id("d1"), MemoryReport::new(10, 1_000));
    world.join("d1", "d1");
    world.settle();
    assert_eq!(world.copies(), [2]);
}
