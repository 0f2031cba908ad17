//! Computes each data node's assignments in the mock control plane. This module also records when the assignments changed, so
//! that a node can fetch only the changes.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{
    AssignedMigration, Assignment, AssignmentsResponse, CopyInfo, NodeAddr, Phase, Role,
};

use super::refusal::Refusal;
use super::rows::{GENERATION, Rows, ShardRow};

impl Rows {
    fn role(row: &ShardRow, node: &NodeId) -> Option<Role> {
        if row.leads(node) {
            Some(Role::Primary)
        } else if row.replicas.contains(node) {
            Some(Role::Replica)
        } else if row.learners.contains(node) {
            Some(Role::Learner)
        } else {
            row.retiring.iter().any(|(copy, _)| copy == node).then_some(Role::Retiring)
        }
    }

    pub(super) fn holds(row: &ShardRow, node: &NodeId) -> bool {
        matches!(Self::role(row, node), Some(Role::Primary | Role::Replica | Role::Learner))
    }

    fn address_of(&self, node: &NodeId) -> Option<NodeAddr> {
        Some(NodeAddr { node: node.clone(), addr: self.nodes.get(node)?.registration.addr.clone() })
    }

    fn assignment(&self, shard: ShardId, row: &ShardRow, node: &NodeId) -> Option<Assignment> {
        let role = Self::role(row, node)?;
        let retiring = row.retiring.iter().find(|(copy, _)| copy == node).filter(|_| role == Role::Retiring);
        let copies = row.primary.iter().chain(&row.replicas).chain(&row.learners);
        let copy = |id: &NodeId| {
            let at = self.nodes.get(id)?;
            let (addr, incarnation) = (at.registration.addr.clone(), at.incarnation);
            Some(CopyInfo { node: id.clone(), addr, incarnation, role: Self::role(row, id)?, down: at.down })
        };
        // The source must be in sync and alive, and is preferably not the primary.
        let able = row.in_sync.iter().filter(|id| self.is_alive(id));
        let source = able.clone().find(|id| !row.leads(id)).or_else(|| able.clone().next());
        let migration = self.active(row).filter(|migration| migration.phase != Phase::Queued);
        Some(Assignment {
            shard,
            epoch: retiring.map_or(row.epoch, |(_, epoch)| *epoch),
            founding: row.founding,
            role,
            in_sync_version: row.version,
            min_in_sync: None,
            complete: None,
            in_sync: row.in_sync.clone(),
            copies: copies.chain(retiring.map(|(id, _)| id)).filter_map(copy).collect(),
            migration: migration.filter(|_| retiring.is_none()).map(|migration| AssignedMigration {
                id: migration.id,
                phase: migration.phase,
                kind: migration.kind,
                source: source.and_then(|id| self.address_of(id)),
                target: migration.to.as_ref().and_then(|id| self.address_of(id)),
            }),
        })
    }

    pub(super) fn assignments_of(&self, node: &NodeId) -> Vec<Assignment> {
        let rows = self.shards.iter().zip(0..);
        rows.filter_map(|(row, shard)| self.assignment(ShardId(shard), row, node)).collect()
    }

    /// Records changed assignments in the history. Returns whether there are any.
    pub(super) fn note_assignments(&mut self) -> bool {
        let mut moved = false;
        let nodes: Vec<NodeId> = self.nodes.keys().cloned().collect();
        for node in nodes {
            let mut now: BTreeMap<ShardId, Assignment> = self
                .assignments_of(&node)
                .into_iter()
                .map(|assignment| (assignment.shard, assignment))
                .collect();
            let revision = self.revision;
            let history = &mut self.histories.entry(node).or_default().0;
            for (shard, (held, since)) in history.iter_mut() {
                let new = now.remove(shard);
                if *held != new {
                    (*held, *since, moved) = (new, revision, true);
                }
            }
            moved |= !now.is_empty();
            history.extend(now.into_iter().map(|(shard, new)| (shard, (Some(new), revision))));
        }
        moved
    }

    /// Whether assignments of the node have changed after `since`.
    pub(super) fn has_news(&self, node: &NodeId, since: Revision) -> bool {
        let history = self.histories.get(node);
        history.is_some_and(|history| history.0.values().any(|(_, at)| *at > since))
    }

    /// Returns the node's assignments. With `since`, returns only those that changed after that revision.
    pub(super) fn assignments_answer(
        &self,
        node: &NodeId,
        since: Option<Revision>,
    ) -> Result<AssignmentsResponse, Refusal> {
        let missing = || Refusal::new(404, "not_found", format!("there is no node {node}"));
        let incarnation = self.nodes.get(node).ok_or_else(missing)?.incarnation;
        if since.is_some_and(|since| since < self.compacted) {
            return Err(Refusal::new(410, "compacted", "the requested revision has been compacted"));
        }
        let (mut assignments, mut removed) = (Vec::new(), Vec::new());
        for (shard, (held, at)) in self.histories.get(node).iter().flat_map(|history| &history.0) {
            if since.is_some_and(|since| *at <= since) {
                continue;
            }
            match held {
                Some(assignment) => assignments.push(assignment.clone()),
                None if since.is_some() => removed.push(*shard),
                None => {}
            }
        }
        Ok(AssignmentsResponse {
            generation: GENERATION,
            revision: self.revision,
            node: node.clone(),
            incarnation,
            full: since.is_none(),
            assignments,
            removed,
            splits: Vec::new(),
            state_id: None,
            min_in_sync: None,
            min_in_sync_mode: None,
            collections: Vec::new(),
        })
    }
}
