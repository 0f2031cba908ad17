//! The rule `prefer_primary`, on nine nodes in the zones a, b and c.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::{PatchNodeRequest, Report};
use serde_json::json;

use super::*;
use crate::engine::coordinator::{explain, plan_resume};
use crate::engine::metadata::collections::{CollectionCommand, STEADY_MS, SettingsChange};
use crate::engine::metadata::{Choice, NewMigration, Register, Replayed};
use crate::engine::placement::{COOL_DOWN_MS, hotspots, is_for_preference, what_if};

const SHARDS: u32 = 36;
const ZONE_A: [&str; 3] = ["a1", "a2", "a3"];
/// The primaries of each node, in the order of their names, if one zone has all of them.
const ALL_IN_A: [u64; 9] = [12, 12, 12, 0, 0, 0, 0, 0, 0];

/// Starts or restarts a node. The first letter of its name is its zone.
fn start(world: &mut World, name: &str) {
    world.register(name, "", |register| {
        let register = Register { zone: Some(name[..1].to_owned()), ..register };
        Command::Replayed(Replayed::RegisterCollections { register, named_only: false })
    });
}

pub(crate) fn three_zones(factor: u32) -> World {
    let mut world = World::founded(SHARDS, factor);
    for zone in ["a", "b", "c"] {
        (1..=3).for_each(|number| start(&mut world, &format!("{zone}{number}")));
    }
    world.settle();
    world.assert_whole();
    world.decided.clear();
    world
}

pub(crate) fn prefer(world: &mut World, collection: &str, zones: &[&str]) {
    prefer_by(world, collection, "zone", zones);
}

/// Makes `default` prefer only this node, by a label.
pub(super) fn prefer_node(world: &mut World, name: &str) {
    let labels = Some([("near".to_owned(), "yes".to_owned())].into());
    let patch = PatchNodeRequest { labels, ..PatchNodeRequest::default() };
    world.apply(Command::PatchNode { node: id(name), if_match: None, patch });
    prefer_by(world, "default", "near", &["yes"]);
}

fn prefer_by(world: &mut World, collection: &str, label: &str, values: &[&str]) {
    let rules = json!({"require": {}, "exclude": {}, "prefer_primary": {label: values}});
    world.apply(Command::Collection(CollectionCommand::Update {
        collection: collection.to_owned(),
        settings: SettingsChange::default(),
        placement: Some(serde_json::from_value(rules).unwrap()),
        if_match: None,
    }));
}

/// Returns a cluster with three copies whose primaries have arrived in zone a, with b as the second choice.
fn in_zone_a() -> World {
    let mut world = three_zones(3);
    prefer(&mut world, "default", &["a", "b"]);
    world.converge();
    assert_eq!(world.primaries(), ALL_IN_A);
    world.decided.clear();
    world
}

fn migrations(world: &World) -> impl Iterator<Item = &NewMigration> {
    world.decided.iter().filter_map(|change| match change {
        Change::Migrate(new) => Some(new),
        _ => None,
    })
}

fn transfers(world: &World) -> usize {
    migrations(world).filter(|new| matches!(new.kind, Some(MigrationKind::Move | MigrationKind::Add))).count()
}

fn is_in(zone: &str, node: &NodeId) -> bool {
    node.as_str().starts_with(zone)
}

fn primaries_in(world: &World, zone: &str) -> u64 {
    world.nodes.keys().filter(|node| is_in(zone, node)).map(|node| world.metadata.primaries_of(node)).sum()
}

/// Returns the number of the collection's primaries on each node.
fn primaries_of(world: &World, collection: CollectionId) -> Vec<usize> {
    let led = |node: &NodeId| {
        world.metadata.shards_in(collection).filter(|row| row.primary.as_ref() == Some(node)).count()
    };
    world.nodes.keys().map(led).collect()
}

/// Returns what `explain` says about the preference of a shard whose primary is outside of zone a.
fn why_unmet(world: &World) -> String {
    let shard = world.metadata.shards().find(|row| !is_in("a", row.primary.as_ref().unwrap())).unwrap();
    let explanation = explain(&world.metadata, Some(&world.leader_view), world.now(), shard.id).unwrap();
    explanation.waits.into_iter().find(|wait| wait.code == "preference_unmet").unwrap().detail
}

#[track_caller]
fn assert_nothing_moves_for_a_day(world: &mut World) {
    world.decided.clear();
    (0..24 * 12).for_each(|_| world.pass_ms(300_000));
    assert_eq!(world.decided, []);
}

#[track_caller]
fn assert_balanced_in_zone_a(world: &World) {
    assert_eq!(primaries_in(world, "a"), u64::from(SHARDS));
    let most = world.primaries().into_iter().max().unwrap();
    assert!(most * 3 * 100 <= u64::from(SHARDS) * 110, "{:?}", world.primaries());
}

/// Asserts that `node` gets its first primary role once it has been steady since `returned_ms`, although the leader changes.
#[track_caller]
fn assert_returns_when_steady(world: &mut World, node: &str, returned_ms: u64) {
    world.run_ms(STEADY_MS / 2);
    let why = why_unmet(world);
    assert!(why.contains("must first be steady for 60 s"), "{why}");
    world.lead();
    world.tick_until(|world| world.metadata.primaries_of(&id(node)) > 0);
    let waited_ms = world.now_ms - returned_ms;
    assert!((STEADY_MS..STEADY_MS + 10_000).contains(&waited_ms), "{waited_ms} ms");
}

fn lose_zone_a(world: &mut World) {
    ZONE_A.iter().for_each(|name| world.kill(name));
    world.tick_until(|world| ZONE_A.iter().all(|name| !world.metadata.is_alive(&id(name))));
    world.tick_until(|world| primaries_in(world, "a") == 0);
}

fn start_zone_a(world: &mut World) {
    ZONE_A.iter().for_each(|name| start(world, name));
    world.tick_until(|world| ZONE_A.iter().all(|name| world.metadata.is_alive(&id(name))));
}

#[test]
fn all_primaries_end_in_the_preferred_zone_and_stay_there() {
    for factor in 1..=3 {
        let mut world = three_zones(factor);
        prefer(&mut world, "default", &["a"]);
        world.converge();
        world.assert_whole();
        assert_balanced_in_zone_a(&world);
        assert_eq!(transfers(&world) == 0, factor == 3, "factor {factor}");
        assert_nothing_moves_for_a_day(&mut world);
    }
}

#[test]
fn each_collection_follows_its_own_preference() {
    let mut world = three_zones(3);
    let docs = world.create("docs", 18, 2);
    let images = world.create("images", 18, 3);
    world.converge();
    prefer(&mut world, "docs", &["a"]);
    prefer(&mut world, "images", &["b"]);
    world.converge();
    assert_eq!(primaries_of(&world, docs), [6, 6, 6, 0, 0, 0, 0, 0, 0]);
    assert_eq!(primaries_of(&world, images), [0, 0, 0, 6, 6, 6, 0, 0, 0]);
    assert_eq!(primaries_of(&world, CollectionId::DEFAULT), [4; 9]);
    assert_nothing_moves_for_a_day(&mut world);
}

#[test]
fn load_is_balanced_within_the_preferred_zone_which_is_no_hotspot() {
    let mut world = in_zone_a();
    world.pass_ms(COOL_DOWN_MS);
    for row in world.metadata.shards() {
        let reads = if row.primary == Some(id("a1")) { 200_000 } else { 100_000 };
        world.load.insert(row.id, (reads, 0));
    }
    world.run_ms(300_000);
    assert_eq!(primaries_in(&world, "a"), u64::from(SHARDS));
    let reads_on = |name: &str| -> u64 {
        let led = world.metadata.shards().filter(|row| row.primary == Some(id(name)));
        led.map(|row| world.load[&row.id].0).sum()
    };
    let reads = ZONE_A.map(reads_on);
    assert!(reads.iter().all(|own| own * 3 * 100 <= reads.iter().sum::<u64>() * 110), "{reads:?}");
    assert!(hotspots(&world.metadata, &world.leader_view, world.now()).nodes.is_empty());
    assert_nothing_moves_for_a_day(&mut world);
}

#[test]
fn primaries_return_after_the_loss_of_their_zone() {
    for is_rebuilt in [false, true] {
        let mut world = in_zone_a();
        lose_zone_a(&mut world);
        assert_eq!(primaries_in(&world, "b"), u64::from(SHARDS));
        if is_rebuilt {
            world.pass_ms(world.metadata.policy().mass_failure_hold_ms);
            world.converge();
            assert_eq!(world.copies()[..3], [0, 0, 0]);
            assert_eq!(primaries_in(&world, "b"), u64::from(SHARDS));
        }
        start_zone_a(&mut world);
        let returned_ms = world.now_ms;
        assert_returns_when_steady(&mut world, "a1", returned_ms);
        world.converge();
        world.assert_whole();
        assert_balanced_in_zone_a(&world);
        assert_eq!(transfers(&world) > 0, is_rebuilt);
    }
}

#[test]
fn primaries_return_after_a_maintenance() {
    let mut world = in_zone_a();
    world.wish("a1", Wish::Maintain { duration_ms: 3_600_000 });
    world.converge();
    assert_eq!((primaries_in(&world, "a"), primaries_in(&world, "b")), (24, 12));
    world.wish("a1", Wish::EndMaintenance);
    let returned_ms = world.now_ms;
    assert_returns_when_steady(&mut world, "a1", returned_ms);
    world.converge();
    assert_eq!(world.primaries(), ALL_IN_A);
    assert_eq!(transfers(&world), 0);
}

#[test]
fn maintenance_follows_the_preference_among_nodes_that_are_not_steady() {
    let mut world = three_zones(3);
    prefer(&mut world, "default", &["c", "a", "b"]);
    world.converge();
    world.pass_ms(COOL_DOWN_MS);
    for name in ["a1", "a2", "a3", "b1", "b2", "b3"] {
        world.wish(name, Wish::Maintain { duration_ms: 3_600_000 });
        world.wish(name, Wish::EndMaintenance);
    }
    let ended_ms = world.now_ms;
    world.wish_for(&json!({"zone": "c"}), Wish::Maintain { duration_ms: 3_600_000 }).unwrap();
    world.grant();
    world.tick_until(|world| primaries_in(world, "c") == 0);
    assert!(world.now_ms - ended_ms < STEADY_MS);
    assert_eq!(primaries_in(&world, "a"), u64::from(SHARDS));
}

#[test]
fn role_of_a_lost_copy_avoids_the_preferred_zone_during_its_maintenance() {
    let mut world = in_zone_a();
    world.wish_for(&json!({"zone": "a"}), Wish::Maintain { duration_ms: 3_600_000 }).unwrap();
    world.grant();
    world.converge();
    assert_eq!(world.granted(), ZONE_A);
    let shard = world.metadata.shards().next().unwrap().clone();
    let node = shard.primary.clone().unwrap();
    assert!(is_in("b", &node));
    let incarnation = world.nodes[&node].incarnation;
    let reports = vec![Report { lost: true, ..Report::new(shard.id, shard.epoch) }];
    world.apply(Command::Reports { node, incarnation, reports });
    assert_eq!((primaries_in(&world, "a"), primaries_in(&world, "c")), (0, 1));
}

#[test]
fn flapping_zone_gets_its_roles_back_at_most_once_in_each_steady_period() {
    for (up_ms, returns) in [(STEADY_MS - 10_000, 0), (STEADY_MS + 15_000, 3)] {
        let mut world = in_zone_a();
        for _ in 0..3 {
            lose_zone_a(&mut world);
            start_zone_a(&mut world);
            world.run_ms(up_ms);
        }
        let into_a = migrations(&world).filter(|new| new.to.as_ref().is_some_and(|to| is_in("a", to)));
        assert_eq!(into_a.count(), returns * SHARDS as usize, "up for {up_ms} ms");
    }
}

#[test]
fn failover_takes_a_preferred_copy_and_is_as_fast_as_without_the_rule() {
    let fail_over = |world: &mut World| {
        // Without the rule, the copies in zone c would win, since they have reported more writes.
        world.nodes.iter_mut().filter(|(node, _)| is_in("c", node)).for_each(|(_, data)| data.position = 9);
        world.tick();
        let killed_ms = world.now_ms;
        world.kill("a1");
        world.tick_until(|world| world.metadata.primaries_of(&id("a1")) == 0);
        world.now_ms - killed_ms
    };
    let mut plain = three_zones(3);
    let mut preferring = in_zone_a();
    assert_eq!(fail_over(&mut preferring), fail_over(&mut plain));
    assert_eq!((primaries_in(&plain, "b"), primaries_in(&plain, "c")), (12, 16));
    assert_eq!((primaries_in(&preferring, "b"), primaries_in(&preferring, "c")), (12, 0));
}

#[test]
fn preference_causes_only_handovers_while_balancing_is_off() {
    let mut world = three_zones(2);
    world.set_policy(|policy| policy.enabled = false);
    prefer(&mut world, "default", &["a"]);
    world.converge();
    assert_eq!((primaries_in(&world, "a"), transfers(&world)), (24, 0));
    assert!(migrations(&world).all(|new| is_for_preference(&new.reason)));
    let why = why_unmet(&world);
    assert!(why.contains("balancing is off"), "{why}");

    world.set_policy(|policy| policy.enabled = true);
    world.converge();
    assert_balanced_in_zone_a(&world);
}

#[test]
fn preference_causes_nothing_in_a_pause() {
    let mut world = three_zones(2);
    world.apply(Command::SetPaused { paused: true });
    prefer(&mut world, "default", &["a"]);
    world.converge();
    assert_eq!(world.decided, []);

    world.apply(Command::SetPaused { paused: false });
    world.converge();
    assert_balanced_in_zone_a(&world);
}

#[test]
fn handover_to_a_preferred_node_does_not_wait_for_transfers() {
    let mut world = three_zones(3);
    start(&mut world, "c4");
    world.nodes.get_mut(&id("c4")).unwrap().idles = true;
    world.tick_until(|world| world.metadata.live_migrations().next().is_some());
    prefer(&mut world, "default", &["a"]);
    world.run_ms(10_000);
    assert!(world.metadata.live_migrations().any(|row| row.kind == MigrationKind::Move));
    let mut idle = world.metadata.shards().filter(|row| row.migration.is_none());
    assert!(idle.all(|row| is_in("a", row.primary.as_ref().unwrap())));
}

#[test]
fn what_if_plan_ranks_an_added_node_by_its_zone() {
    let mut world = three_zones(1);
    prefer(&mut world, "default", &["a"]);
    world.converge();
    for (zone, copies) in [("a", 9), ("b", 0)] {
        let request = serde_json::from_value(json!({"add_nodes": [{"like": "c1", "zone": zone}]})).unwrap();
        let forecast =
            what_if(&world.metadata, &world.leader_view, &request, world.now_ms, &|| false).unwrap();
        assert_eq!(forecast.transfers, copies, "zone {zone}");
        assert_eq!(forecast.nodes.last().unwrap().after.unwrap().copies, copies, "zone {zone}");
    }
}

#[test]
fn handovers_for_a_preference_do_not_start_the_balancing_of_copies() {
    let mut world = three_zones(3);
    let shard = world.metadata.shards().find(|row| row.replicas.contains(&id("b1"))).unwrap().id;
    let migration = NewMigration {
        shard,
        kind: Some(MigrationKind::Move),
        from: Some(id("b1")),
        to: Some(id("b2")),
        if_epoch: None,
        reason: String::new(),
    };
    world.apply(Command::Migrate { migrations: vec![migration], plan: None });
    world.converge();
    // That is between the stop and the start threshold.
    assert_eq!(world.copies()[3..6], [11, 13, 12]);

    prefer(&mut world, "default", &["a"]);
    world.converge();
    assert_eq!(world.primaries(), ALL_IN_A);
    assert_eq!(transfers(&world), 0);
}

#[test]
fn many_collections_of_one_shard_are_balanced_in_their_common_zone() {
    let mut world = three_zones(3);
    let names: Vec<String> = (0..24).map(|number| format!("tenant{number}")).collect();
    for name in &names {
        world.create(name, 1, 2);
    }
    world.converge();
    prefer(&mut world, "default", &["a"]);
    names.iter().for_each(|name| prefer(&mut world, name, &["a"]));
    world.converge();
    assert_eq!(primaries_in(&world, "a"), 60);
    assert!(world.primaries().iter().all(|count| *count <= 22), "{:?}", world.primaries());
}

#[test]
fn resume_chooses_the_preferred_one_of_equal_copies() {
    let mut world = three_zones(3);
    world.apply(Command::SetPaused { paused: true });
    prefer(&mut world, "default", &["b"]);
    let backup = world.metadata.clone();
    let nodes: Vec<NodeId> = world.nodes.keys().cloned().collect();
    nodes.iter().for_each(|node| world.kill(node.as_str()));
    world.restore(&backup);
    nodes.iter().for_each(|node| start(&mut world, node.as_str()));
    world.run_ms(2_000);
    let choices = plan_resume(&world.metadata, &world.leader_view, &BTreeSet::new()).choices;
    let leads_in_b = |choice: &&Choice| matches!(choice, Choice::Lead { primary, .. } if is_in("b", primary));
    assert_eq!(choices.iter().filter(leads_in_b).count(), SHARDS as usize, "{choices:?}");
}
