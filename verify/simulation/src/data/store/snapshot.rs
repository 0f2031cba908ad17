//! Snapshots of a data node's disk, and rollbacks to them.

use std::collections::BTreeMap;

use ruvector_cluster_data_node::copies::DiskAge;
use ruvector_cluster_data_node::replica::memory::{MemoryCopy, MemoryStore};
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{CollectionId, Incarnation, Position, ShardId};

use super::{DataDisk, Slot, StoredCollection};

/// The durable, readable content of a disk at one moment.
pub(crate) struct Snapshot {
    store_id: String,
    age: DiskAge,
    copies: BTreeMap<ShardId, (MemoryCopy, Cuts)>,
    collections: BTreeMap<CollectionId, StoredCollection>,
}

fn slot((copy, cuts): &(MemoryCopy, Cuts)) -> Slot {
    Slot { content: MemoryStore::from(Some(copy.clone())), cuts: cuts.clone(), ..Slot::default() }
}

impl DataDisk {
    /// Takes a snapshot. The node may be running.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let copies = self.copies().into_iter().map(|(shard, copy)| (shard, (copy, self.last_cuts(shard))));
        Snapshot {
            store_id: self.store_id(),
            age: self.age(),
            copies: copies.collect(),
            collections: self.collections(),
        }
    }

    /// Rolls back the whole disk if the snapshot predates incarnation `stored`. Otherwise rolls back only the copies whose
    /// snapshot is below their checkpoint. Returns whether anything was rolled back. The process must already be stopped.
    pub(crate) fn set_back(
        &self,
        snapshot: &Snapshot,
        stored: Incarnation,
        checkpoint: impl Fn(ShardId) -> Position,
    ) -> bool {
        let mut state = self.state();
        if state.store_id != snapshot.store_id {
            return false;
        }
        if snapshot.age.incarnation < stored && snapshot.age.set_back_from != stored {
            state.age = snapshot.age.clone();
            state.copies = snapshot.copies.iter().map(|(shard, copy)| (*shard, slot(copy))).collect();
            state.collections = snapshot.collections.clone();
            return true;
        }
        let is_below = |(shard, (copy, _)): &(&ShardId, &(MemoryCopy, Cuts))| {
            checkpoint(**shard).n > 0 && copy.state.tail.last() < checkpoint(**shard)
        };
        let older: Vec<_> = snapshot.copies.iter().filter(is_below).collect();
        state.copies.extend(older.iter().map(|(shard, copy)| (**shard, slot(copy))));
        // A copy comes back in the directory of its collection.
        for (id, stored) in &snapshot.collections {
            if older.iter().any(|(shard, _)| stored.shards.contains(shard)) {
                state.collections.entry(*id).or_insert_with(|| stored.clone()).shards.extend(&stored.shards);
            }
        }
        !older.is_empty()
    }
}
