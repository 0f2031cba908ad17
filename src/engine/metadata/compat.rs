//! The released forms of log entries, row keys and their effects. Each converts to or from the form that the
//! state machine uses, and holds no logic of its own.

#![allow(deprecated, reason = "defines the deprecated items")]

mod entry;
mod row_key;
#[cfg(test)]
mod tests;

use ruvector_cluster_protocol::ids::{MigrationId, NodeId, Revision, ShardId};

pub use entry::{Entry, Envelope, Extension, Opaque, Operation};
pub use row_key::{RowKey, superseded};

use super::view::Noted;
use super::{Effects, LogEntry, Metadata, Modified, Outcome, apply_log_entry};

/// Applies the entry at `index`, which the proposing leader stamped with `time_ms`. Apply each entry once, in
/// index order.
#[deprecated(note = "internal to the control node")]
pub fn apply_entry(state: &mut Metadata, index: u64, time_ms: u64, entry: &Entry) -> Applied {
    let Effects { outcome, rows, changes } =
        apply_log_entry(state, index, time_ms, &LogEntry::from(entry.clone()));
    let rows = rows.into_iter().map(RowKey::holding).collect();
    Applied { outcome, rows, changes: changes.into_iter().filter_map(Changed::of).collect() }
}

/// Like [`apply_entry`], for a command of versions 1 to 4.
#[deprecated(note = "internal to the control node")]
pub fn apply(state: &mut Metadata, index: u64, time_ms: u64, envelope: &Envelope) -> Applied {
    apply_entry(state, index, time_ms, &envelope.clone().into())
}

/// The result of applying a log entry.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The outcome that is returned to the proposer.
    pub outcome: Outcome,
    /// The stored rows that were written or deleted. Always includes the head row, which holds log time.
    pub rows: Vec<RowKey>,
    /// The changes for watches, ascending within each kind. Empty if nothing changed.
    pub changes: Vec<Changed>,
}

/// What a command changed.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Changed {
    /// The cluster was bootstrapped: all shards exist and are unassigned.
    Founded,
    /// A node's row, not counting `assigned_revision` and `assignments_revision`.
    Node(NodeId),
    /// A node was removed.
    NodeRemoved(NodeId),
    /// A shard's row.
    Shard(ShardId),
    /// A migration's row.
    Migration(MigrationId),
    /// A node's assignments.
    Assignments(NodeId),
    /// The policy, or whether it is paused.
    Policy,
    /// An event was added.
    Event(Revision, u32),
}

impl Changed {
    /// Returns `None` for a kind of change that no release has.
    fn of(modified: Modified) -> Option<Self> {
        #[allow(unreachable_patterns, reason = "a new variant needs no change here")]
        Some(match modified {
            Modified::Founded => Self::Founded,
            Modified::Node(id) => Self::Node(id),
            Modified::NodeRemoved(id) => Self::NodeRemoved(id),
            Modified::Shard(id) => Self::Shard(id),
            Modified::Migration(id) => Self::Migration(id),
            Modified::Assignments(id) => Self::Assignments(id),
            Modified::Policy => Self::Policy,
            Modified::Event(revision, seq) => Self::Event(revision, seq),
            _ => return None,
        })
    }
}

impl Noted {
    /// Captures the row that `changed` refers to. Returns `None` for changes that watches don't report.
    #[deprecated(note = "internal to the control node")]
    pub fn of(state: &Metadata, changed: &Changed) -> Option<Self> {
        let modified = match changed.clone() {
            Changed::Node(id) => Modified::Node(id),
            Changed::NodeRemoved(id) => Modified::NodeRemoved(id),
            Changed::Shard(id) => Modified::Shard(id),
            Changed::Migration(id) => Modified::Migration(id),
            Changed::Policy => Modified::Policy,
            Changed::Founded | Changed::Assignments(_) | Changed::Event(..) => return None,
        };
        Self::capture(state, &modified)
    }
}
