//! Checks the examples of docs/vector-node/sizing.md with the planner.

use ruvector_cluster_protocol::wire::{CollectionDisk, CollectionMemory};

use super::*;
use crate::engine::text::{bytes, share};

const PAGE: &str = include_str!("../../../../../docs/vector-node/sizing.md");
const GIB: u64 = 1 << 30;
const DIMENSIONS: u64 = 768;
const ID_BYTES: u64 = 20;
/// The page's formulas for one point, with `i8`.
const SIZE_BYTES: u64 = 4 * DIMENSIONS + 5 + ID_BYTES;
const MEMORY_BYTES: u64 = DIMENSIONS + 488 + ID_BYTES;
const DISK_BYTES: u64 = 5 * DIMENSIONS + 230 + 2 * ID_BYTES;

/// Builds nodes in three zones that hold three copies of a million vectors. Each disk is four times the memory.
fn million(nodes: u32, memory_gib: u64) -> World {
    let mut world = World::founded(1, 3);
    for (number, zone) in (1..=nodes).zip(["a", "b", "c"].into_iter().cycle()) {
        world.join_named_only(&format!("d{number}"));
        set_zone(&mut world, &format!("d{number}"), zone);
    }
    let docs = world.create("docs", nodes, 3);
    world.vectors = 1_000_000 / u64::from(nodes);
    world.sizes =
        (docs.0..docs.0 + nodes).map(|shard| (ShardId(shard), world.vectors * SIZE_BYTES)).collect();
    let (points, total_bytes) = (3 * world.vectors, memory_gib * GIB);
    let mut memory = MemoryReport::new(total_bytes - GIB - points * MEMORY_BYTES, total_bytes);
    memory.holds_copies = true;
    memory.collections = vec![CollectionMemory::new(docs, Thousandths(MEMORY_BYTES * 1_000 / SIZE_BYTES))];
    world.memory = world.nodes.keys().map(|node| (node.clone(), memory.clone())).collect();
    world.settle_within(1_000);
    let view = &mut world.leader_view;
    for (node, last) in &mut view.nodes {
        let report = Arc::make_mut(view.liveness.report_mut(node, last.incarnation).unwrap());
        report.disk_total_bytes = Some(4 * total_bytes);
        report.disk_ratios = vec![CollectionDisk::new(docs, Thousandths(DISK_BYTES * 1_000 / SIZE_BYTES))];
        Arc::make_mut(last).disk_free_bytes = Some(4 * total_bytes - points * DISK_BYTES);
    }
    world
}

#[test]
fn billion_vectors_fit_as_the_manual_says() {
    let world = million(51, 128);
    let three = ["d1", "d2", "d3"].map(|like| json!({"like": like}));
    let mut table = String::new();
    for (case, request) in [
        ("1 billion vectors", json!({"grow": 1_000})),
        ("one node is lost", json!({"grow": 1_000, "lose_nodes": ["d1"]})),
        ("one zone is lost", json!({"grow": 1_000, "lose_zones": ["a"]})),
        ("each zone gets another node", json!({"grow": 1_000, "add_nodes": three})),
        ("1.5 billion vectors", json!({"grow": 1_500})),
        ("2 billion vectors", json!({"grow": 2_000})),
    ] {
        let predicted = forecast(&world, request);
        assert_eq!(predicted.unavailable.count, 0);
        let fullest = predicted.nodes.iter().find(|node| Some(&node.id) == predicted.fullest.as_ref());
        let after = fullest.unwrap().after.unwrap();
        let [memory, disk] = [after.memory, after.disk].map(|used| share(used.unwrap().0));
        let (shards, copied) = (predicted.shards_after, bytes(predicted.transfer_bytes));
        let fits = if predicted.fits.unwrap() { "yes" } else { "no" };
        table += &format!("{case} | {shards} | {fits} | {copied} | {memory} | {disk}\n");
    }
    assert!(PAGE.contains(&table), "the page should have these rows:\n{table}");
}

#[test]
fn hundred_million_vectors_survive_the_loss_of_a_zone() {
    let predicted = forecast(&million(12, 64), json!({"grow": 100, "lose_zones": ["a"]}));
    assert_eq!((predicted.fits, predicted.shards_after), (Some(true), 24));
}

#[test]
fn three_nodes_can_be_extrapolated_to_the_billion() {
    let added = ["d1", "d2", "d3"].map(|like| json!({"like": like, "count": 15}));
    let predicted = forecast(&million(3, 128), json!({"grow": 1_000, "add_nodes": added}));
    assert_eq!((predicted.fits, predicted.shards_after), (Some(true), 192));
}

#[test]
fn disk_use_is_inferred_if_the_nodes_report_no_ratio() {
    let mut world = million(3, 128);
    let disk = |world: &World| forecast(world, json!({"grow": 50})).nodes[0].after.unwrap().disk;
    let reported = disk(&world);
    let view = &mut world.leader_view;
    for (node, last) in &view.nodes {
        Arc::make_mut(view.liveness.report_mut(node, last.incarnation).unwrap()).disk_ratios.clear();
    }
    assert_eq!(disk(&world), reported);
    assert!(reported > Some(Thousandths(350)), "the keys and values alone take 28%");
}
