//! Runs every checker on the recorded history.

use ruvector_cluster_check::history::{MetadataAct, MetadataOp, WriteOutcome};
use ruvector_cluster_check::wgl::Bounds;
use ruvector_cluster_check::{Violation, consensus, data, given_up, linearizable, watch, wgl};
use ruvector_cluster_protocol::ids::Revision;

use ruvector_cluster_witness::recorder::History;

/// Allows an hour of operations on one register, and a few seconds to search for a linearization.
const BOUNDS: Bounds = Bounds { ops: 400_000, steps: 20_000_000 };

/// Returns all violations in the history.
pub(crate) fn check_all(history: &History) -> Vec<Violation> {
    let mut found = history.violations.clone();
    found.extend(consensus::check(&history.nodes));
    found.extend(linearizable::check(&history.metadata));
    found.extend(linearizable::check_read_back(&history.metadata));
    found.extend(wgl::check_metadata(&history.metadata, BOUNDS));
    found.extend(given_up::check(&history.data));
    found.extend(wgl::check_data(&history.data, BOUNDS));
    found.extend(data::check_read_back(&history.data));
    let generation = history.watches.iter().map(|record| record.generation).max().unwrap_or(0);
    // Every watch must have delivered each acknowledged write, too.
    let expected =
        watch::expected_changes(&history.watches, history.metadata.iter().filter_map(acknowledged));
    found.extend(watch::check(&history.watches, generation, &expected));
    found
}

fn acknowledged(op: &MetadataOp) -> Option<Revision> {
    match op.act {
        MetadataAct::Write { outcome: WriteOutcome::Acknowledged { revision }, .. } => Some(revision),
        MetadataAct::Write { .. } | MetadataAct::Read { .. } => None,
    }
}

#[cfg(test)]
mod tests;
