//! Finds the slots of one partition's points, at a cost that doesn't depend on the rest of the shard.
//!
//! A partition is a range of the table's sorted ids. Walking a long range would take longer than a search of the graph. So the
//! first query of a large partition caches its slots, and writes keep them current.
//!
//! All partitions of a shard have the same separator, so no partition's prefix starts with another's.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use parking_lot::RwLock;
use roaring::RoaringBitmap;
use ruvector_cluster_data_node::unstable::KeyMap;
use ruvector_cluster_protocol::hashing::Partition;

use super::Slot;

/// Smaller partitions are not cached, which bounds the cache to a few bytes per point.
const MIN_CACHED_POINTS: u64 = 128;

/// The cached slots, by the partition's prefix.
#[derive(Default)]
pub(super) struct PartitionSlots(RwLock<BTreeMap<String, RoaringBitmap>>);

impl PartitionSlots {
    /// Returns the slots of those `ids` that are in `partition`.
    pub(super) fn of(&self, partition: &Partition, ids: &KeyMap<Slot>) -> RoaringBitmap {
        let prefix = partition.prefix();
        if let Some(cached) = self.0.read().get(prefix) {
            return cached.clone();
        }
        let mut slots: Vec<Slot> = ids.with_prefix(prefix, None).map(|(_, slot)| *slot).collect();
        slots.sort_unstable();
        let slots = RoaringBitmap::from_iter(slots);
        if slots.len() >= MIN_CACHED_POINTS {
            self.0.write().insert(prefix.to_owned(), slots.clone());
        }
        slots
    }

    pub(super) fn insert(&mut self, id: &str, slot: Slot) {
        if let Some((_, slots)) = self.entry_of(id) {
            slots.insert(slot);
        }
    }

    pub(super) fn remove(&mut self, id: &str, slot: Slot) {
        let Some((prefix, slots)) = self.entry_of(id) else { return };
        slots.remove(slot);
        if slots.len() < MIN_CACHED_POINTS {
            let prefix = prefix.clone();
            self.0.get_mut().remove(&prefix);
        }
    }

    /// Returns the entry of the partition that `id` is in, if that is cached.
    fn entry_of(&mut self, id: &str) -> Option<(&String, &mut RoaringBitmap)> {
        let preceding = self.0.get_mut().range_mut::<str, _>((Unbounded, Included(id))).next_back();
        preceding.filter(|(prefix, _)| id.starts_with(prefix.as_str()))
    }
}
