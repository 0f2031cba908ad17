//! Cuts and searches of a copy with partitions.

use ruvector_cluster_protocol::hashing::{Cut, PartitionHash, hash_of_key};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::*;
use crate::storage::collections::options_of;
use crate::storage::journaled::halves::Division;

type Stores = [Arc<Kept<Plain>>; 2];

const NAMES: [&str; 6] = ["acme", "acm", "acme.", "acme0", "acmeé", "b"];

fn record() -> CollectionRecord {
    let mut record = CollectionRecord::default();
    (record.id, record.num_shards, record.partition_separator) = (CollectionId(7), 1, "/".parse().ok());
    record
}

fn cut(spread: Option<&str>) -> Cut {
    let mut cut = Cut::new(ShardId(7), ShardId(9), Epoch(2));
    (cut.separator, cut.spread) = (record().partition_separator, spread.map(PartitionHash::of));
    cut
}

fn open_both(dir: &Path) -> Stores {
    ["7", "9"].map(|shard| {
        Arc::new(Kept::open(dir.join(shard), Gate::default()).partitioned(Partitioning::of(&record())))
    })
}

fn keys_of(name: &str) -> Vec<String> {
    (0..10).map(|n| format!("{name}/{n}")).collect()
}

fn filled(dir: &Path, names: &[&str]) -> Stores {
    let (stores, keys) = (open_both(dir), names.iter().copied().flat_map(keys_of));
    let writes: Vec<_> = keys.zip(1..).map(|(key, n)| write(1, n, &key, Some(n))).collect();
    stores[0].create().unwrap();
    stores[0].append(&writes).unwrap();
    stores
}

fn ready([whole, upper]: Stores, cut: Cut) -> Division<Plain> {
    let mut division = Division::start(whole, upper, CutRule::of(cut)).unwrap();
    while division.advance(Idle::Yes).unwrap() > 0 {}
    division
}

#[test]
fn interrupted_cut_spreads_one_partition_and_may_leave_a_half_empty() {
    let alone = |bit| (0..99).map(|n| format!("t{n}")).find(|name| hash_of_key(name) & 1 == bit).unwrap();
    let (stays, moves) = (alone(0), alone(1));
    for (names, spread) in
        [(NAMES.to_vec(), Some("acme")), (vec![stays.as_str()], None), (vec![moves.as_str()], None)]
    {
        let (dir, cut) = (tempfile::tempdir().unwrap(), cut(spread));
        ready(filled(dir.path(), &names), cut).complete_upper(cut).unwrap();
        ready(open_both(dir.path()), cut).cut(cut).unwrap();
        for (store, (shard, bit)) in open_both(dir.path()).iter().zip([(cut.from, 0), (cut.into, 1)]) {
            assert_eq!(*store.cuts(), [cut]);
            for &name in &names {
                let mut expected = keys_of(name);
                expected.retain(|key| hash_of_key(if spread == Some(name) { key } else { name }) & 1 == bit);
                let partition = Partition::new(name, cut.separator.unwrap()).unwrap();
                assert_eq!(store.search_part(1, Some(&partition), &()).unwrap().0.all, expected);
                let mut readable = keys_of(name);
                readable.retain(|key| store.read(shard, &key.as_str().into()).is_ok());
                assert_eq!(readable, expected);
            }
        }
    }
}

#[test]
fn halves_refuse_a_cut_that_spreads_another_partition() {
    let dir = tempfile::tempdir().unwrap();
    let stores = filled(dir.path(), &NAMES);
    assert!(ready(stores.clone(), cut(Some("acme"))).cut(cut(Some("b"))).is_err());
    assert!(stores[0].cuts().is_empty() && stores[1].state().unwrap().is_none());
}

#[test]
fn store_must_opt_in_to_partitions() {
    let refusal = options_of::<Plain>(&Gate::default(), &record()).err();
    assert!(refusal.is_some_and(|why| why.contains("does not support partitioned collections")));
}
