//! Ends a move whose target is running out of memory. The planner can't rule that out: the target's usage may grow
//! meanwhile, and a copy may take more memory than was estimated.

use ruvector_cluster_protocol::wire::{MigrationKind, Phase};

use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Metadata, MigrationRow};

/// Returns the reason to abort `row`. The refill of a missing copy always continues.
pub(super) fn shortage(metadata: &Metadata, leader_view: &LeaderView, row: &MigrationRow) -> Option<String> {
    let to = row.to.as_ref().filter(|_| row.kind == MigrationKind::Move)?;
    let memory = leader_view.memory_use(metadata, to)?;
    let is_short = match row.phase {
        Phase::Queued | Phase::Preparing => memory.is_over(),
        // With the same threshold, a copy that barely fits would be aborted and planned again.
        Phase::Copying => memory.is_critical(),
        Phase::Admitting | Phase::HandingOver | Phase::Done | Phase::Aborted => false,
    };
    is_short.then(|| format!("{to} is over memory_watermark"))
}
