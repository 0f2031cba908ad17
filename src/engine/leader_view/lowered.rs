//! The statuses that heartbeats have lowered, for the views that cover many shards or have no leader view.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::{ShardCounts, ShardStatus};
use serde::{Deserialize, Serialize};

use crate::engine::metadata::{Metadata, counts_of};

/// The shards whose status is worse than the committed one, by collection. It is empty in a healthy cluster.
///
/// Followers fetch it from the leader, so it may be applied to another revision than it was computed from.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Lowered {
    shards: BTreeMap<CollectionId, BTreeMap<ShardId, ShardStatus>>,
}

/// Returns whether a committed status already says that the shard serves nothing.
pub(super) fn is_worst(committed: ShardStatus) -> bool {
    matches!(committed, ShardStatus::Unassigned | ShardStatus::Unavailable)
}

/// Returns the status to show for a shard, if the leader has lowered it to `lowered`, perhaps at another revision.
pub(crate) fn shown_status(committed: ShardStatus, lowered: Option<ShardStatus>) -> ShardStatus {
    if is_worst(committed) { committed } else { lowered.unwrap_or(committed) }
}

impl Lowered {
    pub(super) fn insert(&mut self, collection: CollectionId, shard: ShardId, status: ShardStatus) {
        self.shards.entry(collection).or_default().insert(shard, status);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.shards.is_empty()
    }

    /// Returns the status of a shard of `collection`, given its committed one.
    pub(crate) fn status(
        &self,
        collection: CollectionId,
        shard: ShardId,
        committed: ShardStatus,
    ) -> ShardStatus {
        let lowered = self.shards.get(&collection).and_then(|shards| shards.get(&shard));
        shown_status(committed, lowered.copied())
    }

    /// Counts the cluster's shards by status.
    pub(crate) fn counts(&self, state: &Metadata) -> ShardCounts {
        let mut counts = state.shard_counts();
        for collection in self.shards.keys() {
            self.recount(state, *collection, &mut counts);
        }
        counts
    }

    /// Counts a collection's shards by status.
    pub(crate) fn counts_in(&self, state: &Metadata, collection: CollectionId) -> ShardCounts {
        let mut counts = state.shard_counts_in(collection);
        self.recount(state, collection, &mut counts);
        counts
    }

    /// Moves the collection's lowered shards from the count of their committed status to that of the shown one.
    fn recount(&self, state: &Metadata, collection: CollectionId, counts: &mut ShardCounts) {
        for (shard, lowered) in self.shards.get(&collection).into_iter().flatten() {
            // The shard may have been purged since.
            let Some(row) = state.shard(*shard) else { continue };
            let committed = state.shard_status(row);
            let shown = shown_status(committed, Some(*lowered));
            if shown != committed {
                let count = counts_of(counts, committed);
                *count = count.saturating_sub(1);
                *counts_of(counts, shown) += 1;
            }
        }
    }
}
