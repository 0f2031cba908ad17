//! A cluster of named collections doesn't use `default`. Its shards then stay unassigned, and don't count.
//!
//! A data node that can hold `default` brings it into use. If all such nodes leave while it is empty, the leader *releases* its
//! shards (`coordinator/release.rs`), and it is unused again.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::Intent;

use crate::engine::metadata::node_index::NodeSet;
use crate::engine::metadata::{Metadata, NodeRow, ShardRow};

impl NodeRow {
    /// Whether the node is draining or drained.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.intent, Intent::Draining | Intent::Drained)
    }
}

impl ShardRow {
    /// Whether the shard is unassigned, although it had copies before.
    pub(crate) fn is_released(&self) -> bool {
        self.primary.is_none() && self.epoch.0 > 0
    }
}

impl Metadata {
    /// Whether any data node holds only named collections.
    pub(crate) fn has_named_only_nodes(&self) -> bool {
        self.node_set(NodeSet::NamedOnly).len() > 0
    }

    /// Iterates over the data nodes that are able to hold `default`.
    pub(crate) fn nodes_of_default(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes().filter(|row| !self.is_named_only(&row.id))
    }

    /// Whether the node holds only named collections.
    pub(crate) fn is_named_only(&self, node: &NodeId) -> bool {
        self.node_set(NodeSet::NamedOnly).contains(node)
    }

    /// Whether data nodes are registered, and none of them holds `default` or is about to.
    pub(crate) fn is_default_unused(&self) -> bool {
        // Shard 0 is released last.
        let is_unassigned = || {
            self.counts.unassigned >= u64::from(self.num_shards())
                && self.shard(ShardId(0)).is_some_and(|row| row.primary.is_none())
        };
        self.has_named_only_nodes()
            && (self.node_set(NodeSet::NamedOnly).len() == self.nodes.len()
                || (is_unassigned() && self.nodes_of_default().all(NodeRow::is_leaving)))
    }
}
