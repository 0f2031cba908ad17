//! Shards grow with their collection, and only some nodes divide at once.

use ruvector_cluster_protocol::wire::{CollectionMemory, SplitPhase};

use super::*;
use crate::engine::coordinator::batches::drop_stale_changes;
use crate::engine::coordinator::splits::{
    describe_wait, plan_automatic_splits, plan_split_steps, wanted_splits,
};
use crate::engine::leader_view::SplitLimits;
use crate::engine::metadata::view::collections::{record, row};
use crate::engine::metadata::{LogEntry, Metadata, SplitCommand, SplitPolicyChange, apply_log_entry};

const GIB: u64 = 1 << 30;

/// Builds nodes with 100 GiB of memory, and the collection `docs` with one shard for each of `sizes_gib`.
fn docs(nodes: usize, factor: u32, sizes_gib: &[u64]) -> (World, CollectionId) {
    let mut world = cluster(nodes);
    world.vectors = 5_000;
    world.memory = world.nodes.keys().map(|node| (node.clone(), memory(100))).collect();
    world.set_policy(|policy| policy.enabled = false);
    let docs = world.create("docs", sizes_gib.len() as u32, factor);
    world.sizes = (docs.0..).zip(sizes_gib).map(|(shard, gib)| (ShardId(shard), gib * GIB)).collect();
    world.settle_within(1_000);
    (world, docs)
}

fn memory(gib: u64) -> MemoryReport {
    MemoryReport::new(gib * GIB, gib * GIB)
}

/// Returns the sizes of the shards that should begin a split.
fn due_gib(world: &World) -> Vec<u64> {
    let wanted = wanted_splits(&world.metadata, &world.leader_view, world.now());
    let due = wanted.iter().filter(|(shard, _)| world.metadata.split_of(shard.id).is_none());
    due.map(|(shard, _)| world.sizes[&shard.id] / GIB).collect()
}

fn automatic(world: &World) -> Vec<Command> {
    plan_automatic_splits(&world.metadata, &world.leader_view, world.now())
        .into_iter()
        .map(Command::Split)
        .collect()
}

fn fixed(bytes: u64) -> SettingsChange {
    let splits = SplitPolicyChange { bytes: Some(bytes), ..SplitPolicyChange::default() };
    SettingsChange { splits, ..SettingsChange::default() }
}

fn auto() -> SettingsChange {
    SettingsChange { split_auto: Some(true), ..SettingsChange::default() }
}

#[test]
fn shards_split_early_only_until_each_node_has_one() {
    let (mut world, _) = docs(3, 1, &[2, 4, 3]);
    assert_eq!(due_gib(&world), [0; 0]);
    world.memory.insert(id("d4"), memory(100));
    world.join_named_only("d4");
    world.tick();
    assert_eq!(due_gib(&world), [4]);
    world.apply(automatic(&world).remove(0));
    world.tick();
    assert_eq!(due_gib(&world), [0; 0], "the split in progress makes the fourth shard");
}

#[test]
fn later_limit_is_a_tenth_of_the_median_node() {
    let (mut world, docs) = docs(3, 1, &[10, 11, 21]);
    world.memory.insert(id("d1"), memory(1));
    world.tick();
    assert_eq!(due_gib(&world), [21, 11]);
    world.memory.get_mut(&id("d2")).unwrap().collections =
        vec![CollectionMemory::new(docs, Thousandths(500))];
    world.tick();
    assert_eq!(due_gib(&world), [21], "quantized copies take half of their size");
    world.memory.clear();
    world.tick();
    assert_eq!(due_gib(&world), [21, 11, 10], "split_bytes applies to nodes of unknown size");
}

#[test]
fn new_leader_does_not_take_the_limit_from_the_first_report() {
    let (mut world, docs) = docs(3, 1, &[5, 5, 5]);
    world.memory.insert(id("d1"), memory(1));
    ["d2", "d3"].into_iter().for_each(|node| world.kill(node));
    world.lead();
    world.tick();
    let limit = SplitLimits::new(&world.metadata, &world.leader_view).of(ShardId(docs.0));
    assert_eq!(limit.unwrap().bytes, u64::MAX);
}

#[test]
fn split_bytes_turns_split_auto_off_and_its_return_cancels_the_splits() {
    let (mut world, docs) = docs(2, 1, &[2, 3]);
    world.update("docs", fixed(GIB), None);
    world.tick();
    let (base, [first, second]) = (world.revision(), <[Command; 2]>::try_from(automatic(&world)).unwrap());
    world.apply(first);
    world.update("docs", auto(), None);
    assert_eq!(world.metadata.active_splits().count(), 0);
    assert_eq!(drop_stale_changes(second, base, &world.metadata), None);

    let loaded = Metadata::from_rows(world.metadata.to_rows()).unwrap();
    assert!(row(&record(&loaded, &loaded.collection(docs).unwrap())).settings.split_auto);
    world.update("default", fixed(GIB), None);
    let later = world.create("later", 1, 1);
    assert!(!world.metadata.collection(later).unwrap().settings.split_auto);
}

#[test]
fn split_auto_needs_version_10_and_a_named_collection() {
    let (mut world, _) = docs(1, 1, &[1]);
    let update = |settings| {
        let collection = "default".to_owned();
        Command::Collection(CollectionCommand::Update {
            collection,
            settings,
            placement: None,
            if_match: None,
        })
    };
    assert_eq!([fixed(1), auto()].map(|settings| update(settings).since()), [9, 10]);
    let entry = LogEntry::upgrading("test", update(auto()));
    let result = apply_log_entry(&mut world.metadata, 1_000, world.now_ms, &entry).outcome.result;
    assert!(result.unwrap_err().detail.contains("only a named collection"));
}

#[test]
fn only_a_quarter_of_the_nodes_divide_at_once() {
    let (mut world, docs) = docs(20, 1, &[11; 20]);
    assert_eq!(automatic(&world).len(), 5);
    for shard in (docs.0..).take(20).map(ShardId) {
        let reason = "test".to_owned();
        world.apply(Command::Split(SplitCommand::Queue {
            shard,
            if_epoch: None,
            reason,
            is_automatic: false,
        }));
    }
    let start = |world: &mut World| {
        let steps = plan_split_steps(&world.metadata, &world.leader_view, world.now());
        steps.iter().for_each(|step| drop(world.apply(Command::Split(step.clone()))));
        steps.len()
    };
    assert_eq!([start(&mut world), start(&mut world)], [5, 0]);
    let state = &world.metadata;
    let (shard, split) = state.active_splits().find(|(_, split)| split.phase == SplitPhase::Queued).unwrap();
    assert_eq!(describe_wait(state, &world.leader_view, state.shard(shard).unwrap(), split), "its turn");
    world.apply(Command::Split(SplitCommand::Cancel {
        shard: ShardId(docs.0),
        into: None,
        reason: "test".to_owned(),
    }));
    assert_eq!(start(&mut world), 1);
}

#[test]
fn shard_with_more_copies_than_that_limit_still_splits() {
    let (world, _) = docs(5, 5, &[11]);
    assert_eq!(automatic(&world).len(), 1);
}
