//! Counts, for each collection, the data nodes that can receive a new copy of it.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::Intent;

use crate::engine::leader_view::{LeaderView, Need, Scope};
use crate::engine::metadata::collections::CollectionRow;
use crate::engine::metadata::{Metadata, NodeRow};
use crate::engine::placement::Room;

/// The number of data nodes that can receive copies.
#[derive(Debug, Default)]
pub(crate) struct Targets {
    pub(super) of_default: usize,
    pub(super) of_named: BTreeMap<CollectionId, usize>,
    /// The live nodes that are full or have a fault, so that undoing a decision would not make them targets.
    pub(super) unfit: BTreeSet<NodeId>,
}

impl Targets {
    pub(super) fn count(state: &Metadata, leader_view: &LeaderView) -> Self {
        let (room, conditions) =
            (Room::of(state, leader_view, state.policy()), leader_view.conditions(state));
        // A node that waits behind others for its maintenance takes the copies that no other node can.
        let is_open = |row: &NodeRow| row.intent == Intent::Schedulable || state.is_standby(&row.id);
        let is_fit = |row: &NodeRow| conditions.allows(&row.id, Scope::Node, Need::Receive);
        let fit = state.nodes().filter(|row| is_open(row) && row.capacity.0 > 0 && is_fit(row));
        let unfit = state.nodes().filter(|row| !row.is_down() && (!is_fit(row) || room.is_full(row)));
        let nodes: Vec<&NodeRow> = fit.filter(|row| !room.is_full(row)).collect();
        // A failing copy keeps its node only from the copies of the same collection.
        let failing: BTreeSet<_> =
            conditions.failing_copies().map(|(node, shard, _)| (node, state.collection_of(shard))).collect();
        let count = |id| {
            nodes
                .iter()
                .filter(|node| state.exclusion(id, node).is_none() && !failing.contains(&(&node.id, id)))
                .count()
        };
        Self {
            of_default: count(CollectionId::DEFAULT),
            of_named: state.named_collections().map(|row| (row.id, count(row.id))).collect(),
            unfit: unfit.map(|row| row.id.clone()).collect(),
        }
    }

    /// A collection that is newer than the count is assumed to have enough nodes.
    pub(super) fn of(&self, row: &CollectionRow) -> usize {
        if row.id.is_default() {
            return self.of_default;
        }
        self.of_named.get(&row.id).copied().unwrap_or(row.settings.replication_factor as usize)
    }

    /// Returns how many more nodes the collection's replication factor needs.
    pub(super) fn missing(&self, row: &CollectionRow) -> usize {
        (row.settings.replication_factor as usize).saturating_sub(self.of(row))
    }
}
