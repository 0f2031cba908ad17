//! Compares what-if plans with what the coordinator then does.

mod sizing;

use std::sync::Arc;

use ruvector_cluster_protocol::wire::{Forecast, MemoryReport, PatchNodeRequest, Strategy};
use serde_json::{Value, json};

use super::*;
use crate::engine::metadata::Command;
use crate::engine::placement::what_if;

const SHARD_BYTES: u64 = 1_000;

fn try_forecast(world: &World, request: Value) -> Result<Forecast, String> {
    let request = serde_json::from_value(request).unwrap();
    what_if(&world.metadata, &world.leader_view, &request, world.now_ms, &|| false)
}

fn forecast(world: &World, request: Value) -> Forecast {
    try_forecast(world, request).unwrap()
}

fn set_zone(world: &mut World, node: &str, zone: &str) {
    let patch = PatchNodeRequest { zone: Some(zone.to_owned()), ..PatchNodeRequest::default() };
    world.apply(Command::PatchNode { node: id(node), if_match: None, patch });
}

/// Builds 24 shards on six nodes. The zones a, b and c have d1 and d4, d2 and d5, and d3 and d6.
fn cluster(factor: u32) -> World {
    let mut world = World::founded(24, factor);
    world.sizes = (0..24).map(|shard| (ShardId(shard), SHARD_BYTES)).collect();
    for (number, zone) in (1..=6).zip(["a", "b", "c"].into_iter().cycle()) {
        world.join(&format!("d{number}"), "r");
        set_zone(&mut world, &format!("d{number}"), zone);
    }
    world.settle();
    world
}

/// Reports the memory of each node's copies.
fn report_memory(world: &mut World, total_bytes: u64) {
    for (node, data) in &world.nodes {
        let mut memory =
            MemoryReport::new(total_bytes.saturating_sub(data.held.len() as u64 * SHARD_BYTES), total_bytes);
        memory.holds_copies = true;
        world.memory.insert(node.clone(), memory);
    }
}

/// Runs the coordinator past all its delays, and compares the result with `predicted`. `report` runs before each round.
fn assert_comes_true(world: &mut World, predicted: &Forecast, report: impl Fn(&mut World)) {
    let earlier = world.ended(Phase::Done);
    world.run_ms(6_000);
    for _ in 0..3 {
        world.pass_ms(world.metadata.policy().mass_failure_hold_ms.max(61_000));
        for round in 0.. {
            assert!(round < 1_000, "the migrations do not end: {:?}", world.decided.last());
            report(world);
            if world.tick() == 0 && world.metadata.live_migrations().count() + live_retiring(world) == 0 {
                break;
            }
        }
    }
    let state = &world.metadata;
    let unavailable = state.shard_statuses().filter(|(_, status)| *status == ShardStatus::Unavailable);
    assert_eq!(predicted.unavailable.shards, unavailable.map(|(id, _)| id).collect::<Vec<_>>());
    assert_eq!(predicted.unplaced.count, state.shard_counts().degraded);
    let done = state.migrations().filter(|row| row.phase == Phase::Done && !earlier.contains(&row.id));
    let transfers =
        done.filter(|row| matches!(row.kind, MigrationKind::Move | MigrationKind::Add)).count() as u64;
    assert_eq!((predicted.transfers, predicted.transfer_bytes), (transfers, transfers * SHARD_BYTES));
    let remaining =
        predicted.nodes.iter().filter_map(|node| Some((node.after?.copies, state.copies_of(&node.id))));
    let (mut expected, mut copies): (Vec<u64>, Vec<u64>) = remaining.unzip();
    expected.sort_unstable();
    copies.sort_unstable();
    assert_eq!(expected, copies);
}

fn live_retiring(world: &World) -> usize {
    world.metadata.retiring().filter(|row| world.metadata.is_alive(&row.node)).count()
}

#[test]
fn losses_happen_as_predicted() {
    for (factor, request, lost, serves, fits) in [
        (3, json!({}), "", true, true),
        (3, json!({"lose_zones": ["a"]}), "d1 d4", true, true),
        (3, json!({"lose_nodes": ["d2"]}), "d2", true, true),
        (3, json!({"lose_zones": ["a"], "lose_racks": ["b/r"]}), "d1 d2 d4 d5", true, false),
        (2, json!({"lose_zones": ["a", "b"]}), "d1 d2 d4 d5", false, true),
    ] {
        let mut world = cluster(factor);
        let predicted = forecast(&world, request);
        assert_eq!((predicted.unavailable.count == 0, predicted.fits), (serves, Some(fits)), "{lost}");
        lost.split_whitespace().for_each(|node| world.kill(node));
        assert_comes_true(&mut world, &predicted, |_| {});
    }
}

#[test]
fn added_nodes_get_the_predicted_copies() {
    for (strategy, zones) in [
        (Strategy::Balanced, ["a", "b", "c"]),
        (Strategy::Balanced, ["a", "a", "a"]),
        (Strategy::Balanced, ["0", "0", "d"]),
        (Strategy::Ketama, ["a", "b", "c"]),
    ] {
        let mut world = cluster(3);
        world.set_policy(|policy| policy.strategy = strategy);
        let predicted =
            forecast(&world, json!({"add_nodes": zones.map(|zone| json!({"like": "d1", "zone": zone}))}));
        assert!(predicted.transfers > 0 && predicted.fits == Some(true), "{predicted:?}");
        for (node, zone) in predicted.nodes[6..].iter().zip(zones) {
            world.join(node.id.as_str(), "r");
            set_zone(&mut world, node.id.as_str(), zone);
        }
        assert_comes_true(&mut world, &predicted, |_| {});
    }
}

#[test]
fn rebuilds_stop_at_the_predicted_watermark() {
    // The watermark allows 16 copies on a node, and the loss needs 18.
    let (mut world, total_bytes) = (cluster(3), 18_000);
    report_memory(&mut world, total_bytes);
    world.tick();
    let fits = |request| forecast(&world, request).fits.unwrap();
    assert!(fits(json!({"grow": 1.3})) && !fits(json!({"grow": 1.4})));
    assert!(fits(
        json!({"grow": 2, "add_nodes": [{"like": "d1", "count": 2}, {"like": "d2", "count": 2}, {"like": "d3", "count": 2}]})
    ));
    assert!(fits(json!({"lose_zones": ["a"], "add_nodes": [{"like": "d1", "count": 2}]})));
    let predicted = forecast(&world, json!({"lose_zones": ["a"]}));
    assert_eq!((predicted.fits, predicted.unplaced.count), (Some(false), 8));
    assert_eq!(predicted.unplaced_codes, ["no_room"]);
    assert_eq!(predicted.nodes[1].after.unwrap().memory, Some(Thousandths(888)));
    ["d1", "d4"].into_iter().for_each(|node| world.kill(node));
    assert_comes_true(&mut world, &predicted, |world| report_memory(world, total_bytes));
}

#[test]
fn down_nodes_and_unfinished_copies_do_not_count_as_survivors() {
    let mut world = cluster(3);
    world.apply(Command::Settings(serde_json::from_value(json!({"set": {"min_in_sync": 2}})).unwrap()));
    world.nodes.values_mut().for_each(|node| node.idles = true);
    world.kill("d1");
    world.tick_until(|world| {
        world
            .metadata
            .active_migrations()
            .any(|row| row.to == Some(id("d4")) && row.kind != MigrationKind::Promote)
    });
    let predicted = forecast(&world, json!({"lose_zones": ["b", "c"]}));
    assert_eq!((predicted.unavailable.count, predicted.read_only.count), (12, 12));
    assert!(predicted.warnings[0].ends_with("down now: d1"), "{:?}", predicted.warnings);
    let predicted = forecast(&world, json!({"lose_zones": ["a", "b", "c"]}));
    assert_eq!((predicted.unavailable.count, predicted.fullest), (24, None));
}

#[test]
fn added_node_is_eligible_like_its_template() {
    let mut world = cluster(3);
    world.join_named_only("new-1");
    world.create("docs", 2, 1);
    world.settle();
    let predicted = forecast(&world, json!({"add_nodes": [{"like": "new-1"}]}));
    assert_eq!((predicted.nodes[7].id.as_str(), predicted.transfers), ("new-2", 1));
    assert_eq!(forecast(&world, json!({"lose_nodes": ["new-1"]})).unavailable.collections, ["docs"]);
}

#[test]
fn fit_is_unknown_without_sizes_or_time() {
    let mut world = cluster(3);
    let request = serde_json::from_value(json!({"lose_zones": ["a"]})).unwrap();
    let late = what_if(&world.metadata, &world.leader_view, &request, world.now_ms, &|| true).unwrap();
    assert!(late.fits.is_none() && late.warnings[0].contains("reached its limit"), "{late:?}");
    world.lead();
    let early = forecast(&world, json!({"grow": 2}));
    assert!(early.fits.is_none() && early.warnings[0].contains("no heartbeat yet"), "{early:?}");
    assert_eq!(forecast(&World::founded(4, 3), json!({"grow": 2})).fits, Some(false));
}

#[test]
fn bad_requests_name_their_cause() {
    let mut world = cluster(3);
    world.vectors = 5_000;
    world.apply(Command::Settings(
        serde_json::from_value(json!({"set": {"splits": {"bytes": 2_000}}})).unwrap(),
    ));
    world.tick();
    for (request, cause) in [
        (json!({"lose_nodes": ["d9"]}), "no data node d9"),
        (json!({"lose_zones": ["A"]}), "the cluster has a, b, c"),
        (json!({"lose_racks": ["r"]}), "one of a/r, b/r, c/r"),
        (json!({"lose_racks": ["d/r"]}), "the rack `d/r`"),
        (json!({"add_nodes": [{"like": "d9"}]}), "no data node d9"),
        (json!({"add_nodes": [{"like": "d1", "count": 0}]}), "at least 1"),
        (json!({"add_nodes": [{"like": "d1", "zone": ""}]}), "1 to 256 bytes"),
        (json!({"add_nodes": [{"like": "d1", "count": 1_000}, {"like": "d1"}]}), "the limit is 1000"),
        (json!({"grow": 0}), "above 0"),
        (json!({"grow": 1_000_001}), "at most 1000000"),
        (json!({"grow": 1_000_000}), "more than 20000 splits"),
        (json!({"grow": 500, "add_nodes": [{"like": "d1", "count": 994}]}), "more than 4000 splits"),
    ] {
        let error = try_forecast(&world, request).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn absurd_sizes_do_not_overflow() {
    let mut world = cluster(3);
    report_memory(&mut world, 18_000);
    world.tick();
    for reported in world.leader_view.nodes.values_mut() {
        Arc::make_mut(reported).held.values_mut().for_each(|held| held.size_bytes = u64::MAX);
    }
    let predicted =
        forecast(&world, json!({"grow": 1_000_000, "lose_nodes": ["d1"], "add_nodes": [{"like": "d1"}]}));
    assert_eq!(predicted.fits, Some(false));
    assert_eq!(serde_json::from_value::<Forecast>(json!(predicted)).unwrap(), predicted);
}
