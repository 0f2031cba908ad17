//! Routing in partitioned collections. The reference is the rule as docs/reference/hashing.md states it.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, from_value, json};

use super::CompactMap;
use super::tests::difference;
use crate::hashing::{Cut, Cuts, MAX_CUTS, PartitionError, PartitionHash, Separator, hash_of_key, jump_hash};
use crate::ids::{CollectionId, Epoch, ShardId};
use crate::wire::{CollectionRecord, FullShardMap, MapChanges};

const DOCS: CollectionId = CollectionId(100);
const TENANTS: [&str; 5] = ["a", "ab", "acme", "acme.", "向量"];

fn slash() -> Separator {
    Separator::new('/').unwrap()
}

/// Returns a map that has learned of the collection `docs` from a difference.
fn map_with(id: CollectionId, num_shards: u32, separator: Separator) -> CompactMap {
    let name = "docs".to_owned();
    let record =
        CollectionRecord { id, name, num_shards, partition_separator: Some(separator), ..Default::default() };
    let changes = MapChanges { collections: vec![record], ..difference(1, Vec::new()) };
    CompactMap::from_full(super::tests::map(1, 1).into()).with_changes(&changes)
}

/// Applies the difference for a cut, which is given as in the map's `split_off`.
fn split_off(map: &mut CompactMap, collection: CollectionId, cut: &Value) {
    let shard = json!({
        "collection": collection, "id": cut["id"], "from": cut["from"], "spread": cut["spread"],
        "epoch": 3, "replicas": [], "in_sync": [],
    });
    *map = map.with_changes(&difference(1, vec![from_value(shard).unwrap()]));
}

fn reloaded(map: &CompactMap) -> CompactMap {
    CompactMap::from_full(FullShardMap::from_json(&serde_json::to_vec(&map.to_full()).unwrap()).unwrap())
}

/// A collection whose shards divide their keys as data nodes do.
struct World {
    num_shards: u32,
    cuts: Vec<Cut>,
    copies: BTreeMap<ShardId, (Cuts, Vec<String>)>,
    /// The map after each number of cuts.
    maps: Vec<CompactMap>,
}

impl World {
    fn new(num_shards: u32) -> Self {
        let copies = (0..num_shards).map(|n| (ShardId(DOCS.0 + n), Default::default())).collect();
        let mut world =
            Self { num_shards, cuts: Vec::new(), copies, maps: vec![map_with(DOCS, num_shards, slash())] };
        for key in TENANTS.into_iter().flat_map(keys_of) {
            let shard = world.specified_shard(&key);
            world.copies.get_mut(&shard).unwrap().1.push(key);
        }
        world
    }

    fn specified_shard(&self, key: &str) -> ShardId {
        let (p, k) = (hash_of_key(key.split('/').next().unwrap()), hash_of_key(key));
        let (mut shard, mut depth) = (ShardId(DOCS.0 + jump_hash(p, self.num_shards)), 0);
        for cut in &self.cuts {
            if cut.from == shard {
                let hash = if cut.spread == Some(p.into()) { k } else { p };
                if (hash >> depth) & 1 == 1 {
                    shard = cut.into;
                }
                depth += 1;
            }
        }
        shard
    }

    fn cut(&mut self, from: ShardId, spread: Option<PartitionHash>) {
        let into = ShardId(200 + 3 * u32::try_from(self.cuts.len()).unwrap());
        let cut = Cut::new(from, into, Epoch(2)).partitioned(Some(slash()), spread);
        let (cuts, keys) = self.copies.remove(&from).unwrap();
        let (moved, kept) = keys.into_iter().partition(|key| cuts.next_moves_by(key, cut.separator, spread));
        self.copies.extend([(from, (cuts.with(cut), kept)), (into, (cuts.with(cut), moved))]);
        self.cuts.push(cut);
        let mut map = self.maps.last().unwrap().clone();
        split_off(&mut map, DOCS, &json!({"id": into, "from": from, "spread": spread}));
        self.maps.push(map);
    }

    fn check_keys(&self, map: &CompactMap) {
        for key in TENANTS.into_iter().flat_map(keys_of) {
            let expected = self.specified_shard(&key);
            assert_eq!(map.collection("docs").unwrap().shard_of_key(&key), expected, "{key}");
            for (shard, (cuts, keys)) in &self.copies {
                let accepts = cuts.routes_key_to(*shard, (DOCS, self.num_shards), slash(), &key);
                assert_eq!([keys.contains(&key), accepts], [*shard == expected; 2], "{key} in {shard}");
            }
        }
    }

    fn check_partition(&self, map: &CompactMap, tenant: &str) {
        let (docs, hash) = (map.collection("docs").unwrap(), PartitionHash::of(tenant));
        let shards = docs.shards_of_partition(hash);
        assert!(shards.is_sorted_by(|a, b| a < b), "{shards:?}");
        assert!(shards.len() <= 1 + self.cuts.iter().filter(|cut| cut.spread == Some(hash)).count());
        assert!(keys_of(tenant).all(|key| shards.contains(&self.specified_shard(&key))));
        for shard in self.copies.keys() {
            assert_eq!(docs.lineage(*shard).unwrap().may_hold(hash), shards.contains(shard));
        }
        for older in &self.maps {
            let (old_docs, mut reached) = (older.collection("docs").unwrap(), Vec::new());
            for shard in old_docs.shards_of_partition(hash) {
                // The parts have exactly the old shard's keys, so each shard may respond before or after its cuts.
                let parts = map.parts_of_partition(shard, older.cut_count(shard), hash);
                for key in keys_of(tenant) {
                    assert_eq!(
                        parts.contains(&self.specified_shard(&key)),
                        old_docs.shard_of_key(&key) == shard
                    );
                }
                reached.extend(parts);
            }
            reached.sort_unstable();
            assert_eq!(reached, shards, "{tenant}");
        }
    }

    fn check(&self) {
        let watched = self.maps.last().unwrap();
        for map in [watched, &reloaded(watched)] {
            self.check_keys(map);
            TENANTS.into_iter().for_each(|tenant| self.check_partition(map, tenant));
        }
    }
}

fn keys_of(tenant: &str) -> impl Iterator<Item = String> {
    ["", "/", "1", "2", "3", "acme/4", "doc-5", "é"].into_iter().map(move |rest| format!("{tenant}/{rest}"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_key_is_in_one_shard_which_its_partition_reaches_once_from_any_older_map(
        num_shards in 1..4_u32,
        steps in prop::collection::vec((any::<Index>(), any::<Index>(), 0..4_u8), 0..16),
    ) {
        let mut world = World::new(num_shards);
        for (tenant, pick, kind) in steps {
            let tenant = TENANTS[tenant.index(TENANTS.len())];
            // Most cuts divide a shard of the tenant. The others may spread a partition that their shard lacks.
            let shards: Vec<ShardId> = match kind {
                0 => world.copies.keys().copied().collect(),
                _ => keys_of(tenant).map(|key| world.specified_shard(&key)).collect(),
            };
            world.cut(*pick.get(&shards), (kind != 1).then(|| PartitionHash::of(tenant)));
        }
        world.check();
    }
}

#[test]
fn a_partition_can_be_spread_by_the_maximum_number_of_cuts() {
    let mut world = World::new(1);
    for _ in 0..MAX_CUTS {
        world.cut(world.specified_shard("acme/1"), Some(PartitionHash::of("acme")));
    }
    world.check();
}

#[test]
fn published_partition_vectors_route_to_their_shards() {
    let file: Value = serde_json::from_str(include_str!("../../tests/data/partition_vectors.json")).unwrap();
    assert_eq!(file["collections"].as_array().unwrap().len(), 3);
    for case in file["collections"].as_array().unwrap() {
        let list = |name: &str| case[name].as_array().unwrap();
        let shape = json!([case["id"], case["num_shards"], case["partition_separator"]]);
        let (id, num_shards, separator): (CollectionId, u32, Separator) = from_value(shape).unwrap();
        let mut map = map_with(id, num_shards, separator);
        list("split_off").iter().for_each(|cut| split_off(&mut map, id, cut));
        let docs = map.collection("docs").unwrap();
        for vector in list("keys") {
            let key = vector["key"].as_str().unwrap();
            let partition = separator.partition_of(key).unwrap();
            assert_eq!(*vector, json!({"key": key, "partition": partition, "shard": docs.shard_of_key(key)}));
        }
        for vector in list("partitions") {
            let partition = docs.partition(vector["partition"].as_str().unwrap()).unwrap();
            let shards = docs.shards_of_partition(partition.hash());
            assert_eq!(
                *vector,
                json!({"partition": partition.name(), "hash": partition.hash(), "shards": shards})
            );
        }
        assert!(list("invalid_keys").iter().all(|key| docs.check_key(key.as_str().unwrap()).is_err()));
        assert!(
            list("invalid_partitions").iter().all(|name| docs.partition(name.as_str().unwrap()).is_err())
        );
    }
}

#[test]
fn copies_refuse_a_key_without_a_partition() {
    for key in ["", "acme", "/1"] {
        assert!(!Cuts::default().routes_key_to(ShardId(DOCS.0), (DOCS, 1), slash(), key), "{key}");
    }
}

#[test]
fn partitioned_collections_are_only_in_their_own_list() {
    let map = map_with(DOCS, 2, slash());
    let full = map.to_full();
    assert_eq!((full.collections.len(), full.partitioned.len()), (0, 1));
    let map = map.with_changes(&MapChanges { removed_collections: vec![DOCS], ..difference(1, Vec::new()) });
    assert_eq!(json!(map.to_full()), json!(super::tests::map(1, 1)));
}

#[test]
fn a_plain_collection_has_no_partitions_and_no_new_fields() {
    let map = map_with(DOCS, 2, slash());
    let plain = map.collection("default").unwrap();
    assert_eq!((plain.partition("acme"), plain.check_key("")), (Err(PartitionError::NotPartitioned), Ok(())));
    assert_eq!(plain.shards_of_partition(PartitionHash::of("acme")).len(), plain.shard_count());
    assert_eq!(plain.lineage(ShardId(0)), None);
    assert_eq!(json!(Cut::new(ShardId(0), ShardId(4), Epoch(2))), json!({"from": 0, "into": 4, "epoch": 2}));
}
