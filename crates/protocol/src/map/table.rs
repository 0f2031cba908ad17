//! The shards of one collection in the cached map.

use std::sync::Arc;

use super::node_table::NodeTable;
use super::row::{CopyEntry, Head, MAX_COPIES, Rows};
use super::splits::Splits;
use super::view::{NodeView, ShardView};
use crate::hashing::{self, PartitionHash};
use crate::ids::{CollectionId, Epoch, NodeId, ShardId};
use crate::wire::{ChangedShard, MapShard, SplitOffShard};

/// A collection's shards. Clones share memory.
#[derive(Clone, Debug)]
pub(super) struct ShardTable {
    collection: CollectionId,
    pub(super) rows: Rows,
    /// The number of rows of its first shards. The rows of split-off shards follow them.
    first_count: usize,
    pub(super) splits: Arc<Splits>,
}

impl ShardTable {
    /// Creates a table of `count` unassigned shards.
    pub(super) fn unassigned(collection: CollectionId, count: usize) -> Self {
        Self { collection, rows: Rows::new(count), first_count: count, splits: Arc::default() }
    }

    pub(super) fn from_wire(
        collection: CollectionId,
        (shards, split_off): (&[MapShard], &[SplitOffShard]),
        nodes: &mut NodeTable,
    ) -> Self {
        let rows = Rows::new(shards.len() + split_off.len());
        let mut table = Self { collection, rows, first_count: shards.len(), splits: Arc::default() };
        for (shard, row) in split_off.iter().zip(shards.len()..) {
            Arc::make_mut(&mut table.splits).add(shard.from, shard.id, shard.spread, row);
        }
        for (shard, at) in shards.iter().chain(split_off.iter().map(|off| &off.shard)).zip(0..) {
            table.set_row(nodes, at, shard.epoch, (shard.primary.as_ref(), &shard.replicas), &shard.in_sync);
        }
        table
    }

    /// Returns the first shards and the split-off ones, with in-sync sets sorted by node id.
    pub(super) fn to_wire(&self, nodes: &NodeTable) -> (Vec<MapShard>, Vec<SplitOffShard>) {
        let split_off = self.splits.split_off.iter().filter_map(|(&id, &(_, from))| {
            let spread = self.splits.spreads.get(&id).copied();
            Some(SplitOffShard { id, from, spread, shard: map_shard(self.shard(nodes, id)?) })
        });
        (self.shards(nodes).take(self.first_count).map(map_shard).collect(), split_off.collect())
    }

    #[inline]
    pub(super) fn shard_of_key(&self, key: &str, num_shards: u32) -> ShardId {
        let split_off = |shard, depth: usize| self.splits.path(shard).get(depth).copied();
        hashing::follow_cuts_in(self.collection, key, num_shards, split_off)
    }

    pub(super) fn len(&self) -> usize {
        self.first_count + self.splits.split_off.len()
    }

    #[inline]
    fn row_of(&self, shard: ShardId) -> Option<usize> {
        let first = shard.0.checked_sub(self.collection.0).map(|row| row as usize);
        let split_off = || self.splits.split_off.get(&shard).map(|(row, _)| *row);
        first.filter(|row| *row < self.first_count).or_else(split_off)
    }

    #[inline]
    pub(super) fn has(&self, shard: ShardId) -> bool {
        self.row_of(shard).is_some()
    }

    #[inline]
    pub(super) fn shard<'a>(&'a self, nodes: &'a NodeTable, shard: ShardId) -> Option<ShardView<'a>> {
        let (head, copies) = self.rows.get(self.row_of(shard)?)?;
        Some(ShardView::new(nodes, shard, head, copies))
    }

    /// Iterates over the shards in order of id.
    pub(super) fn shards<'a>(&'a self, nodes: &'a NodeTable) -> impl Iterator<Item = ShardView<'a>> {
        let first = (self.collection.0..=u32::MAX).map(ShardId).take(self.first_count);
        first.chain(self.splits.split_off.keys().copied()).filter_map(|shard| self.shard(nodes, shard))
    }

    /// Adds a split-off shard with an empty row, unless the table has it.
    fn add_cut(&mut self, from: ShardId, into: ShardId, spread: Option<PartitionHash>) {
        if !self.has(into) {
            let row = self.len();
            self.rows.push();
            Arc::make_mut(&mut self.splits).add(from, into, spread, row);
        }
    }

    /// Replaces a shard's row, or adds that of a split-off shard.
    pub(super) fn set_changed(&mut self, nodes: &mut NodeTable, shard: &ChangedShard) {
        if let Some(from) = shard.from {
            self.add_cut(from, shard.id, shard.spread);
        }
        if let Some(row) = self.row_of(shard.id) {
            self.set_row(nodes, row, shard.epoch, (shard.primary.as_ref(), &shard.replicas), &shard.in_sync);
        }
    }

    fn set_row(
        &mut self,
        nodes: &mut NodeTable,
        row: usize,
        epoch: Epoch,
        (primary, replicas): (Option<&NodeId>, &[NodeId]),
        in_sync: &[NodeId],
    ) {
        let full: Vec<&NodeId> = primary.into_iter().chain(replicas).take(MAX_COPIES).collect();
        let others = in_sync.iter().filter(|id| !full.contains(id)).take(MAX_COPIES - full.len());
        let mut copies = Vec::with_capacity(full.len());
        for id in full.iter().copied().chain(others) {
            copies.push(CopyEntry::new(nodes.intern(id), in_sync.contains(id)));
        }
        // Neither is above MAX_COPIES.
        let count = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        let (full, has_primary) = (count(full.len()), primary.is_some());
        let head = Head { epoch, copies: count(copies.len()), full, has_primary };
        self.rows.set(row, head, &copies);
    }

    /// Returns the size in bytes, excluding allocator overhead.
    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes() + self.splits.bytes()
    }
}

fn map_shard(shard: ShardView<'_>) -> MapShard {
    let id = |node: NodeView<'_>| node.id.clone();
    let mut in_sync: Vec<NodeId> = shard.in_sync().map(id).collect();
    in_sync.sort_unstable();
    MapShard {
        epoch: shard.epoch,
        primary: shard.primary().map(id),
        replicas: shard.replicas().map(id).collect(),
        in_sync,
    }
}
