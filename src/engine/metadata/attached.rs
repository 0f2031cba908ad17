//! The rules for a cluster of *attached* servers, which keep their own storage (docs/reference/attach.md).
//!
//! Such servers don't replicate writes, and know nothing of keys. So their cluster has no other nodes, no named collections and
//! no splits. In shared storage any node can open any shard, so a shard whose holders have all failed is *taken over*.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use serde::{Deserialize, Serialize};

use super::messages::Unsupported;
use super::node_index::NodeSet;
use super::shard::ShardRow;
use super::state::Metadata;
use super::versions::{FOLLOWS_SERVICE, KNOWS_ATTACHED};

/// Makes `to` the primary of a shard in shared storage, although it is not in sync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TakeOver {
    pub(crate) shard: ShardId,
    pub(crate) if_epoch: Epoch,
    pub(crate) to: NodeId,
}

impl Unsupported {
    /// Returns what is wrong with these settings for `storage`, if anything.
    pub(super) fn among(storage: AttachedStorage, factor: u32, min_in_sync: u32) -> Option<Self> {
        if storage == AttachedStorage::Local && factor > 1 {
            return Some(Self::LocalCopies);
        }
        (min_in_sync > 1).then_some(Self::MinInSync)
    }
}

impl Metadata {
    /// Returns the storage of the data nodes, if they are attached servers. If one node is, all are.
    pub(crate) fn attached_storage(&self) -> Option<AttachedStorage> {
        self.storage_named(self.first_record_in(NodeSet::WithKind)?.facts.kind.as_deref())
    }

    /// Returns the storage that a node's kind names. In older command versions, no kind has a meaning.
    pub(super) fn storage_named(&self, kind: Option<&str>) -> Option<AttachedStorage> {
        kind.filter(|_| self.command_version() >= KNOWS_ATTACHED).and_then(AttachedStorage::from_kind)
    }

    /// Returns whether the storage is shared, and the rules of [`FOLLOWS_SERVICE`] apply.
    pub(super) fn follows_service(&self) -> bool {
        self.attached_storage() == Some(AttachedStorage::Shared) && self.command_version() >= FOLLOWS_SERVICE
    }

    /// Returns whether `to` may take the shard over, if the storage is shared. No other node may still serve it. A standby never
    /// does, and a primary reports a loss only after its grant has ended.
    pub(crate) fn may_take_over(
        &self,
        shard: &ShardRow,
        to: &NodeId,
        is_alive: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let Some(primary) = &shard.primary else { return false };
        if self.follows_service() {
            return is_alive(to) && (shard.lost || !is_alive(primary));
        }
        let is_out_of_the_way = |member: &NodeId| !is_alive(member) || (shard.lost && member == to);
        is_alive(to) && shard.in_sync.iter().all(is_out_of_the_way)
    }
}
