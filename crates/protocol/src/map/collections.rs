//! The collections of the cached map, and the index of their names.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node_table::NodeTable;
use super::table::ShardTable;
use super::view::ShardView;
use crate::hashing::{self, Lineage, Partition, PartitionError, PartitionHash, Separator};
use crate::ids::{CollectionId, ShardId};
use crate::wire::{CollectionRecord, CollectionState, MapCollection};

/// The collections that have a record in the map.
#[derive(Clone, Debug, Default)]
pub(super) struct Collections {
    pub(super) by_id: BTreeMap<CollectionId, Entry>,
    /// The names and aliases of those that are not dropped.
    pub(super) by_name: Arc<BTreeMap<String, CollectionId>>,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) record: Arc<CollectionRecord>,
    /// Empty for `default`, whose shards the map holds itself.
    pub(super) shards: ShardTable,
}

impl Collections {
    pub(super) fn from_wire(collections: Vec<MapCollection>, nodes: &mut NodeTable) -> Self {
        let entries = collections.into_iter().map(|MapCollection { record, shards, split_off }| {
            let shards = ShardTable::from_wire(record.id, (&shards, &split_off), nodes);
            (record.id, Entry { record: Arc::new(record), shards })
        });
        let mut all = Self { by_id: entries.collect(), by_name: Arc::default() };
        all.index_names();
        all
    }

    pub(super) fn to_wire(&self, nodes: &NodeTable) -> Vec<MapCollection> {
        let convert = |entry: &Entry| {
            let (shards, split_off) = entry.shards.to_wire(nodes);
            MapCollection { record: CollectionRecord::clone(&entry.record), shards, split_off }
        };
        self.by_id.values().map(convert).collect()
    }

    /// Returns the named collection that has `shard`.
    pub(super) fn of_shard(&self, shard: ShardId) -> Option<&Entry> {
        // Its id is at most the shard's. It is the nearest such id, unless the shard was split off.
        let candidates = self.by_id.range(..=CollectionId(shard.0)).rev();
        candidates.map(|(_, entry)| entry).find(|entry| entry.shards.has(shard))
    }

    /// Adds or replaces `records`, and then removes the collections in `removed`. The shards of a new collection start unassigned.
    pub(super) fn update(&mut self, records: &[CollectionRecord], removed: &[CollectionId]) {
        for record in records {
            let count = if record.id.is_default() { 0 } else { record.num_shards as usize };
            let known = self.by_id.remove(&record.id).map(|entry| entry.shards);
            let shards = known.unwrap_or_else(|| ShardTable::unassigned(record.id, count));
            self.by_id.insert(record.id, Entry { record: Arc::new(record.clone()), shards });
        }
        for id in removed {
            self.by_id.remove(id);
        }
        self.index_names();
    }

    fn index_names(&mut self) {
        let records = self.by_id.values().map(|entry| &*entry.record);
        let names = records.filter(|record| record.state != CollectionState::Dropped).flat_map(|record| {
            record.aliases.iter().chain([&record.name]).map(|name| (name.clone(), record.id))
        });
        self.by_name = Arc::new(names.collect());
    }
}

/// A collection of a map.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CollectionView<'a> {
    /// The collection's id.
    pub id: CollectionId,
    /// Its record. `default` has none until it gets an alias or placement rules.
    pub record: Option<&'a CollectionRecord>,
    pub(super) num_shards: u32,
    pub(super) table: &'a ShardTable,
    pub(super) nodes: &'a NodeTable,
}

impl<'a> CollectionView<'a> {
    /// Returns the shard of `key`. Its copies refuse a key that fails [`CollectionView::check_key`].
    #[inline]
    pub fn shard_of_key(&self, key: &str) -> ShardId {
        match self.separator() {
            None => self.table.shard_of_key(key, self.num_shards),
            Some(separator) => self.shard_of_partitioned_key(key, separator),
        }
    }

    fn shard_of_partitioned_key(&self, key: &str, separator: Separator) -> ShardId {
        let cut_at = |shard, depth| self.table.splits.cut_at(shard, depth);
        hashing::follow_partitioned_cuts(self.id, key, self.num_shards, separator, cut_at)
    }

    /// Returns its separator, if it is partitioned.
    #[inline]
    pub fn separator(&self) -> Option<Separator> {
        self.record?.partition_separator
    }

    /// Checks that the collection can have `key`.
    ///
    /// # Errors
    /// If the collection is partitioned, and the key has no partition.
    pub fn check_key(&self, key: &str) -> Result<(), PartitionError> {
        self.separator().map_or(Ok(()), |separator| separator.partition_of(key).map(|_| ()))
    }

    /// Checks the name of a partition.
    ///
    /// # Errors
    /// If the collection has no partitions, or the name is empty or has the separator.
    pub fn partition(&self, name: &str) -> Result<Partition, PartitionError> {
        Partition::in_collection(name, self.separator())
    }

    /// Returns the shards that can have keys of `partition`, sorted by id. In a collection without partitions, all shards can.
    pub fn shards_of_partition(&self, partition: PartitionHash) -> Vec<ShardId> {
        if self.separator().is_none() {
            return self.shards().map(|shard| shard.id).collect();
        }
        let cut_at = |shard, depth| self.table.splits.cut_at(shard, depth);
        hashing::shards_of_partition(self.id, partition, self.num_shards, cut_at)
    }

    /// Describes the partitions that `shard` can have. Returns `None` if the collection has no partitions, or lacks the shard.
    pub fn lineage(&self, shard: ShardId) -> Option<Lineage> {
        if self.separator().is_none() || !self.table.has(shard) {
            return None;
        }
        let (origin, sides) = self.table.splits.trace(shard);
        Some(Lineage { num_shards: self.num_shards, bucket: origin.0.checked_sub(self.id.0)?, sides })
    }

    /// Iterates over its shards in order of id.
    pub fn shards(&self) -> impl Iterator<Item = ShardView<'a>> + use<'a> {
        self.table.shards(self.nodes)
    }

    /// Returns its current number of shards.
    pub fn shard_count(&self) -> usize {
        self.table.len()
    }

    /// Returns the number of shards that it was created with. Their ids are consecutive, from its own.
    pub fn num_shards(&self) -> u32 {
        self.num_shards
    }
}
