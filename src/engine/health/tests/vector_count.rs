//! Which copies the count of vectors includes.

use ruvector_cluster_protocol::ids::Revision;
use serde_json::json;

use super::*;
use crate::engine::health::vectors;
use crate::engine::metadata::tests::decode_command;
use crate::engine::metadata::{Command, LogEntry, apply_log_entry};

fn run(state: &mut Metadata, entry: LogEntry) {
    apply_log_entry(state, state.revision().0 + 1, 0, &entry).outcome.result.unwrap();
}

fn change(state: &mut Metadata, change: Change) {
    run(state, LogEntry::new("test", None, Command::coordinate(vec![change])));
}

fn send_report(state: &mut Metadata, name: &str, report: serde_json::Value) {
    let reports = vec![serde_json::from_value(report).unwrap()];
    let command = Command::Reports { node: id(name), incarnation: Incarnation(1), reports };
    run(state, LogEntry::new("test", None, command));
}

/// Initializes a shard whose primary is the first of `names`.
fn initialize(state: &mut Metadata, shard: u32, names: &[&str]) {
    let (primary, replicas) = (id(names[0]), names[1..].iter().copied().map(id).collect());
    change(state, Change::Assign { shard: ShardId(shard), if_epoch: Default::default(), primary, replicas });
    let members: Vec<_> = names.iter().map(|name| json!({"node": name, "incarnation": 1})).collect();
    let set = json!({"if_version": 1, "members": members});
    send_report(state, names[0], json!({"shard": shard, "epoch": 1, "in_sync_set": set}));
}

/// Builds a cluster of 12 shards, of which two are initialized. Both have copies on d1 and d2, and their primaries differ.
fn with_two_shards() -> (Metadata, LeaderView) {
    let (mut state, leader_view) = cluster();
    initialize(&mut state, 0, &["d1", "d2"]);
    initialize(&mut state, 1, &["d2", "d1"]);
    (state, leader_view)
}

fn copy(shard: u32, vectors: u64) -> HeldShard {
    HeldShard { id: ShardId(shard), vectors, size_bytes: 10 * vectors, ..HeldShard::default() }
}

fn list(leader_view: &mut LeaderView, name: &str, installed: Revision, copies: &[HeldShard]) {
    let heartbeat = HeartbeatRequest::new(Incarnation(1), installed, copies.to_vec());
    leader_view.record_heartbeat(&id(name), &heartbeat, 12, 0);
}

/// Returns the number of vectors, and of the shards that were counted.
fn counted(state: &Metadata, leader_view: &LeaderView) -> (u64, u64) {
    let count = vectors::in_cluster(state, leader_view);
    (count.counted, 12 - count.uncounted_shards)
}

fn on_node(state: &Metadata, leader_view: &LeaderView, name: &str) -> Option<u64> {
    vectors::on_node(state, leader_view, state.node(&id(name)).unwrap())
}

#[test]
fn new_leader_counts_each_shard_once_its_primary_has_reported() {
    let (state, mut leader_view) = with_two_shards();
    assert_eq!(counted(&state, &leader_view), (0, 0));
    list(&mut leader_view, "d1", state.revision(), &[copy(0, 5), copy(1, 6)]);
    assert_eq!(counted(&state, &leader_view), (5, 1));
    assert_eq!(on_node(&state, &leader_view, "d2"), None);
    list(&mut leader_view, "d2", state.revision(), &[copy(0, 5), copy(1, 7)]);
    assert_eq!(counted(&state, &leader_view), (12, 2));
    assert_eq!(on_node(&state, &leader_view, "d1"), Some(11));
}

#[test]
fn shard_of_a_down_primary_is_counted_again_after_the_failover() {
    let (mut state, mut leader_view) = with_two_shards();
    let copies = [copy(0, 5), copy(1, 7)];
    for name in ["d1", "d2"] {
        list(&mut leader_view, name, state.revision(), &copies);
    }
    change(&mut state, Change::Down { node: id("d1"), incarnation: Incarnation(1) });
    list(&mut leader_view, "d2", state.revision(), &copies);
    assert_eq!(counted(&state, &leader_view), (7, 1));

    let if_epoch = state.shard(ShardId(0)).unwrap().epoch;
    change(&mut state, Change::Failover { shard: ShardId(0), if_epoch, to: id("d2") });
    assert_eq!(counted(&state, &leader_view), (7, 1), "d2 has not installed its new assignment");
    list(&mut leader_view, "d2", state.revision(), &copies);
    assert_eq!(counted(&state, &leader_view), (12, 2));
}

#[test]
fn filling_and_lost_copies_are_not_counted() {
    let (mut state, mut leader_view) = cluster();
    initialize(&mut state, 0, &["d1"]);
    list(&mut leader_view, "d1", state.revision(), &[HeldShard { filling: true, ..copy(0, 3) }]);
    assert_eq!(counted(&state, &leader_view), (0, 0));
    list(&mut leader_view, "d1", state.revision(), &[copy(0, 5)]);
    assert_eq!(counted(&state, &leader_view), (5, 1));
    send_report(&mut state, "d1", json!({"shard": 0, "epoch": 1, "lost": true}));
    list(&mut leader_view, "d1", state.revision(), &[copy(0, 5)]);
    assert_eq!(counted(&state, &leader_view), (0, 0));
}

#[test]
fn zero_is_a_count_only_for_an_empty_copy_on_a_node_that_counts() {
    let (mut state, mut leader_view) = with_two_shards();
    let mut seen = |state: &Metadata, copies: &[HeldShard]| {
        list(&mut leader_view, "d1", state.revision(), copies);
        (counted(state, &leader_view), on_node(state, &leader_view, "d1"))
    };
    let (empty, without_count) = ([copy(0, 0), copy(1, 0)], HeldShard { size_bytes: 10, ..copy(0, 0) });
    assert_eq!(seen(&state, &empty), ((0, 0), None));
    assert_eq!(seen(&state, &[copy(0, 0), copy(1, 7)]), ((0, 1), Some(7)));
    assert_eq!(seen(&state, &[without_count, copy(1, 7)]), ((0, 0), None));

    let fence = json!({"raise_checkpoints": {"shards": [], "stores": [], "fenced": [["d1", 1]]}});
    run(&mut state, LogEntry::new("test", None, decode_command(&fence)));
    assert_eq!(seen(&state, &empty), ((0, 1), Some(0)));
}
