//! Derives a data node's *task* from an assignment. The task says which method of the `ShardHandler` to call, and which other
//! nodes the call involves.
//!
//! Tasks can be compared for equality. If a new assignment requires the same task as the previous assignment, the running task
//! continues instead of starting again.

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, MigrationId, NodeId};
use ruvector_cluster_protocol::wire::{Assignment, Phase, Role};

use super::DutyError;

/// The handler method that executes a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Create,
    Found,
    Forward,
    Copy,
    Admit,
    HandOver,
    Delete,
}

impl Kind {
    /// Whether the task copies or deletes data. Such tasks have a lower concurrency limit, so that short ones don't wait for
    /// them.
    pub(super) fn is_long(self) -> bool {
        match self {
            Self::Copy | Self::Delete => true,
            Self::Create | Self::Found | Self::Forward | Self::Admit | Self::HandOver => false,
        }
    }
}

/// Another participating node: its name, its address, and its incarnation if it has a copy.
type Party = (NodeId, String, Option<Incarnation>);

/// A task with everything that identifies it. If a newer assignment changes none of this, the task keeps running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Work {
    pub(super) kind: Kind,
    /// This node's incarnation. A new session repeats every task, since the coordinator has dropped the previous session's
    /// reports.
    incarnation: Incarnation,
    pub(super) epoch: Epoch,
    pub(super) migration: Option<(MigrationId, Phase)>,
    /// The other nodes that take part.
    parties: Vec<Party>,
}

impl Work {
    /// Returns the task that `assignment` requires of `node`, which runs as `incarnation`.
    pub(super) fn due(node: &NodeId, incarnation: Incarnation, assignment: &Assignment) -> Option<Self> {
        let leads = assignment.role == Role::Primary;
        let plain =
            |kind| Self { kind, incarnation, epoch: assignment.epoch, migration: None, parties: Vec::new() };
        match assignment.role {
            Role::Retiring => return Some(plain(Kind::Delete)),
            Role::Primary if assignment.founding => {
                let copies = assignment.copies.iter();
                // Initialization does not wait for nodes that are down, so a node that goes down changes the task.
                let up = copies.filter(|copy| !copy.down);
                let party = up.map(|copy| (copy.node.clone(), copy.addr.clone(), Some(copy.incarnation)));
                return Some(Self { parties: party.collect(), ..plain(Kind::Found) });
            }
            Role::Replica if assignment.founding => return Some(plain(Kind::Create)),
            Role::Primary | Role::Replica | Role::Learner => {}
        }
        let migration = assignment.migration.as_ref()?;
        let target = migration.target.as_ref()?;
        let takes = target.node == *node;
        let (kind, with) = match migration.phase {
            Phase::Preparing if takes => (Kind::Create, None),
            Phase::Preparing if leads => (Kind::Forward, Some(target)),
            Phase::Copying if takes => (Kind::Copy, migration.source.as_ref()),
            Phase::Admitting if leads => (Kind::Admit, Some(target)),
            Phase::HandingOver if leads && !takes => (Kind::HandOver, Some(target)),
            Phase::Queued
            | Phase::Preparing
            | Phase::Copying
            | Phase::Admitting
            | Phase::HandingOver
            | Phase::Done
            | Phase::Aborted => return None,
        };
        let run_of =
            |id: &NodeId| assignment.copies.iter().find(|copy| copy.node == *id).map(|copy| copy.incarnation);
        let party = with.map(|at| (at.node.clone(), at.addr.clone(), run_of(&at.node)));
        Some(Self {
            migration: Some((migration.id, migration.phase)),
            parties: party.into_iter().collect(),
            ..plain(kind)
        })
    }
}

/// The result of a task. Initialization (`Found`) returns the nodes that have a copy. Every other task returns an empty list.
pub(super) type TaskResult = Result<Vec<NodeId>, DutyError>;

/// A task that ran to completion.
pub(super) struct Finished {
    pub(super) work: Work,
    pub(super) result: TaskResult,
}
