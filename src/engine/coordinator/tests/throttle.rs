//! Tests `max_bytes_per_s`. It limits all transfers, whatever their purpose and across leader changes. It delays nothing else.

use ruvector_cluster_protocol::ids::{MigrationId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::MigrationKind;

use super::settled;
use super::world::{TICK_MS, World, id};
use crate::engine::metadata::{Command, MigrationRow, NewMigration, Wish};

/// How early a transfer may start.
const AHEAD_MS: u64 = 1_000;

/// Builds a stable cluster with shards of `bytes` each.
fn sized(bytes: u64) -> World {
    let mut world = settled();
    world.sizes = (0..64).map(|shard| (ShardId(shard), bytes)).collect();
    world.run_ms(1_000);
    world
}

/// Returns the start times of the transfers since `since_ms`, in ascending order.
fn starts(world: &World, since_ms: u64) -> Vec<u64> {
    let started = world.metadata.migrations().filter_map(|row| row.started_ms);
    let mut starts: Vec<u64> = started.filter(|started_ms| *started_ms >= since_ms).collect();
    starts.sort_unstable();
    starts
}

/// Asserts that no transfer starts too early, if each takes `each_ms` of the budget.
fn assert_spread(starts: &[u64], each_ms: u64) {
    for (first, from_ms) in starts.iter().enumerate() {
        for (last, at_ms) in starts.iter().enumerate().skip(first) {
            let turn_ms = from_ms + (last - first) as u64 * each_ms;
            assert!(
                at_ms + AHEAD_MS >= turn_ms,
                "copies {first} to {last} at {from_ms} and {at_ms}: {starts:?}"
            );
        }
    }
}

#[test]
fn transfers_start_at_about_the_policy_rate() {
    let mut world = sized(1_000);
    let began_ms = world.now_ms;
    world.set_policy(|policy| policy.max_bytes_per_s = 500);
    world.join("d7", "r1");
    world.settle_within(5_000);
    let starts = starts(&world, began_ms);
    assert!(starts.len() >= 20, "{starts:?}");
    assert_spread(&starts, 2_000);
    let took_ms = starts.last().unwrap() - starts[0];
    assert!(took_ms <= starts.len() as u64 * (2_000 + TICK_MS), "{took_ms} ms for {}", starts.len());
    world.assert_whole();
}

#[test]
fn indexes_count_against_the_rate() {
    let mut world = sized(1_000);
    world.index_sizes = (0..64).map(|shard| (ShardId(shard), 2_000)).collect();
    world.run_ms(1_000);
    let began_ms = world.now_ms;
    world.set_policy(|policy| policy.max_bytes_per_s = 1_000);
    world.join("d7", "r1");
    world.tick_until(|world| starts(world, began_ms).len() >= 4);
    assert_spread(&starts(&world, began_ms), 3_000);
}

#[test]
fn small_copies_start_several_at_once() {
    let mut world = sized(1_000);
    let began_ms = world.now_ms;
    world.set_policy(|policy| policy.max_bytes_per_s = 10_000);
    world.join("d7", "r1");
    world.settle();
    let starts = starts(&world, began_ms);
    assert_spread(&starts, 100);
    assert!(starts.windows(2).any(|two| two[0] == two[1]), "{starts:?}");
}

#[test]
fn oversized_transfer_starts_alone_and_rebuilds_wait() {
    let mut world = sized(1_000_000_000);
    let began_ms = world.now_ms;
    world.set_policy(|policy| policy.max_bytes_per_s = 1);
    world.kill("d1");
    world.run_ms(120_000);
    assert_eq!(starts(&world, began_ms).len(), 1, "one copy takes the budget of 30 years");
    assert_eq!(world.primaries()[0], 0, "failovers wait for nothing");
    // The wait is derived from the policy, so it ends when the limit is lifted.
    world.set_policy(|policy| policy.max_bytes_per_s = 0);
    world.settle();
    world.assert_whole();
    assert_eq!(world.copies()[0], 0);
}

#[test]
fn rate_limit_survives_leader_changes() {
    let mut world = sized(1_000);
    let began_ms = world.now_ms;
    world.set_policy(|policy| policy.max_bytes_per_s = 1_000);
    world.join("d7", "r1");
    for _ in 0..60 {
        world.run_ms(1_750);
        world.lead();
    }
    world.settle();
    let starts = starts(&world, began_ms);
    assert!(starts.len() >= 20, "{starts:?}");
    assert_spread(&starts, 1_000);
}

#[test]
fn wait_for_unknown_sizes_is_bounded() {
    let mut world = sized(1_000);
    world.set_policy(|policy| policy.max_bytes_per_s = 1_000);
    world.reports_no_sizes = true;
    world.lead();
    world.join("d7", "r1");
    let began_ms = world.now_ms;
    // A new leader waits this long for sizes before it plans any balancing.
    world.run_ms(crate::engine::load::SHORT_MS);
    world.run_ms(9_000);
    assert!(starts(&world, began_ms).is_empty(), "sizes may come");
    world.run_ms(3_000);
    assert!(!starts(&world, began_ms).is_empty(), "they did not come");
    world.reports_no_sizes = false;
    world.settle_within(5_000);
    assert!(world.copies()[6] >= 20, "{:?}", world.copies());
}

/// A new leader never learns the size of a moved shard whose nodes are all down. That must not block every other transfer.
#[test]
fn sizes_of_unavailable_shards_are_not_awaited() {
    let mut world = sized(1_000);
    world.set_policy(|policy| policy.max_bytes_per_s = 100_000);
    world.join("d7", "r1");
    world.settle();
    let moved = world.metadata.migrations().find(|row| row.started_ms.is_some()).unwrap().shard;
    let holders: Vec<_> = world.metadata.shard(moved).unwrap().full_copies().cloned().collect();
    holders.iter().for_each(|node| world.kill(node.as_str()));
    world.run_ms(10_000);
    assert!(holders.iter().all(|node| !world.metadata.is_alive(node)));
    world.lead();
    world.run_ms(10_000);
    let began_ms = world.now_ms;
    // An operator's move starts immediately.
    let asked = world.metadata.shards().find_map(|shard| {
        let alive = |node: &&NodeId| world.metadata.is_alive(node);
        let primary = shard.primary.as_ref().filter(alive)?;
        let rack = |node: &NodeId| world.metadata.node(node).map(|row| row.rack.clone());
        let is_free = |node: &&NodeId| shard.role_of(node).is_none() && rack(node) == rack(primary);
        let to = world.nodes.keys().filter(alive).find(is_free)?;
        Some((shard.id, primary.clone(), to.clone()))
    });
    let (shard, from, to) = asked.expect("some shard can be moved");
    let request = NewMigration {
        shard,
        kind: Some(MigrationKind::Move),
        from: Some(from),
        to: Some(to),
        if_epoch: None,
        reason: "asked".to_owned(),
    };
    world.apply(Command::Migrate { migrations: vec![request], plan: None });
    world.run_ms(1_000);
    assert_eq!(starts(&world, began_ms).len(), 1);
}

#[test]
fn transfers_before_the_limit_are_not_charged() {
    let mut world = sized(1_000_000);
    world.join("d7", "r1");
    world.settle();
    world.run_ms(60_000);
    let began_ms = world.now_ms;
    world.set_policy(|policy| policy.max_bytes_per_s = 1_000_000);
    world.join("d8", "r2");
    world.run_ms(3_000);
    assert!(!starts(&world, began_ms).is_empty(), "20 MB of the past are none of this policy's");
}

#[test]
fn lost_copies_are_rebuilt_ahead_of_an_operators_long_queue() {
    let mut world = sized(1_000);
    // Disable balancing, so that it doesn't undo the operator's moves.
    world.set_policy(|policy| (policy.max_bytes_per_s, policy.enabled) = (100, false));
    let moves = (0..64).map(ShardId).filter_map(|shard| {
        let row = world.metadata.shard(shard)?;
        let from = row.replicas.iter().find(|node| **node == id("d4"))?;
        Some(NewMigration {
            shard,
            kind: Some(MigrationKind::Move),
            from: Some(from.clone()),
            to: Some(id("d1")),
            if_epoch: None,
            reason: "asked".to_owned(),
        })
    });
    let migrations: Vec<NewMigration> = moves.collect();
    assert!(migrations.len() > 10, "{}", migrations.len());
    world.apply(Command::Migrate { migrations, plan: None });
    world.kill("d2");
    world.run_ms(100_000);
    let rebuilt = |row: &MigrationRow| !row.by_operator && row.started_ms.is_some();
    let first = world.metadata.migrations().find(|row| rebuilt(row)).expect("a copy is rebuilt");
    let queued_until: Vec<MigrationId> = world
        .metadata
        .migrations()
        .filter(|row| row.by_operator && row.started_ms.is_some_and(|at_ms| Some(at_ms) > first.started_ms))
        .map(|row| row.id)
        .collect();
    assert_eq!(queued_until, [], "an operator's went ahead of lost copies");
    assert!(world.metadata.active_migrations().any(|row| row.by_operator), "the queue was not long enough");
}

/// A node in maintenance must not keep primaries while it waits for copies that balancing has yet to create.
#[test]
fn hand_overs_are_not_throttled() {
    let mut world = sized(1_000_000);
    world.set_policy(|policy| policy.max_bytes_per_s = 1);
    world.join("d7", "r1");
    world.run_ms(5_000);
    let before = world.now_ms;
    assert_eq!(starts(&world, 0).len(), 1, "the budget is spent");
    world.wish("d3", Wish::Maintain { duration_ms: 600_000 });
    world.run_ms(20_000);
    assert_eq!(world.primaries()[2], 0);
    assert!(starts(&world, before).is_empty());
}
