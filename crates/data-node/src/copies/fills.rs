//! Tells the node which copies are being filled, or have returned after a restart, so that it can fetch their indexes.

use std::collections::BTreeSet;
use std::sync::Mutex;

use ruvector_cluster_protocol::ids::ShardId;
use tokio::sync::Notify;

use super::unpoison;
use crate::replica::Status;

/// The shards whose copy may need an index, and that the node has not taken yet.
#[derive(Default)]
pub(crate) struct Fills {
    begun: Mutex<BTreeSet<ShardId>>,
    /// The copies that were on disk at the start, until they are assigned.
    found: Mutex<BTreeSet<ShardId>>,
    changed: Notify,
}

impl Fills {
    /// Records a copy's first status.
    pub(super) fn observe_start(&self, shard: ShardId, status: &Status) {
        unpoison(&self.found).extend(status.held.then_some(shard));
    }

    /// Records a change of a copy's status.
    pub(super) fn observe(&self, shard: ShardId, before: &Status, now: &Status) {
        let is_filling = |status: &Status| status.filling && status.role.is_some();
        // A copy whose node has restarted may have all its rows, and no index.
        let has_returned =
            before.role.is_none() && now.role.is_some() && unpoison(&self.found).remove(&shard);
        if (is_filling(now) && !is_filling(before)) || has_returned {
            unpoison(&self.begun).insert(shard);
            self.changed.notify_one();
        }
    }

    /// Waits for a shard that `is_wanted` accepts, and takes it. Cancelling this loses nothing.
    pub(crate) async fn next(&self, is_wanted: impl Fn(&ShardId) -> bool) -> ShardId {
        loop {
            if let Some(shard) = unpoison(&self.begun).extract_if(.., &is_wanted).next() {
                return shard;
            }
            self.changed.notified().await;
        }
    }
}
