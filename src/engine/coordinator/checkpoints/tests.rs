use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_protocol::wire::{HeartbeatRequest, HeldShard};
use serde_json::{Value, json};

use super::*;
use crate::engine::metadata::{COMMAND_VERSION, LogEntry, RowId, apply_log_entry};

const SHARD: ShardId = ShardId(0);

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn at(epoch: u64, n: u64) -> Position {
    Position { epoch: Epoch(epoch), n }
}

/// A leader, and the rows that it has stored.
#[derive(Default)]
struct Leader {
    state: Metadata,
    index: u64,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    leader_view: LeaderView,
    pending: PendingCheckpoints,
}

impl Leader {
    /// Builds one shard at epoch 1, with `a` as primary and `b` in sync.
    fn opened() -> Self {
        let mut leader = Self::default();
        let settings = json!({
            "num_shards": 1, "replication_factor": 2, "failure_timeout_ms": 5_000, "lease_ms": 4_000,
            "heartbeat_interval_ms": 1_000,
        });
        leader.command(json!({"type": "found", "cluster_id": "c", "settings": settings}));
        leader.register("a", "s1");
        leader.register("b", "s1");
        leader.change(
            json!({"change": "assign", "shard": 0, "if_epoch": 0, "primary": "a", "replicas": ["b"]}),
        );
        let members = json!([{"node": "a", "incarnation": 1}, {"node": "b", "incarnation": 1}]);
        let report = json!({"shard": 0, "epoch": 1, "in_sync_set": {"if_version": 1, "members": members}});
        leader.command(json!({"type": "reports", "node": "a", "incarnation": 1, "reports": [report]}));
        assert!(leader.state.shard(SHARD).unwrap().was_opened());
        leader
    }

    fn apply(&mut self, field: &str, operation: Value) {
        let entry = json!({"version": COMMAND_VERSION, "actor": "test", field: operation});
        self.index += 1;
        let applied = apply_log_entry(
            &mut self.state,
            self.index,
            0,
            &serde_json::from_value::<LogEntry>(entry).unwrap(),
        );
        applied.outcome.result.unwrap();
        for key in applied.rows.iter().map(RowId::bytes) {
            self.rows.remove(&key);
            self.rows.extend(self.state.local_row(&key).map(|row| (key, row)));
        }
    }

    fn command(&mut self, command: Value) {
        self.apply("command", command);
    }

    fn change(&mut self, change: Value) {
        self.command(json!({"type": "coordinate", "changes": [change]}));
    }

    fn down(&mut self, name: &str) {
        let incarnation = self.state.node(&id(name)).unwrap().incarnation;
        self.change(json!({"change": "down", "node": name, "incarnation": incarnation}));
    }

    fn register(&mut self, name: &str, store_id: &str) {
        self.command(json!({
            "type": "register", "node": name, "addr": "h:1", "store_id": store_id, "labels": {},
            "accept_data_loss": false,
        }));
    }

    fn heartbeat(&mut self, name: &str, position: Position) {
        let held =
            HeldShard { id: SHARD, epoch: position.epoch, position: position.n, ..HeldShard::default() };
        let request = HeartbeatRequest::new(
            self.state.node(&id(name)).unwrap().incarnation,
            self.state.revision(),
            vec![held],
        );
        self.leader_view.record_heartbeat(&id(name), &request, 1, 0);
        self.pending.observe_positions(&self.state, &self.leader_view, &id(name), &[SHARD]);
    }

    fn commit(&mut self) {
        let batch = self.pending.batch(u64::MAX).unwrap();
        self.apply(
            "extension",
            json!({"raise_checkpoints": {"shards": batch.shards, "stores": batch.stores}}),
        );
        self.pending.observe_applied(&batch, 0);
        assert_eq!(self.pending.batch(u64::MAX), None);
    }

    fn required_of(&self, name: &str) -> Vec<Position> {
        self.pending.of_node(&self.state, &id(name)).shards.iter().map(|shard| shard.position).collect()
    }
}

#[test]
fn primary_position_counts_immediately_and_survives_a_restart() {
    let mut leader = Leader::opened();
    leader.heartbeat("b", at(1, 9));
    assert_eq!(leader.required_of("b"), [at(0, 0)], "a replica may have unacknowledged writes");
    leader.heartbeat("a", at(1, 7));
    assert_eq!(leader.required_of("b"), [at(1, 7)]);
    leader.pending.observe_stored(&leader.state, &id("b"), Incarnation(1));
    assert_eq!(leader.pending.batch(0).unwrap().stores.len(), 1);

    let before = leader.state.clone();
    leader.commit();
    assert_eq!(leader.state.revision(), before.revision());
    assert!(leader.state.without_checkpoints().to_rows().eq(before.to_rows()));
    for restarted in [Metadata::from_rows(&leader.rows), Metadata::from_rows(leader.state.to_rows())] {
        let checkpoints = PendingCheckpoints::default().of_node(&restarted.unwrap(), &id("b"));
        assert_eq!(checkpoints.shards, [Checkpoint::new(SHARD, at(1, 7))]);
        assert_eq!(checkpoints.stored_incarnation, Incarnation(1));
    }
}

#[test]
fn a_position_of_an_earlier_epoch_counts_once_all_in_sync_copies_have_reported_it() {
    let mut leader = Leader::opened();
    leader.heartbeat("b", at(1, 9));
    leader.register("a", "s1");
    leader.heartbeat("a", at(1, 8));
    assert_eq!(leader.required_of("a"), [at(0, 0)], "b may have been aligned since its heartbeat");
    leader.heartbeat("b", at(1, 7));
    assert_eq!(leader.required_of("a"), [at(1, 7)]);
}

#[test]
fn forced_primary_discards_committed_and_pending_checkpoints() {
    let mut leader = Leader::opened();
    leader.heartbeat("a", at(1, 7));
    leader.commit();
    leader.heartbeat("a", at(1, 8));
    let report = json!({"shard": 0, "epoch": 1, "in_sync_set": {"if_version": 2, "members": [{"node": "a", "incarnation": 1}]}});
    leader.command(json!({"type": "reports", "node": "a", "incarnation": 1, "reports": [report]}));
    assert_eq!(leader.required_of("b"), [], "nothing is required of a copy that is out of sync");
    leader.down("a");
    leader.command(json!({"type": "force_primary", "shard": 0, "node": "b"}));
    leader.commit();
    assert_eq!(leader.required_of("b"), [at(0, 0)]);
    leader.heartbeat("b", at(2, 4));
    assert_eq!(leader.required_of("b"), [at(2, 4)]);
}

#[test]
fn another_store_does_not_inherit_the_stored_incarnation() {
    let mut leader = Leader::opened();
    leader.pending.observe_stored(&leader.state, &id("b"), Incarnation(1));
    leader.commit();
    leader.down("b");
    leader.register("b", "s2");
    leader.pending.observe_stored(&leader.state, &id("b"), Incarnation(1));
    assert_eq!(leader.pending.batch(0), None, "a late heartbeat");
    assert_eq!(leader.pending.of_node(&leader.state, &id("b")), Checkpoints::default());
}

#[test]
fn batches_rotate_through_the_shards() {
    let shards = (0..=MAX_BATCH as u32).map(|shard| (ShardId(shard), at(1, 1))).collect();
    let mut pending = PendingCheckpoints { shards, ..PendingCheckpoints::default() };
    let first = pending.batch(0).unwrap();
    assert_eq!(first.shards.len(), MAX_BATCH);
    pending.observe_applied(&first, 0);
    pending.shards.insert(ShardId(0), at(1, 2));
    let second = pending.batch(u64::MAX).unwrap();
    assert_eq!([second.shards[0].0, second.shards[1].0], [ShardId(MAX_BATCH as u32), ShardId(0)]);
}

#[test]
fn pause_after_a_large_batch_holds_back_shards_but_not_fenced_nodes() {
    let shards = (0..=MAX_BATCH as u32).map(|shard| (ShardId(shard), at(1, 1))).collect();
    let mut pending = PendingCheckpoints { shards, ..PendingCheckpoints::default() };
    pending.observe_applied(&pending.batch(0).unwrap(), 0);
    assert_eq!(pending.batch(999), None);
    pending.fenced.insert(id("a"), Incarnation(1));
    let early = pending.batch(999).unwrap();
    assert_eq!((early.shards.len(), early.fenced.len()), (0, 1));
    assert_eq!(pending.batch(1_000).unwrap().shards.len(), 1);
}
