//! Two records of the replicated state: one for a shard, and one for a *retiring* copy. A copy is retiring once its node has been
//! told to delete it.

use ruvector_cluster_protocol::ids::{Epoch, MigrationId, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{CompleteCopies, Role};
use serde::{Deserialize, Serialize};

/// A shard. Its copies are the primary, the replicas and the learner copies. No node appears twice among them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardRow {
    /// Its number.
    pub id: ShardId,
    /// 0 until it is first assigned.
    pub epoch: Epoch,
    /// The node that accepts its writes. Stays set when all in-sync copies are down.
    pub primary: Option<NodeId>,
    /// The full copies other than the primary, in order. Each is either in sync or has to catch up.
    pub replicas: Vec<NodeId>,
    /// Copies being filled. A migration's target stays here, even in sync, until the migration ends.
    pub learners: Vec<NodeId>,
    /// The copies that have every acknowledged write, including the primary.
    pub in_sync: Vec<NodeId>,
    /// Raised with every change of `in_sync`, and every rise of `min_in_sync`.
    pub in_sync_version: u64,
    /// How many in-sync copies the primary needs for a write, if more than 1 (`min_in_sync.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_in_sync: Option<u32>,
    /// The replicas outside `in_sync` that have every acknowledged write, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Box<CompleteCopies>>,
    /// Whether the shard has been below its minimum since it was created, and so can't have accepted a write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unwritten: bool,
    /// Whether the shard is initializing: from its first assignment until the primary's first accepted in-sync set.
    pub founding: bool,
    /// Whether the primary's copy, the last one in sync, is gone. The shard is unavailable until `force-primary`, or until the
    /// same store registers again without reporting the loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// The active migration, if any.
    pub migration: Option<MigrationId>,
    /// The revision of the row's last change.
    pub revision: Revision,
}

impl ShardRow {
    /// Creates the row of a shard before its first assignment.
    pub fn unassigned(id: ShardId) -> Self {
        Self {
            id,
            epoch: Epoch(0),
            primary: None,
            replicas: Vec::new(),
            learners: Vec::new(),
            in_sync: Vec::new(),
            in_sync_version: 0,
            min_in_sync: None,
            complete: None,
            is_unwritten: false,
            founding: false,
            lost: false,
            migration: None,
            revision: Revision(0),
        }
    }

    /// All copies: primary first, then replicas, then learner copies.
    pub fn copies(&self) -> impl Iterator<Item = &NodeId> {
        self.primary.iter().chain(&self.replicas).chain(&self.learners)
    }

    /// Returns the node's role, or `None` if it has no copy or only a retiring one.
    pub fn role_of(&self, node: &NodeId) -> Option<Role> {
        if self.primary.as_ref() == Some(node) {
            Some(Role::Primary)
        } else if self.replicas.contains(node) {
            Some(Role::Replica)
        } else if self.learners.contains(node) {
            Some(Role::Learner)
        } else {
            None
        }
    }

    /// Full copies: primary first, then replicas.
    pub fn full_copies(&self) -> impl Iterator<Item = &NodeId> {
        self.primary.iter().chain(&self.replicas)
    }
}

/// A copy that its node is to delete: left over by a migration, or never assigned.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetiringRow {
    /// The shard.
    pub shard: ShardId,
    /// The node that holds the copy.
    pub node: NodeId,
    /// The copy may be deleted by a node that knows no higher epoch.
    pub epoch: Epoch,
    /// The revision of the row's last change.
    pub revision: Revision,
}
