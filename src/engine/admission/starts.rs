//! Decides whether a data node's start report is recorded, and what the node is told.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{StartReport, StartResponse};

use super::Refusal;
use crate::engine::metadata::restarts::{Attempt, MAX_RECORD_INTERVAL_MS, RecordStart};
use crate::engine::metadata::{Command, Metadata};

/// Each registered node lengthens the interval between one node's records by this much. If up to 1,000 nodes start at once,
/// they then cause at most 100 commits a second.
const RECORD_INTERVAL_PER_NODE_MS: u64 = 10;
/// Bounds the work for one report. Heartbeats cover any further collections.
const MAX_COLLECTIONS: usize = 10_000;

/// Returns the command that records the report, if one is due.
pub(crate) fn plan_record(
    state: &Metadata,
    node: &NodeId,
    report: &StartReport,
    log_ms: u64,
) -> Result<Option<Command>, Refusal> {
    let StartReport { start_id: id, copies_opened, copies_total, bytes_processed, .. } = *report;
    if copies_opened > copies_total {
        return Err(Refusal::invalid(format!(
            "field `copies_opened` is {copies_opened}, but `copies_total` is only {copies_total}"
        )));
    }
    let interval_ms = (state.num_nodes() as u64 * RECORD_INTERVAL_PER_NODE_MS).min(MAX_RECORD_INTERVAL_MS);
    // Nothing is rebuilt before a resume, so the start must not use up its limit.
    let is_due = !state.is_suspended()
        && state.node(node).is_some_and(|row| row.store_id == report.store_id)
        && state.start_reported_ms(node).is_none_or(|at_ms| log_ms.abs_diff(at_ms) >= interval_ms);
    let attempt = Attempt { id, copies_opened, copies_total, bytes_processed };
    Ok(is_due.then(|| {
        Command::RecordStart(RecordStart { node: node.clone(), store_id: report.store_id.clone(), attempt })
    }))
}

/// Returns the response. Even a node that was removed learns of purges, since it may lack the memory to start otherwise.
pub(crate) fn respond(state: &Metadata, report: &StartReport) -> StartResponse {
    let mut response = StartResponse::default();
    response.generation = state.founded().map_or(0, |founded| founded.generation);
    let stored = report.collections.iter().take(MAX_COLLECTIONS);
    response.purged = stored.filter(|stored| state.has_purged(**stored)).map(|stored| stored.id).collect();
    response
}
