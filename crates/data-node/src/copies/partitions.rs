//! Defines what a node's store needs for partitioned collections, and collects its reports for heartbeats.

use std::sync::Arc;

use async_trait::async_trait;
use ruvector_cluster_protocol::hashing::Separator;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{DominantPartition, Role};

use super::{Copies, CopyStore, Halves, NodeStore};
use crate::replica::partitioning::{CutRule, Partitioning};
use crate::replica::store::StoreError;

/// Extends a [`NodeStore`] whose copies have the type `C`.
#[async_trait]
pub trait PartitionStore<C: CopyStore>: Send + Sync {
    /// Returns how the collection of `shard` is partitioned. Must be fast, and known once the shard can be opened.
    fn partitioning(&self, shard: ShardId) -> Option<Partitioning>;

    /// Finds the dominant partition of a copy. Returns `None` unless the copy is full and readable. Must be fast, and read the
    /// copy's cuts and sizes atomically.
    fn measure(&self, shard: ShardId, copy: &C, separator: Separator) -> Option<DominantPartition>;

    /// Like [`NodeStore::divide`]. The halves must never make a cut that has another rule.
    ///
    /// # Errors
    /// If the halves can't be created.
    async fn divide_by(
        &self,
        copy: Arc<C>,
        into: Arc<C>,
        rule: CutRule,
    ) -> Result<Box<dyn Halves>, StoreError>;
}

impl<N: NodeStore> Copies<N> {
    pub(crate) fn partitioning(&self, shard: ShardId) -> Option<Partitioning> {
        self.store.partition_store()?.partitioning(shard)
    }

    /// Returns a report for each partitioned shard that this node is the primary of.
    pub(super) fn report_partitions(&self) -> Vec<DominantPartition> {
        let Some(store) = self.store.partition_store() else { return Vec::new() };
        let reports = self.all().into_iter().filter_map(|(shard, handle)| {
            let separator = store.partitioning(shard)?.separator;
            let is_primary = handle.published.status().role == Some(Role::Primary);
            if is_primary { store.measure(shard, &handle.store, separator) } else { None }
        });
        reports.collect()
    }
}
