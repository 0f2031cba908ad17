//! Passes a copy's reports to the agent, which sends them to the control nodes.

use ruvector_cluster_protocol::fail_point::{self, Go};
use ruvector_cluster_protocol::ids::Incarnation;
use ruvector_cluster_protocol::wire::{MigrationKind, PEER_AHEAD, Phase, Report, SET_BACK};

use super::CopyTask;
use crate::copies::task_input::TaskInput;
use crate::replica::ReportId;
use crate::replica::event::ReportOutcome;

impl CopyTask {
    pub(super) fn report(&mut self, report: ReportId, mut body: Report) {
        // The replica repeats the report until the phase ends.
        body.done &= !self.awaits_index(&body);
        let incarnation = self.parts.lease.incarnation();
        self.reports.insert(report);
        self.log_age(&body);
        let is_sent = fail_point::pass("report", point_of(&body)) == Go::On;
        let is_queued =
            is_sent && incarnation > Incarnation(0) && self.parts.reporter.send(incarnation, report.0, body);
        if !is_queued && self.completions.send(TaskInput::Reported(report, ReportOutcome::Unknown)).is_err() {
            tracing::trace!(shard = %self.shard, "the shard's task has exited");
        }
    }

    /// Whether `report` would end the copying of a move before this copy can be searched. A repair doesn't wait.
    fn awaits_index(&self, report: &Report) -> bool {
        let migration = self.assigned.as_ref().and_then(|(assignment, _)| assignment.migration.as_ref());
        report.phase == Some(Phase::Copying)
            && migration.is_some_and(|migration| migration.kind == MigrationKind::Move)
            && !self.parts.lease.is_move_urgent(self.shard)
            && self.store.search_backlog().is_some_and(|rows| rows > 0)
    }

    /// Logs once for each epoch that the copy is older than it should be.
    fn log_age(&mut self, report: &Report) {
        let (shard, position) = (self.shard, self.replica.status().position);
        let is_new = self.age_logged_under < report.epoch;
        match report.error.as_deref() {
            Some(SET_BACK) if is_new => tracing::error!(
                %shard, ?position,
                "the copy seems to have lost acknowledged writes, so it serves no requests: was the disk restored from a \
                 snapshot or a backup? Another in-sync copy takes over; if the shard has no other in-sync copy, \
                 see `ruvector-cluster health`"
            ),
            Some(PEER_AHEAD) if is_new => {
                tracing::info!(%shard, ?position, "another copy has a longer log, yielding the primary role to it");
            }
            Some(_) | None => return,
        }
        self.age_logged_under = report.epoch;
    }
}

/// Returns the name of the fail point for a report.
fn point_of(report: &Report) -> &'static str {
    match report.phase {
        _ if report.in_sync_set.is_some() => "in_sync_set",
        Some(Phase::Copying) if !report.done && report.error.is_none() => "bytes",
        Some(phase) => phase.name(),
        None if report.retired => "retired",
        None => "lost",
    }
}
