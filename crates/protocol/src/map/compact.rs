//! A compact, immutable form of the shard map. In this form, the next revision of the map is cheap to build from the current
//! revision.
//!
//! Invariant: applying all changes up to revision R yields the same map as fetching the whole map at revision R.
//!
//! Caveat: the order of a shard's in-sync set (`in_sync`) has no meaning. The compact form lists the set in the order of the
//! shard's copies, while [`CompactMap::to_full`] sorts the set by node id.

use std::sync::Arc;

use super::node_table::NodeTable;
use super::row::{CopyEntry, Head, MAX_COPIES, Rows};
use super::splits::Splits;
use super::view::{NodeView, ShardView};
use crate::hashing;
use crate::ids::{Epoch, NodeId, Revision, ShardId};
use crate::wire::{FullShardMap, SplitOffShard};
use crate::wire::{MapNode, MapShard, Node, NodeStatus, ShardMap, WatchChange, WatchEvent};

/// The map is rebuilt when the empty slots in its node table outnumber the registered nodes by more than this.
const MAX_EMPTY_SLOTS: usize = 1_024;

/// Version of a map, ordered by generation, then revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapVersion {
    /// The cluster's generation, which increases with each restore.
    pub generation: u64,
    /// The published revision.
    pub revision: Revision,
}

/// The content of a [`FullShardMap`], in about 32 bytes per shard. Clones share nearly all memory.
#[derive(Clone, Debug)]
pub struct CompactMap {
    /// The cluster's generation, which increases with each restore.
    pub generation: u64,
    /// The published revision.
    pub revision: Revision,
    /// The number of shards at bootstrap. [`CompactMap::shard_count`] includes the shards that were split off since.
    pub num_shards: u32,
    /// The desired number of copies of each shard.
    pub replication_factor: u32,
    named: Arc<Named>,
    node_table: NodeTable,
    rows: Rows,
    /// The number of rows of shards from bootstrap. The rows of split-off shards follow them.
    row_count: usize,
    splits: Arc<Splits>,
    is_loaded: bool,
}

/// The cluster-wide strings of the map.
#[derive(Debug, Default)]
struct Named {
    cluster_id: String,
    key_hash: String,
    shard_hash: String,
}

impl CompactMap {
    /// Returns the placeholder that the cache holds until a map is loaded. It has no nodes or shards.
    pub(super) fn empty() -> Self {
        Self {
            generation: 0,
            revision: Revision(0),
            num_shards: 0,
            replication_factor: 0,
            named: Arc::default(),
            node_table: NodeTable::default(),
            rows: Rows::new(0),
            row_count: 0,
            splits: Arc::default(),
            is_loaded: false,
        }
    }

    /// Converts a map from its wire form.
    pub fn from_full(FullShardMap { map, split_off }: FullShardMap) -> Self {
        let named = Named { cluster_id: map.cluster_id, key_hash: map.key_hash, shard_hash: map.shard_hash };
        let mut compact = Self {
            generation: map.generation,
            revision: map.revision,
            num_shards: map.num_shards,
            replication_factor: map.replication_factor,
            named: Arc::new(named),
            node_table: NodeTable::new(map.nodes),
            rows: Rows::new(map.shards.len() + split_off.len()),
            row_count: map.shards.len(),
            splits: Arc::default(),
            is_loaded: true,
        };
        for (shard, row) in split_off.iter().zip(map.shards.len()..) {
            Arc::make_mut(&mut compact.splits).add(shard.from, shard.id, row);
        }
        for (shard, at) in map.shards.iter().chain(split_off.iter().map(|off| &off.shard)).zip(0..) {
            compact.set_row(at, shard.epoch, shard.primary.as_ref(), &shard.replicas, &shard.in_sync);
        }
        compact
    }

    /// Converts the map to its wire form, with in-sync sets sorted by node id.
    pub fn to_full(&self) -> FullShardMap {
        let map = ShardMap {
            generation: self.generation,
            revision: self.revision,
            cluster_id: self.named.cluster_id.clone(),
            key_hash: self.named.key_hash.clone(),
            shard_hash: self.named.shard_hash.clone(),
            num_shards: self.num_shards,
            replication_factor: self.replication_factor,
            nodes: self.nodes().filter_map(|node| Some((node.id.clone(), node.to_map_node()?))).collect(),
            shards: self.shards().take(self.row_count).map(map_shard).collect(),
        };
        let split_off = self.splits.split_off.iter().filter_map(|(&id, &(_, from))| {
            Some(SplitOffShard { id, from, shard: map_shard(self.shard(id)?) })
        });
        FullShardMap { map, split_off: split_off.collect() }
    }

    /// Returns the map's generation and revision.
    pub fn version(&self) -> MapVersion {
        MapVersion { generation: self.generation, revision: self.revision }
    }

    /// Returns the cluster's id.
    pub fn cluster_id(&self) -> &str {
        &self.named.cluster_id
    }

    /// Returns the shard of `key`.
    #[inline]
    pub fn shard_of_key(&self, key: &str) -> ShardId {
        hashing::follow_cuts(key, self.num_shards, |shard, depth| self.splits.path(shard).get(depth).copied())
    }

    /// Returns the current number of shards.
    pub fn shard_count(&self) -> usize {
        self.row_count + self.splits.split_off.len()
    }

    /// Returns the number of cuts that lead to `shard`.
    pub fn cut_count(&self, shard: ShardId) -> usize {
        self.splits.path(shard).len()
    }

    /// Returns the shards that now have the keys which `shard` had after `cut_count` cuts.
    pub fn parts_of(&self, shard: ShardId, cut_count: usize) -> Vec<ShardId> {
        let later = self.splits.path(shard).iter().zip(1..=hashing::MAX_CUTS).skip(cut_count);
        [shard]
            .into_iter()
            .chain(later.flat_map(|(into, cut_count)| self.parts_of(*into, cut_count)))
            .collect()
    }

    #[inline]
    fn row_of(&self, shard: ShardId) -> Option<usize> {
        let split_off = || self.splits.split_off.get(&shard).map(|(row, _)| *row);
        Some(shard.0 as usize).filter(|row| *row < self.row_count).or_else(split_off)
    }

    /// Adds a split-off shard with an empty row, unless the map has it.
    pub(super) fn add_cut(&mut self, from: ShardId, into: ShardId) {
        if self.row_of(into).is_none() {
            let row = self.shard_count();
            self.rows.push();
            Arc::make_mut(&mut self.splits).add(from, into, row);
        }
    }

    /// Whether this map omits split-off shards of an earlier one. Only a restore can undo a cut.
    pub(super) fn lacks_cuts_of(&self, earlier: &Self) -> bool {
        self.generation == earlier.generation && self.splits.split_off.len() < earlier.splits.split_off.len()
    }

    /// Whether the event changes a shard that the map lacks.
    pub(crate) fn lacks_shard_of(&self, event: &WatchEvent) -> bool {
        event
            .changes
            .iter()
            .any(|change| matches!(change, WatchChange::Shard(shard) if self.row_of(shard.id).is_none()))
    }

    /// Looks up a shard.
    #[inline]
    pub fn shard(&self, shard: ShardId) -> Option<ShardView<'_>> {
        let (head, copies) = self.rows.get(self.row_of(shard)?)?;
        Some(ShardView::new(&self.node_table, shard, head, copies))
    }

    /// Iterates over all shards in order of id.
    pub fn shards(&self) -> impl Iterator<Item = ShardView<'_>> {
        let ids = (0..).map(ShardId).take(self.row_count).chain(self.splits.split_off.keys().copied());
        ids.filter_map(|shard| self.shard(shard))
    }

    /// Looks up a registered data node.
    pub fn node(&self, id: &NodeId) -> Option<NodeView<'_>> {
        let slot = self.node_table.get(self.node_table.of(id)?)?;
        slot.addr.is_some().then(|| NodeView::new(slot))
    }

    /// Iterates over all registered data nodes in order of id.
    pub fn nodes(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.node_table.known().map(NodeView::new)
    }

    /// Returns the number of registered data nodes.
    pub fn node_count(&self) -> usize {
        self.node_table.known_count()
    }

    /// Returns the map's size in bytes, excluding allocator overhead.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.rows.bytes() + self.node_table.bytes() + self.splits.bytes()
    }

    /// Whether the map came from a control node, rather than being the empty placeholder.
    pub(super) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Applies the event's changes and advances the map to its revision.
    pub(super) fn apply(&mut self, event: &WatchEvent) {
        for change in &event.changes {
            match change {
                WatchChange::Shard(shard) => {
                    let Some(row) = self.row_of(shard.id) else { continue };
                    self.set_row(row, shard.epoch, shard.primary.as_ref(), &shard.replicas, &shard.in_sync);
                }
                WatchChange::Node(node) => self.node_table.set(&node.id, Some(map_node(node))),
                WatchChange::NodeRemoved { id } => self.node_table.set(id, None),
                WatchChange::Migration(_) | WatchChange::Policy { .. } | WatchChange::Other => {}
            }
        }
        self.revision = event.revision;
        if self.node_table.empty_count() > self.node_table.known_count() + MAX_EMPTY_SLOTS {
            *self = Self::from_full(self.to_full());
        }
    }

    fn set_row(
        &mut self,
        shard: usize,
        epoch: Epoch,
        primary: Option<&NodeId>,
        replicas: &[NodeId],
        in_sync: &[NodeId],
    ) {
        let full: Vec<&NodeId> = primary.into_iter().chain(replicas).take(MAX_COPIES).collect();
        let others = in_sync.iter().filter(|id| !full.contains(id)).take(MAX_COPIES - full.len());
        let mut copies = Vec::with_capacity(full.len());
        for id in full.iter().copied().chain(others) {
            copies.push(CopyEntry::new(self.node_table.intern(id), in_sync.contains(id)));
        }
        // Neither is above MAX_COPIES.
        let count = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        let (full, has_primary) = (count(full.len()), primary.is_some());
        let head = Head { epoch, copies: count(copies.len()), full, has_primary };
        self.rows.set(shard, head, &copies);
    }

    /// Counts the chunks of rows that are not shared with `other`.
    #[cfg(test)]
    pub(super) fn unshared(&self, other: &Self) -> usize {
        self.rows.unshared(&other.rows)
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

fn map_node(node: &Node) -> MapNode {
    let status = match node.status {
        NodeStatus::Down => NodeStatus::Down,
        // The map has only committed statuses, and `Suspect` is never committed.
        NodeStatus::Alive | NodeStatus::Suspect => NodeStatus::Alive,
    };
    MapNode { addr: node.addr.clone(), zone: node.zone.clone(), rack: node.rack.clone(), status }
}
