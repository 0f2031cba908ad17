//! The collections of a simulated data node. It replaces the files that hold their records, and deletes purged copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use ruvector_cluster_data_node::unstable::{CollectionHost, CollectionShards, refuses_name, remove_copies};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{self, CollectionRecord, CollectionsReport};

use super::message::Name;
use super::service::Shards;
use super::store::{DataDisk, StoredCollection};

/// A process's collections.
pub(crate) struct Collections {
    disk: DataDisk,
    shards: Arc<Shards>,
    /// A record fences names before it is on disk.
    known: Mutex<BTreeMap<CollectionId, StoredCollection>>,
}

impl Collections {
    pub(crate) fn open(disk: DataDisk, shards: Arc<Shards>) -> Self {
        Self { known: Mutex::new(disk.collections()), disk, shards }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<CollectionId, StoredCollection>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this node may serve a request under `name` now.
    pub(crate) fn admits(&self, name: &Name) -> bool {
        let known = self.known();
        known.get(&name.collection).is_some_and(|own| !refuses_name(&own.record, &name.name, name.revision))
    }
}

#[async_trait]
impl CollectionHost for Collections {
    fn is_named_only(&self) -> bool {
        false
    }

    fn supports_partitions(&self) -> bool {
        true
    }

    async fn admit(&self, assigned: Vec<CollectionShards>) -> BTreeSet<CollectionId> {
        for CollectionShards { record, mut shards } in assigned {
            let id = record.id;
            shards.extend(self.known().get(&id).into_iter().flat_map(|known| &known.shards));
            let collection = StoredCollection { record, shards };
            self.known().insert(id, collection.clone());
            self.disk.save_collection(collection).await;
        }
        BTreeSet::new()
    }

    async fn release(&self, assigned: &BTreeSet<CollectionId>, purged: &[CollectionId]) {
        let known = self.known().clone();
        for (id, StoredCollection { shards, .. }) in known {
            let is_leaving =
                !assigned.contains(&id) && (purged.contains(&id) || !self.disk.holds_any(&shards));
            if is_leaving && let Some(copies) = remove_copies(&self.shards, &shards).await {
                copies.iter().for_each(|copy| copy.discard());
                self.known().remove(&id);
                self.disk.delete_collection(id);
            }
        }
    }

    fn report(&self) -> CollectionsReport {
        let mut report = CollectionsReport::default();
        let entry = |record: &CollectionRecord| wire::StoredCollection::new(record.id, Some(record.created));
        report.stored = self.known().values().map(|known| entry(&known.record)).collect();
        report
    }

    fn records(&self) -> Vec<CollectionRecord> {
        self.known().values().map(|known| CollectionRecord::clone(&known.record)).collect()
    }
}
