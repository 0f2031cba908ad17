//! The records of collections on a simulated disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::{DataDisk, Slot};

/// A collection's record, and the shards of it that the disk may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredCollection {
    pub(crate) record: Arc<CollectionRecord>,
    pub(crate) shards: BTreeSet<ShardId>,
}

impl DataDisk {
    /// Returns the durable collections.
    pub(crate) fn collections(&self) -> BTreeMap<CollectionId, StoredCollection> {
        self.state().collections.clone()
    }

    /// Persists a collection if it has changed, which takes one sync.
    pub(crate) async fn save_collection(&self, collection: StoredCollection) {
        let (id, life) = (collection.record.id, self.state().life);
        if self.state().collections.get(&id) == Some(&collection) {
            return;
        }
        tokio::time::sleep(self.sync_time()).await;
        let mut state = self.state();
        if state.life == life {
            state.collections.insert(id, collection);
        }
    }

    /// Whether the disk has a copy of one of `shards`, even a damaged one.
    pub(crate) fn holds_any(&self, shards: &BTreeSet<ShardId>) -> bool {
        let state = self.state();
        shards.iter().filter_map(|shard| state.copies.get(shard)).any(Slot::is_held)
    }

    /// Deletes a collection and its copies atomically, as the rename of its directory does.
    pub(crate) fn delete_collection(&self, id: CollectionId) {
        let mut state = self.state();
        if let Some(StoredCollection { shards, .. }) = state.collections.remove(&id) {
            state.copies.retain(|shard, _| !shards.contains(shard));
        }
    }
}
