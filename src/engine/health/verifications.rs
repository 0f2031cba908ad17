//! Derives the status of a verification from its row and the data nodes' reports.

use ruvector_cluster_protocol::wire::{CopyIntegrity, DamagedCopy, Verification, VerificationStatus};

use crate::engine::coordinator::storage_reports::StorageReports;
use crate::engine::metadata::integrity::{DamageCounts, VerificationRow};
use crate::engine::metadata::{Metadata, UnresolvedRows, view};

/// The maximum number of damaged copies in a response.
const MAX_LISTED: usize = 100;

/// Returns the result of a verification, or its progress while it runs.
pub(crate) fn describe(state: &Metadata, row: &VerificationRow, reports: &StorageReports) -> Verification {
    let (result, waiting_for) = match &row.result {
        Some(result) => (result.clone(), Vec::new()),
        None => reports.progress(state, row),
    };
    let mut body = Verification::default();
    let files = reports.damaged_files().filter(|files| files.are_covered_by(state, row));
    body.damaged_files = files.map(|files| files.count).fold(0, u64::saturating_add);
    (body.id, body.shard, body.status) = (row.id.0, row.shard, status(row, body.damaged_files));
    body.compact = row.compact;
    body.displaced = row.displaced.map(Into::into);
    body.created_at = view::time(state.day_ms(row.created_ms));
    (body.copies, body.verified_copies) = (result.copies, result.verified_copies);
    (body.waiting_for, body.unverified_nodes) = (waiting_for, result.unverified_nodes);
    (body.found_rows, body.repaired_rows) = (row.counts.found_rows, row.counts.repaired_rows);
    (body.found_files, body.repaired_files) = (row.counts.found_files, row.counts.repaired_files);
    let UnresolvedRows { damaged, lost, differing } = result.unresolved;
    (body.damaged_rows, body.lost_rows, body.differing_rows) = (damaged, lost, differing);
    let is_damaged = |copy: &CopyIntegrity| copy.is_unresolved() || copy.found_files > copy.repaired_files;
    let damage =
        reports.copies().filter(|(_, copy)| row.covers(copy.shard) && is_damaged(copy)).take(MAX_LISTED);
    body.damage = damage.map(|(node, copy)| DamagedCopy::new(node.clone(), copy.clone())).collect();
    body
}

fn status(row: &VerificationRow, damaged_files: u64) -> VerificationStatus {
    match &row.result {
        None => VerificationStatus::Running,
        Some(result) if result.unresolved != UnresolvedRows::default() || damaged_files > 0 => {
            VerificationStatus::Damaged
        }
        Some(result) if result.verified_copies < result.copies => VerificationStatus::Incomplete,
        Some(_) if row.counts != DamageCounts::default() => VerificationStatus::Repaired,
        Some(_) => VerificationStatus::Intact,
    }
}
