use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{ShardMap, WatchEvent};
use serde_json::{Value, json};

use super::{assert_broken, assert_kept};
use crate::racks::{RackWatch, Site, Sites, judge};

/// Parses nodes with their zone and rack, as in `a:z1/r1`. The prefix `!` marks a node that is down, and `-` one that is
/// draining.
fn sites(nodes: &str) -> Sites {
    let site = |text: &str| {
        let (name, place) = text.trim_start_matches(['!', '-']).split_once(':').unwrap();
        let (zone, rack) = place.split_once('/').unwrap();
        let some = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let (is_up, keeps_copies) = (!text.starts_with('!'), !text.starts_with('-'));
        (name.parse().unwrap(), Site { zone: some(zone), rack: some(rack), is_up, keeps_copies })
    };
    nodes.split_whitespace().map(site).collect()
}

fn copies(names: &str) -> Vec<NodeId> {
    names.split_whitespace().map(|name| name.parse().unwrap()).collect()
}

fn is_kept(nodes: &str, before: &str, after: &str) -> bool {
    judge(&sites(nodes), 3, &copies(before), &copies(after)).is_none()
}

/// a to d are in four different racks. e shares a's rack, and f shares b's.
const FOUR_RACKS: &str = "a:/r1 b:/r2 c:/r3 d:/r4 e:/r1 f:/r2";

#[test]
fn the_loss_of_one_rack_costs_one_copy_at_most() {
    assert!(is_kept(FOUR_RACKS, "a b c", "d b c"));
    assert!(is_kept(FOUR_RACKS, "a b c", "e a b c"), "one copy more, beside the one that goes");
    assert!(is_kept(FOUR_RACKS, "e a b c", "e b c"));
    assert!(!is_kept(FOUR_RACKS, "e a b c", "e a b"));
    assert!(!is_kept(FOUR_RACKS, "a b c", "a b e"));
    assert!(!is_kept(FOUR_RACKS, "a b c", "a b"));
}

#[test]
fn poor_spread_must_not_get_worse() {
    assert!(is_kept(FOUR_RACKS, "a e b", "a e f"));
    assert!(is_kept(FOUR_RACKS, "a e b", "a c b"));
    assert!(is_kept(FOUR_RACKS, "a e", "a b"));
    assert!(!is_kept(FOUR_RACKS, "a e b", "a e"));
}

#[test]
fn first_copies_get_racks_of_their_own() {
    assert!(is_kept(FOUR_RACKS, "", "a b c"));
    assert!(!is_kept(FOUR_RACKS, "", "a e c"));
    assert!(!is_kept(FOUR_RACKS, "", "a e"));
}

#[test]
fn rule_does_not_apply_with_too_few_racks() {
    let two = "a:/r1 b:/r2 e:/r1 f:/r2";
    assert!(is_kept(two, "", "a b e"));
    assert!(
        is_kept("a:/r1 b:/r2 e:/r1 -c:/r3", "a b c", "a b e"),
        "the only node of the third rack is emptied"
    );
    assert!(is_kept("a:/r1 b:/r2 e:/r1 !c:/r3", "a b c", "a b e"), "it is down");
    assert!(!is_kept("a:/r1 b:/r2 e:/r1 -c:/r3 d:/r3", "a b c", "a b e"));
}

#[test]
fn down_node_may_be_counted_either_way() {
    let nodes = "a:/r1 b:/r2 !c:/r3 d:/r3 g:/r4 e:/r1";
    assert!(is_kept(nodes, "a b c", "a d c"), "a and b were apart, a and d are");
    assert!(!is_kept(nodes, "a b c", "a e c"));
    // The planner expects `a` back, and removes one of the two copies in its rack: the one that is out of sync.
    assert!(is_kept("!a:/r1 b:/r2 d:/r3 e:/r1", "a e b d", "a b d"));
}

#[test]
fn zones_follow_the_same_rule_and_take_priority() {
    let three_zones = "a:z1/r b:z2/r c:z3/r d:z1/s e:z1/t";
    assert!(
        is_kept(three_zones, "a b c", "d b c"),
        "racks of one name in different zones are different ones"
    );
    assert!(!is_kept(three_zones, "a b c", "a d b"));
    // With two copies per zone, those in z2 must share a rack, although there are three racks in total.
    let two_zones = "a:z1/r b:z1/s c:z2/r d:z2/r";
    assert!(judge(&sites(two_zones), 4, &[], &copies("a b c d")).is_none());
    assert!(!is_kept(two_zones, "a b c", "a c d"));
}

fn node(id: &str, rack: &str) -> Value {
    json!({
        "type": "node", "id": id, "addr": "x:1", "store_id": "s", "zone": null, "rack": rack, "labels": {}, "capacity": 1.0,
        "capacity_bytes": null, "status": "alive", "intent": "schedulable", "incarnation": 1, "shards": [],
        "primaries": 0, "size_bytes": null, "last_heartbeat": null, "revision": 1,
    })
}

fn shard(copies: &[&str], learners: &[&str]) -> Value {
    json!({
        "type": "shard", "id": 0, "epoch": 1, "primary": copies[0], "replicas": copies[1..], "learners": learners, "in_sync": copies,
        "in_sync_version": 1, "status": "active", "size_bytes": null, "vectors": null, "revision": 1,
    })
}

/// Returns a watch that starts before any node exists.
fn watch() -> RackWatch {
    let map: ShardMap = serde_json::from_value(json!({
        "generation": 1, "revision": 1, "cluster_id": "c", "key_hash": "xxh64", "shard_hash": "jump", "num_shards": 1,
        "replication_factor": 3, "nodes": {}, "shards": [{"epoch": 0, "primary": null, "replicas": [], "in_sync": []}],
    }))
    .unwrap();
    let mut watch = RackWatch::default();
    watch.begin(&map);
    let nodes = [("a", "r1"), ("b", "r2"), ("c", "r3"), ("d", "r1")];
    watch.take(&event(2, &nodes.map(|(id, rack)| node(id, rack))));
    watch
}

fn event(revision: u64, changes: &[Value]) -> WatchEvent {
    serde_json::from_value(json!({ "revision": revision, "changes": changes })).unwrap()
}

#[test]
fn watch_is_checked_per_change() {
    let mut watch = watch();
    watch.take(&event(3, &[shard(&["a", "b", "c"], &[])]));
    watch.take(&event(4, &[shard(&["d", "a", "b", "c"], &[])]));
    watch.take(&event(5, &[shard(&["d", "b", "c"], &[])]));
    watch.check_final_placement();
    assert_kept(&watch.violations);
    assert_eq!((watch.revision, watch.revisions), (Revision(5), 5));
    watch.take(&event(6, &[shard(&["d", "b", "a"], &[])]));
    assert_broken(&watch.violations, &["racks"]);
}

#[test]
fn lost_copy_only_violates_the_final_check() {
    let mut watch = watch();
    watch.take(&event(3, &[shard(&["a", "b", "c"], &[])]));
    watch.take(&event(4, &[shard(&["a", "b"], &["c"])]));
    watch.take(&event(5, &[shard(&["a", "b", "d"], &[])]));
    assert_kept(&watch.violations);
    watch.check_final_placement();
    assert_broken(&watch.violations, &["racks"]);
}

#[test]
fn inherited_placement_of_split_off_shard_only_violates_the_final_check() {
    let (mut watch, mut split_off) = (watch(), shard(&["a", "b", "d"], &[]));
    split_off["id"] = json!(7);
    watch.take(&event(3, &[split_off]));
    assert_kept(&watch.violations);
    watch.check_final_placement();
    assert_broken(&watch.violations, &["racks"]);
}
