//! Gives transfers a duration. Each node sends and receives at most [`BYTES_PER_S`], and shares that among its transfers.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{MigrationId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::Phase;

use super::Simulation;

pub(crate) const BYTES_PER_S: f64 = 100e6;

/// The bytes that each running migration has copied.
pub(super) type Transfers = BTreeMap<MigrationId, f64>;

/// A transfer that has bytes left to copy.
struct Flow<'a> {
    id: MigrationId,
    sender: &'a NodeId,
    target: &'a NodeId,
    left_bytes: f64,
}

impl Simulation {
    /// Copies for `step_ms`.
    pub(super) fn advance_transfers(&mut self, step_ms: u64) {
        let metadata = &self.metadata;
        self.transfers.retain(|id, _| metadata.migration(*id).is_some_and(|row| !row.phase.is_ended()));
        let is_running = |id: &NodeId| self.nodes.iter().any(|node| node.id == *id);
        let mut flows = Vec::new();
        for row in metadata.active_migrations().filter(|row| row.phase == Phase::Copying) {
            let sender = metadata.shard(row.shard).unwrap().primary.as_ref().unwrap();
            let target = row.to.as_ref().unwrap();
            let left_bytes = self.shards[&row.shard].bytes - self.copied_by(row.id);
            if left_bytes > 0.0 && is_running(sender) && is_running(target) {
                flows.push(Flow { id: row.id, sender, target, left_bytes });
            }
        }
        for flow in &flows {
            let outgoing = flows.iter().filter(|other| other.sender == flow.sender).count();
            let incoming = flows.iter().filter(|other| other.target == flow.target).count();
            let bytes_per_s = BYTES_PER_S / outgoing.max(incoming) as f64;
            let bytes = flow.left_bytes.min(bytes_per_s * step_ms as f64 / 1e3);
            *self.transfers.entry(flow.id).or_default() += bytes;
            self.tally.copied_bytes += bytes;
        }
    }

    pub(super) fn copied_by(&self, migration: MigrationId) -> f64 {
        self.transfers.get(&migration).copied().unwrap_or(0.0)
    }

    /// Returns the size of the node's copy, which may still be filling.
    pub(super) fn held_bytes(&self, node: &NodeId, shard: ShardId) -> f64 {
        let migration =
            self.metadata.shard(shard).unwrap().migration.and_then(|id| self.metadata.migration(id));
        match migration {
            Some(row)
                if row.to.as_ref() == Some(node)
                    && matches!(row.phase, Phase::Preparing | Phase::Copying) =>
            {
                self.copied_by(row.id)
            }
            _ => self.shards[&shard].bytes,
        }
    }
}
