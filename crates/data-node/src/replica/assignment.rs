//! Holds this data node's latest assignment for one shard. The assignment is converted from the API's type for use by the copy's
//! replication state machine.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{AssignedMigration, Assignment, CompleteCopies, NodeAddr, Phase, Role};

/// A copy's node, as assigned.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Member {
    pub(super) at: NodeAddr,
    pub(super) incarnation: Incarnation,
    pub(super) role: Role,
    pub(super) down: bool,
}

/// The latest assignment of the shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CurrentAssignment {
    pub(super) role: Role,
    pub(super) epoch: Epoch,
    pub(super) founding: bool,
    pub(super) version: u64,
    pub(super) in_sync: BTreeSet<NodeId>,
    pub(super) min_in_sync: u32,
    pub(super) complete: Option<Box<CompleteCopies>>,
    pub(super) copies: BTreeMap<NodeId, Member>,
    pub(super) migration: Option<AssignedMigration>,
}

impl CurrentAssignment {
    pub(super) fn new(assignment: Assignment) -> Self {
        let copies = assignment.copies.into_iter().map(|copy| {
            let at = NodeAddr { node: copy.node.clone(), addr: copy.addr };
            let member = Member { at, incarnation: copy.incarnation, role: copy.role, down: copy.down };
            (copy.node, member)
        });
        Self {
            role: assignment.role,
            epoch: assignment.epoch,
            founding: assignment.founding,
            version: assignment.in_sync_version,
            in_sync: assignment.in_sync.into_iter().collect(),
            min_in_sync: assignment.min_in_sync.unwrap_or(1),
            complete: assignment.complete,
            copies: copies.collect(),
            migration: assignment.migration,
        }
    }

    /// Iterates over the copies that have every acknowledged write: those in sync, and the complete ones.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = &NodeId> {
        self.in_sync.iter().chain(self.complete.iter().flat_map(|complete| &complete.nodes))
    }

    pub(super) fn is_witness(&self, node: &NodeId) -> bool {
        self.witnesses().any(|witness| witness == node)
    }

    pub(super) fn primary(&self) -> Option<&NodeAddr> {
        self.copies.values().find(|member| member.role == Role::Primary).map(|member| &member.at)
    }

    /// Returns the migration, if it fills or promotes `node` and is in one of these phases.
    pub(super) fn migration_to(&self, node: &NodeId, phases: &[Phase]) -> Option<&AssignedMigration> {
        let to_node = |m: &&AssignedMigration| m.target.as_ref().is_some_and(|target| target.node == *node);
        self.migration.as_ref().filter(to_node).filter(|m| phases.contains(&m.phase))
    }

    /// Returns the migration, if it is handing the primary role over from `node`.
    pub(super) fn hand_over_from(&self, node: &NodeId) -> Option<&AssignedMigration> {
        let away = |m: &&AssignedMigration| m.target.as_ref().is_some_and(|target| target.node != *node);
        let handing = self.migration.as_ref().filter(|m| m.phase == Phase::HandingOver);
        handing.filter(away).filter(|_| self.role == Role::Primary)
    }
}
