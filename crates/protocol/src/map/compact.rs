//! A compact, immutable form of the shard map. In this form, the next revision of the map is cheap to build from the current
//! revision.
//!
//! Invariant: applying all changes up to revision R yields the same map as fetching the whole map at revision R.
//!
//! Caveat: the order of a shard's in-sync set (`in_sync`) has no meaning. The compact form lists the set in the order of the
//! shard's copies, while [`CompactMap::to_wire`] sorts the set by node id.

use std::sync::Arc;

use super::node_table::NodeTable;
use super::row::{CopyEntry, Head, MAX_COPIES, Rows};
use super::view::{NodeView, ShardView};
use crate::hashing;
use crate::ids::{Epoch, NodeId, Revision, ShardId};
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

/// The content of a [`wire::ShardMap`](ShardMap), in about 32 bytes per shard. Clones share nearly all memory.
#[derive(Clone, Debug)]
pub struct CompactMap {
    /// The cluster's generation, which increases with each restore.
    pub generation: u64,
    /// The published revision.
    pub revision: Revision,
    /// The number of shards, fixed at bootstrap.
    pub num_shards: u32,
    /// The desired number of copies of each shard.
    pub replication_factor: u32,
    named: Arc<Named>,
    node_table: NodeTable,
    rows: Rows,
    row_count: usize,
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
            is_loaded: false,
        }
    }

    /// Converts a map from its wire form.
    pub fn from_wire(map: ShardMap) -> Self {
        let named = Named { cluster_id: map.cluster_id, key_hash: map.key_hash, shard_hash: map.shard_hash };
        let mut compact = Self {
            generation: map.generation,
            revision: map.revision,
            num_shards: map.num_shards,
            replication_factor: map.replication_factor,
            named: Arc::new(named),
            node_table: NodeTable::new(map.nodes),
            rows: Rows::new(map.shards.len()),
            row_count: map.shards.len(),
            is_loaded: true,
        };
        for (shard, at) in map.shards.iter().zip(0..) {
            compact.set_row(at, shard.epoch, shard.primary.as_ref(), &shard.replicas, &shard.in_sync);
        }
        compact
    }

    /// Converts the map to its wire form, with in-sync sets sorted by node id.
    pub fn to_wire(&self) -> ShardMap {
        let id = |node: NodeView<'_>| node.id.clone();
        let row = |shard: ShardView<'_>| {
            let mut in_sync: Vec<NodeId> = shard.in_sync().map(id).collect();
            in_sync.sort_unstable();
            let replicas = shard.replicas().map(id).collect();
            MapShard { epoch: shard.epoch, primary: shard.primary().map(id), replicas, in_sync }
        };
        ShardMap {
            generation: self.generation,
            revision: self.revision,
            cluster_id: self.named.cluster_id.clone(),
            key_hash: self.named.key_hash.clone(),
            shard_hash: self.named.shard_hash.clone(),
            num_shards: self.num_shards,
            replication_factor: self.replication_factor,
            nodes: self.nodes().filter_map(|node| Some((node.id.clone(), node.to_map_node()?))).collect(),
            shards: self.shards().map(row).collect(),
        }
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
        hashing::shard_of_key(key, self.num_shards)
    }

    /// Looks up a shard.
    #[inline]
    pub fn shard(&self, shard: ShardId) -> Option<ShardView<'_>> {
        let (head, copies) = self.rows.get(shard.0 as usize)?;
        Some(ShardView::new(&self.node_table, shard, head, copies))
    }

    /// Iterates over all shards in order of id.
    pub fn shards(&self) -> impl Iterator<Item = ShardView<'_>> {
        (0..self.row_count).filter_map(|shard| self.shard(ShardId(u32::try_from(shard).ok()?)))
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
        size_of::<Self>() + self.rows.bytes() + self.node_table.bytes()
    }

    /// Whether the map came from a control node, rather than being the empty placeholder.
    pub(super) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Applies the event's changes and advances the map to its revision.
    pub(super) fn apply(&mut self, event: &WatchEvent) {
        for change in &event.changes {
            match change {
                WatchChange::Shard(shard) => self.set_row(
                    shard.id.0 as usize,
                    shard.epoch,
                    shard.primary.as_ref(),
                    &shard.replicas,
                    &shard.in_sync,
                ),
                WatchChange::Node(node) => self.node_table.set(&node.id, Some(map_node(node))),
                WatchChange::NodeRemoved { id } => self.node_table.set(id, None),
                WatchChange::Migration(_) | WatchChange::Policy { .. } | WatchChange::Other => {}
            }
        }
        self.revision = event.revision;
        if self.node_table.empty_count() > self.node_table.known_count() + MAX_EMPTY_SLOTS {
            *self = Self::from_wire(self.to_wire());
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
        if shard >= self.row_count {
            return;
        }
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

fn map_node(node: &Node) -> MapNode {
    let status = match node.status {
        NodeStatus::Down => NodeStatus::Down,
        // The map has only committed statuses, and `Suspect` is never committed.
        NodeStatus::Alive | NodeStatus::Suspect => NodeStatus::Alive,
    };
    MapNode { addr: node.addr.clone(), zone: node.zone.clone(), rack: node.rack.clone(), status }
}
