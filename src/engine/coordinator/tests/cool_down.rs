//! Tests the hysteresis of balancing, and the cool-down of recently moved shards across leader changes. Moves that restore a
//! placement rule are exempt from both.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{Intent, MigrationKind, Phase};

use super::super::explain;
use super::settled;
use super::world::{World, id};
use crate::engine::metadata::view::time;
use crate::engine::metadata::{MigrationRow, Wish};

const COOL_DOWN_MS: u64 = 60_000;

/// Builds a cluster in which a new node has just received its share.
fn joined() -> World {
    let mut world = settled();
    world.join("d7", "r1");
    world.settle();
    world.decided.clear();
    world
}

#[test]
fn cool_down_survives_leader_changes() {
    let mut world = joined();
    // Without the cool-down, all of d7's copies would move back immediately.
    world.weigh("d7", Thousandths(100));
    for _ in 0..20 {
        world.run_ms(5_000);
        world.lead();
    }
    world.settle();
    world.assert_whole();
    assert!(world.copies()[6] <= 4, "{:?}", world.copies());
    let mut last: BTreeMap<ShardId, u64> = BTreeMap::new();
    let mut again = 0;
    for row in world.metadata.migrations().filter(|row| row.kind == MigrationKind::Move) {
        assert_eq!(row.phase, Phase::Done);
        if let Some(ended_ms) = last.insert(row.shard, row.updated_ms) {
            assert!(row.created_ms >= ended_ms + COOL_DOWN_MS, "shard {} moved again too early", row.shard);
            again += 1;
        }
    }
    assert!(again >= 15, "{again}: nothing was moved twice, so that nothing was tested");
}

#[test]
fn explain_reports_the_end_of_the_cool_down() {
    let mut world = joined();
    world.weigh("d7", Thousandths(100));
    let now = world.now();
    let mut cooling = 0;
    for shard in (0..64).map(ShardId) {
        let explanation = explain(&world.metadata, Some(&world.leader_view), now, shard).unwrap();
        let Some(why) = explanation.waits.iter().find(|why| why.code == "cool_down") else { continue };
        assert_eq!(explanation.next[0].from, Some(id("d7")));
        let moved = |row: &&MigrationRow| row.shard == shard && row.kind == explanation.next[0].kind;
        let ended_ms = world.metadata.migrations().filter(moved).map(|row| row.updated_ms).max().unwrap();
        let until = time(ended_ms + COOL_DOWN_MS).format("%H:%M:%SZ").to_string();
        assert!(why.detail.contains(&until), "{until} is not in: {}", why.detail);
        cooling += 1;
    }
    assert!(cooling >= 15, "{cooling}");
}

#[test]
fn drain_ignores_the_cool_down() {
    let mut world = joined();
    world.wish("d7", Wish::Drain);
    world.run_ms(30_000);
    assert_eq!(world.metadata.node(&id("d7")).unwrap().intent, Intent::Drained);
    world.assert_whole();
}

#[test]
fn balancing_runs_from_the_start_to_the_stop_threshold() {
    let mut world = settled();
    // d4's share of its rack's 64 copies is 30.5, and it has 32. That is within `start_imbalance`, and around `stop_imbalance`.
    world.weigh("d1", Thousandths(1_100));
    world.run_ms(120_000);
    assert_eq!(world.decided, [], "it is even enough");
    // Its share is now 27.8, and it has 1.15 times that. One move would get below the start threshold, but balancing continues to
    // the stop threshold of 1.05.
    world.weigh("d1", Thousandths(1_300));
    world.settle();
    world.assert_whole();
    assert_eq!((world.copies()[0], world.copies()[3]), (35, 29));
    world.decided.clear();
    world.run_ms(120_000);
    assert_eq!(world.decided, [], "it is at rest");
}

#[test]
fn disabled_balancing_still_restores_rules() {
    let mut world = settled();
    world.set_policy(|policy| policy.enabled = false);
    world.join("d7", "r1");
    world.weigh("d2", Thousandths(3_000));
    world.run_ms(120_000);
    assert_eq!(world.decided, []);
    world.wish("d4", Wish::Drain);
    world.settle();
    world.assert_whole();
    assert_eq!(world.copies()[3], 0);
}
