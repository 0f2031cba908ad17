//! The rules for a cluster of *attached* servers, which keep their own storage (docs/reference/attach.md).
//!
//! Such servers don't replicate writes, and know nothing of keys. So their cluster has no other nodes, no named collections and
//! no splits. In shared storage any node can open any shard, so a shard whose holders have all failed is *taken over*.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use serde::{Deserialize, Serialize};

use super::messages::Unsupported;
use super::shard::ShardRow;
use super::state::Metadata;

/// The first command version that knows attached servers.
pub(crate) const KNOWS_ATTACHED: u32 = AttachedStorage::COMMAND_VERSION;

/// Makes `to` the primary of a shard in shared storage that no failover can save.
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
        self.storage_named(self.tables.kinds.iter().next().map(|(_, kind)| kind.as_str()))
    }

    /// Returns the storage that a node's kind names. In older command versions, no kind has a meaning.
    pub(super) fn storage_named(&self, kind: Option<&str>) -> Option<AttachedStorage> {
        kind.filter(|_| self.command_version() >= KNOWS_ATTACHED).and_then(AttachedStorage::from_kind)
    }
}

impl ShardRow {
    /// Returns whether `to` may take this shard over, if the storage is shared. No other node may still serve it, and no failover
    /// may be possible. So a lost shard whose primary is alive stays on that node.
    pub(crate) fn may_take_over(&self, to: &NodeId, is_alive: impl Fn(&NodeId) -> bool) -> bool {
        let is_out_of_the_way = |member: &NodeId| !is_alive(member) || (self.lost && member == to);
        self.primary.is_some() && is_alive(to) && self.in_sync.iter().all(is_out_of_the_way)
    }
}
