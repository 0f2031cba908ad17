//! Stores checkpoints in the replicated state. A checkpoint says which writes a data node must have on disk. A node that lacks
//! those writes knows that its disk was rolled back.
//!
//! A shard's checkpoint is a position that every current and future in-sync copy has on disk. The checkpoint never decreases.
//! When an operator accepts that some writes are lost, the checkpoint becomes `(new epoch, 0)`. That position is above all
//! positions of older epochs. But no write has `n = 0`, so this checkpoint doesn't require a copy to have any write.
//!
//! Every write of a vector can advance a checkpoint, so checkpoints change very often. To keep these changes cheap, raising a
//! checkpoint changes no revision, and wakes neither watches nor the planner.
//!
//! The command that raises checkpoints also records three facts that a data node reports in its heartbeats:
//!
//! - The highest incarnation number that the node has persisted in its store.
//! - Whether the node's current incarnation is *fenced by copies*: if one of its primaries is replaced, the shard's other copies
//!   stop that primary from serving. The leader may then replace the primary without waiting for the node's lease to expire.
//! - Whether a node that registered before command version 13 obeys the minimums of shards (`min_in_sync.rs`).

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position, ShardId};
use serde::{Deserialize, Serialize};

use super::state::Metadata;

/// The command that raises checkpoints. Entries that are outdated or unknown are skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RaiseCheckpoints {
    /// Shards, each with the epoch and the number of a position.
    pub shards: Vec<(ShardId, Epoch, u64)>,
    /// Nodes, each with a store id and an incarnation that is on that store's disk.
    pub stores: Vec<(NodeId, String, Incarnation)>,
    /// Nodes, each with an incarnation that has declared itself fenced by copies. Since version 6.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fenced: Vec<(NodeId, Incarnation)>,
    /// Nodes, each with an incarnation that obeys the minimums of shards. Since version 13.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shard_minimums: Vec<(NodeId, Incarnation)>,
}

impl Metadata {
    /// Returns the shard's checkpoint. If its `n` is 0, no write is known.
    pub fn checkpoint(&self, shard: ShardId) -> Position {
        // A restore discards the writes that the chosen primaries lack.
        let floor = Position { epoch: self.epoch_floor(), n: 0 };
        self.tables.checkpoints.get(&shard).map_or(floor, |checkpoint| floor.max(*checkpoint))
    }

    /// Returns the highest incarnation that the node's current store is known to have persisted, or 0.
    pub fn stored_incarnation(&self, node: &NodeId) -> Incarnation {
        let Some(record) = self.nodes.get(node) else { return Incarnation(0) };
        match &record.facts.stored_incarnation {
            Some((store_id, incarnation)) if *store_id == record.row.store_id => *incarnation,
            Some(_) | None => Incarnation(0),
        }
    }

    /// Returns whether the primaries of the node's current incarnation are fenced by their other copies. They may then be
    /// replaced at any time, without waiting for the node's lease.
    pub fn is_fenced_by_copies(&self, node: &NodeId) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|record| record.facts.fenced_incarnation == Some(record.row.incarnation))
    }

    /// Returns the state without its checkpoints and the nodes' unversioned facts, which can differ between states of the same revision.
    #[must_use]
    pub fn without_checkpoints(&self) -> Self {
        let mut state = self.clone();
        state.tables.checkpoints = self.tables.checkpoints.emptied();
        for record in self.node_records() {
            let versioned = record.facts.versioned();
            if versioned != *record.facts {
                state.set_facts(&record.row.id, versioned);
            }
        }
        state
    }
}
