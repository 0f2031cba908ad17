//! Tests of how partitioned collections are routed, shown to clients, versioned and restored.

use ruvector_cluster_protocol::hashing::{Cut, PartitionHash};
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::FullShardMap;
use serde_json::json;

use super::super::collections::{CollectionCommand, CollectionRow, NewCollection};
use super::super::*;
use super::collections::{Cluster, new, registration};

const DOCS: CollectionId = CollectionId(2);

fn creation() -> CollectionCommand {
    CollectionCommand::Create(NewCollection {
        num_shards: Some(1),
        partition_separator: "/".parse().ok(),
        ..new("docs")
    })
}

/// Returns the cluster before `docs` was created, and after three cuts. The first and the last spread `acme`.
fn before_and_after() -> (Cluster, Cluster) {
    let mut cluster = Cluster::new();
    let register = registration("a", &json!({}));
    cluster
        .apply(Command::Replayed(Replayed::RegisterPartitions { register, named_only: false, kind: None }))
        .unwrap();
    let before = cluster.clone();
    cluster.ok(creation());
    cluster.initialize(DOCS.0, "a");
    for (shard, spread) in [(ShardId(2), Some("acme")), (ShardId(2), None), (ShardId(3), Some("acme"))] {
        let into = cluster.state.next_shard_id().unwrap();
        let queue = SplitCommand::QueuePartitioned {
            shard,
            if_epoch: None,
            reason: String::new(),
            is_automatic: false,
            cut_count: cluster.state.cuts_of(shard).len(),
            spread: spread.map(PartitionHash::of),
        };
        let step = |step| SplitCommand::Step { shard, into, step };
        for command in [queue, step(SplitStep::Start), step(SplitStep::Cut)] {
            cluster.apply(Command::Split(command)).unwrap();
        }
    }
    (before, cluster)
}

fn cuts(state: &Metadata) -> Vec<Cut> {
    state.shards_in(DOCS).filter_map(|row| state.origin_of(row.id)).collect()
}

#[test]
fn keys_reach_exactly_the_shards_of_their_partition() {
    let state = before_and_after().1.state;
    for (partition, count) in [("acme", 3), ("acm", 1), ("acme2", 1), ("ключ", 1)] {
        let mut reached = Vec::new();
        for key in (0..100).map(|number| format!("{partition}/a/{number}")) {
            let shard = state.shard_of_key_in(DOCS, &key).unwrap();
            assert!(state.cuts_of(shard).leave_key_in(shard, &key), "the copy of {shard} refuses {key}");
            reached.push(shard);
        }
        reached.sort();
        reached.dedup();
        let shards =
            state.shards_of_partition(&state.collection(DOCS).unwrap(), PartitionHash::of(partition));
        assert_eq!((shards.len(), shards), (count, reached), "{partition}");
    }
}

#[test]
fn map_lists_partitioned_collections_where_released_clients_do_not_look() {
    let (_, mut cluster) = before_and_after();
    cluster.create("plain");
    let written = serde_json::to_string(&view::map(&cluster.state).unwrap()).unwrap();
    let map = FullShardMap::from_json(written.as_bytes()).unwrap();
    assert_eq!(serde_json::to_string(&map).unwrap(), written);
    assert_eq!(Vec::from_iter(map.collections.iter().map(|one| one.record.name.as_str())), ["plain"]);
    let acme = Some(PartitionHash::of("acme"));
    assert_eq!(Vec::from_iter(map.partitioned[0].split_off.iter().map(|one| one.spread)), [acme, None, acme]);
}

#[test]
fn commands_with_a_separator_need_version_10() {
    let state = before_and_after().1.state;
    let mut row = CollectionRow::clone(&state.collection(DOCS).unwrap());
    row.settings.split_auto = false;
    let commands = [
        Command::Collection(creation()),
        Command::Collection(CollectionCommand::Restore(vec![row])),
        Command::Split(SplitCommand::Restore(cuts(&state))),
    ];
    assert_eq!(commands.map(|command| command.since()), [10; 3]);
}

#[test]
fn restore_learns_the_separator_and_the_spread_and_skips_cuts_without_them() {
    let (backup, Cluster { state: later, .. }) = before_and_after();
    let mut restored = Cluster::restored(&backup);
    let mut record = view::collections::record(&later, &later.collection(DOCS).unwrap());
    restored.ok(CollectionCommand::Restore(vec![view::collections::row(&record)]));
    (record.partition_separator, record.revision) = (None, later.revision());
    restored.ok(CollectionCommand::Restore(vec![view::collections::row(&record)]));
    assert_eq!(restored.state.separator_of(ShardId(2)), "/".parse().ok(), "a later record can't change it");

    let made = cuts(&later);
    let faulty = [None, ":".parse().ok()].map(|separator| made[0].partitioned(separator, None));
    restored.apply(Command::Split(SplitCommand::Restore([&faulty[..], &made[..]].concat()))).unwrap();
    assert_eq!(cuts(&restored.state), made);
}
