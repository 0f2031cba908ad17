//! Tests a table and its index with several partitions.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{ProptestConfig, any, proptest};
use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::hashing::Partition;

use super::*;
use crate::filter::Filter;

/// Some are prefixes of others, and `.` and `0` are the separator's neighbours.
const NAMES: [&str; 5] = ["a", "a.", "a0", "ab", "é"];

fn partition(name: &str) -> Partition {
    Partition::new(name, "/".parse().unwrap()).unwrap()
}

fn put(table: &mut Table, id: &str, vector: &[f32], metadata: &str) {
    let encoded = Encoded::of(vector, Metric::Euclidean, Precision::F32);
    table.put(&id.into(), &encoded, PointTerms::of(metadata.as_bytes()), None);
}

/// Returns an unindexed shard. A tenant has a name, a model of embeddings, and a number of points.
fn shard_of(tenants: &[(&str, u64, usize)]) -> Shard {
    let shard = Shard::new(Metric::Euclidean, Vec::new());
    for (name, model, count) in tenants {
        for (n, vector) in embeddings(*model, *count).iter().enumerate() {
            shard.memory.change(|table| put(table, &format!("{name}/{n}"), vector, ""));
        }
    }
    shard
}

/// Returns how many of the 10 nearest points in a partition are found, in percent, for new vectors of `model`.
fn recall_percent(shard: &Shard, name: &str, model: u64) -> usize {
    let (table, partition) = (shard.memory.read(), partition(name));
    let (slots, _) = table.select(Some(&partition), None, std::iter::empty());
    let found = |query: &Vec<f32>| {
        let [approximate, exact] = [false, true].map(|exact| {
            let search = Search { vector: query.clone(), k: 10, filter: None, exact, ef: Some(16) };
            table.nearest(&search, 10, query, &slots, Some(&partition)).points
        });
        assert!(approximate.len() == 10 && approximate.iter().all(|(_, id)| partition.contains(id)));
        exact.iter().filter(|hit| approximate.contains(hit)).count()
    };
    embeddings(model, 1_520)[1_500..].iter().map(found).sum::<usize>() / 2
}

#[test]
fn partitions_keep_their_recall_in_uneven_and_empty_halves() {
    let tenants = [("large", 1, 1_500), ("distant", 2, 600), ("tiny", 1, 12)];
    let check = |shard: &Shard, tenants: &[(&str, u64, usize)]| {
        while shard.memory.maintain() {}
        assert_eq!(shard.memory.backlog(), 0);
        for (name, ..) in tenants {
            // Only the large one is searched in the graph. The second query lies among another tenant's vectors.
            let recalls = [1, 2].map(|model| recall_percent(shard, name, model));
            let least = if *name == "large" { [90, 80] } else { [100, 100] };
            assert!(recalls[0] >= least[0] && recalls[1] >= least[1], "{name} of {tenants:?}: {recalls:?}");
        }
    };
    let parent = shard_of(&tenants);
    check(&parent, &tenants);
    // The parent's graph has none of the last half's vectors.
    for kept in [&tenants[..2], &tenants[2..], &[], &[("new", 3, 12)]] {
        let half = shard_of(kept);
        half.memory.inherit_index(&parent.memory);
        check(&half, kept);
        half.memory.save();
    }
}

#[test]
fn filter_selects_only_points_of_its_partition() {
    let mut table = Table::new(1, Metric::Euclidean, Precision::F32);
    for n in 0..600 {
        put(
            &mut table,
            &format!("{}/{n}", if n < 2 { "small" } else { "large" }),
            &[1.0],
            &format!(r#"{{"n":{n}}}"#),
        );
    }
    for (name, json, expected) in [
        ("small", r#"{"n":{"$gte":1}}"#, (1, 0)),
        ("small", r#"{"n":{"$lt":1}}"#, (1, 0)),
        ("small", r#"{"$id":{"$lt":"small/1"}}"#, (1, 0)),
        ("small", r#"{"$id":{"$gt":"large/5"}}"#, (2, 0)),
        ("small", r#"{"$id":{"$gt":"small/0"}}"#, (1, 0)),
        ("large", r#"{"n":{"$gte":1}}"#, (598, 0)),
    ] {
        let filter: Filter = serde_json::from_str(json).unwrap();
        let (matching, undecided) = table.select(Some(&partition(name)), Some(&filter), std::iter::empty());
        assert_eq!((matching.len(), undecided.len()), expected, "{name}: {json}");
    }
}

/// Only a column makes the index grow during a query, so the footprint shows which way a condition took.
#[test]
fn small_partition_does_not_walk_the_values_of_the_whole_shard() {
    let metadata_of = |n: usize| match n % 7 {
        0 => "{}".to_owned(),
        1 => format!(r#"{{"a":{{"n":[{n},null]}}}}"#),
        2 => format!(r#"{{"a":{{"n":"{n}"}}}}"#),
        _ => format!(r#"{{"a":{{"n":{n}}}}}"#),
    };
    let many = format!(r#"{{"$in":{:?}}}"#, Vec::from_iter(10..4_000));
    let conditions = [r#"{"$gte":10}"#, r#"{"$exists":false}"#, r#"{"$ne":null}"#, many.as_str()];
    for condition in conditions {
        let filter: Filter = serde_json::from_str(&format!(r#"{{"a.n":{condition}}}"#)).unwrap();
        let mut table = Table::new(1, Metric::Euclidean, Precision::F32);
        (0..4_000).for_each(|n| put(&mut table, &format!("large/{n}"), &[1.0], &metadata_of(n)));
        let before = table.footprint();
        for name in ["large", "empty"] {
            table.select(Some(&partition(name)), Some(&filter), std::iter::empty());
        }
        assert_eq!(table.footprint(), before, "{condition:.20} needs no column in a large partition");

        // The column is built in the first round. Later ones overwrite and delete points, with and without their old terms.
        let mut model = BTreeMap::<String, String>::new();
        for round in 0..4 {
            for n in 0..20 {
                let (id, metadata) = (format!("small/{n}"), metadata_of(n + round * 3));
                let old = model.remove(&id).filter(|_| n < 15).map(|old| PointTerms::of(old.as_bytes()));
                if n % 5 == round {
                    table.remove(&id, old);
                } else {
                    let vector = Encoded::of(&[1.0], Metric::Euclidean, Precision::F32);
                    table.put(&id.as_str().into(), &vector, PointTerms::of(metadata.as_bytes()), old);
                    model.insert(id, metadata);
                }
            }
            let before = table.footprint();
            let (matching, undecided) =
                table.select(Some(&partition("small")), Some(&filter), std::iter::empty());
            let found: BTreeSet<&str> = matching.iter().map(|slot| &**table.id(slot)).collect();
            let expected = model.iter().filter(|(id, metadata)| filter.matches(id, metadata.as_bytes()));
            assert_eq!(
                found,
                expected.map(|(id, _)| id.as_str()).collect::<BTreeSet<_>>(),
                "{condition:.20}"
            );
            assert_eq!((undecided.len(), table.footprint() > before), (0, round == 0), "{condition:.20}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(4, 16)))]

    /// Partitions enter and leave the cache of slots, and reuse each other's slots.
    #[test]
    fn partition_has_exactly_its_own_points(
        steps in proptest::collection::vec((0..NAMES.len(), 0..150_usize, 0..300_usize, any::<bool>()), 30),
    ) {
        let (mut table, mut model) = (Table::new(1, Metric::Euclidean, Precision::F32), BTreeSet::new());
        for (tenant, first, count, is_write) in steps {
            for id in (first..first + count).map(|n| format!("{}/{n}", NAMES[tenant])) {
                if is_write {
                    put(&mut table, &id, &[first as f32], "");
                    model.insert(id);
                } else {
                    table.remove(&id, None);
                    model.remove(&id);
                }
            }
            for partition in NAMES.map(partition) {
                let expected: Vec<&str> = model.iter().map(String::as_str).filter(|id| partition.contains(id)).collect();
                let (slots, _) = table.select(Some(&partition), None, std::iter::empty());
                for limit in [7, usize::MAX] {
                    let ids = table.first_ids(Some(&partition), &slots, None, limit);
                    assert_eq!(ids.into_iter().map(|id| &**id).collect::<Vec<_>>(), expected[..limit.min(expected.len())]);
                }
            }
        }
    }
}
