//! Decides what to report to the coordinator about one shard. This module applies to data nodes that implement `ShardHandler` and
//! do their own replication. The reports are recomputed from the current state each time, and a report is repeated for as long as
//! the state requires that report.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, InSyncMember, InSyncProposal, Phase, Report, Role};
use tokio::time::{Duration, Instant};

use super::work::{Finished, Kind, Work};
use super::{DutyError, HandlerOptions, Progress, Standing};

/// A report without a response for this long will get none, because its whole batch was rejected.
const UNANSWERED_MS: u64 = 30_000;

/// The subject of a report. At most one report per topic is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Lost,
    Retired,
    Phase,
    Progress,
    InSync,
}

struct Sent {
    tag: u64,
    report: Report,
    at: Instant,
    answered: bool,
}

/// The last report of each topic that one shard has sent in this session.
#[derive(Default)]
pub(super) struct Reports {
    sent: BTreeMap<Topic, Sent>,
    /// The last in-sync set that was proposed: the version that it was to replace, and its members.
    proposed: Option<(u64, Vec<NodeId>)>,
}

impl Reports {
    /// Whether `report` should be sent now.
    pub(super) fn is_due(
        &self,
        topic: Topic,
        report: &Report,
        now: Instant,
        options: &HandlerOptions,
    ) -> bool {
        let Some(sent) = self.sent.get(&topic) else { return true };
        let passed = |wait_ms| now >= sent.at + Duration::from_millis(wait_ms);
        let is_new = sent.report != *report;
        match (topic, sent.answered) {
            // No other set is proposed before the outcome of the last proposal is known.
            (Topic::InSync | Topic::Progress, false) => passed(UNANSWERED_MS),
            (Topic::Progress, true) => is_new && passed(options.progress_ms),
            (Topic::Lost | Topic::Retired | Topic::Phase, false) => is_new || passed(UNANSWERED_MS),
            (Topic::Lost | Topic::Retired | Topic::Phase | Topic::InSync, true) => {
                is_new || passed(options.repeat_ms)
            }
        }
    }

    /// Records that `report` was queued with `tag`.
    pub(super) fn note_sent(&mut self, topic: Topic, tag: u64, report: Report, now: Instant) {
        if let Some(proposal) = &report.in_sync_set {
            let members = proposal.members.iter().map(|member| member.node.clone()).collect();
            self.proposed = Some((proposal.if_version, members));
        }
        self.sent.insert(topic, Sent { tag, report, at: now, answered: false });
    }

    /// Records that the report with `tag` got a response.
    pub(super) fn note_answered(&mut self, tag: u64) {
        if let Some(sent) = self.sent.values_mut().find(|sent| sent.tag == tag) {
            sent.answered = true;
        }
    }

    /// Returns the reports that apply now, based on the last task, the running task and the handler's `standing`.
    pub(super) fn current(
        &self,
        node: &NodeId,
        assignment: &Assignment,
        finished: Option<&Finished>,
        running: Option<(&Work, &Progress)>,
        standing: &Standing,
    ) -> Vec<(Topic, Report)> {
        let mut current = Vec::new();
        let report = || Report::new(assignment.shard, assignment.epoch);
        let needs_copy =
            matches!(assignment.role, Role::Primary | Role::Replica) || assignment.in_sync.contains(node);
        if standing.lost && needs_copy && assignment.role != Role::Retiring {
            current.push((Topic::Lost, Report { lost: true, ..report() }));
        }
        if finished.is_some_and(|finished| finished.work.kind == Kind::Delete && finished.result.is_ok()) {
            current.push((Topic::Retired, Report { retired: true, ..report() }));
        }
        let broken = broken(node, assignment, standing);
        match (&broken, finished) {
            (Some(error), _) => {
                if let Some(migration) = &assignment.migration {
                    let of = (migration.id, migration.phase);
                    current
                        .push((Topic::Phase, Report { error: Some(error.clone()), ..about(report(), of) }));
                }
            }
            (None, Some(finished)) => {
                current.extend(phase_report(report(), finished).map(|report| (Topic::Phase, report)))
            }
            (None, None) => {}
        }
        if let Some((Work { kind: Kind::Copy, migration: Some(of), .. }, progress)) = running {
            let (bytes_done, bytes_total) = progress.get();
            if bytes_done > 0 || bytes_total > 0 {
                let (bytes_done, bytes_total) = (Some(bytes_done), Some(bytes_total));
                current.push((Topic::Progress, Report { bytes_done, bytes_total, ..about(report(), *of) }));
            }
        }
        let admits = finished.filter(|_| broken.is_none());
        current.extend(self.in_sync(assignment, admits, standing).map(|report| (Topic::InSync, report)));
        current
    }

    /// Returns an in-sync set proposal, if this node is primary and wants a set other than the committed one.
    fn in_sync(
        &self,
        assignment: &Assignment,
        finished: Option<&Finished>,
        standing: &Standing,
    ) -> Option<Report> {
        if assignment.role != Role::Primary {
            return None;
        }
        let done = finished.and_then(|finished| {
            Some((finished.work.kind, finished.work.migration, finished.result.as_ref().ok()?))
        });
        let mut report = Report::new(assignment.shard, assignment.epoch);
        let committed = sorted(&assignment.in_sync);
        let wanted = standing.in_sync.as_deref().map_or_else(|| committed.clone(), sorted);
        let members = match done {
            Some((Kind::Found, _, members)) => sorted(members),
            // A primary that has handed over neither serves nor proposes.
            Some((Kind::HandOver, ..)) => return None,
            Some((Kind::Admit, Some(of), _)) => {
                report = about(report, of);
                let target = assignment.migration.as_ref()?.target.as_ref()?.node.clone();
                sorted(&[wanted, vec![target]].concat())
            }
            _ if assignment.founding => return None,
            _ if wanted == committed && !self.is_undecided(assignment, &committed) => return None,
            _ => wanted,
        };
        let copy_on = |node: &NodeId| assignment.copies.iter().find(|copy| copy.node == *node);
        let member = |node: &NodeId| {
            let incarnation = copy_on(node)?.incarnation;
            Some(InSyncMember { node: node.clone(), incarnation })
        };
        // The incarnation of a node without a copy is unknown, so propose nothing until a newer assignment lists it.
        let members: Vec<InSyncMember> = members.iter().map(member).collect::<Option<_>>()?;
        report.in_sync_set = Some(InSyncProposal { if_version: assignment.in_sync_version, members });
        Some(report)
    }

    /// Whether a set other than the committed one was proposed, and may still be accepted.
    fn is_undecided(&self, assignment: &Assignment, committed: &[NodeId]) -> bool {
        let proposed = self.proposed.as_ref();
        proposed
            .is_some_and(|(version, members)| *version == assignment.in_sync_version && members != committed)
    }
}

fn sorted(nodes: &[NodeId]) -> Vec<NodeId> {
    let mut nodes = nodes.to_vec();
    nodes.sort();
    nodes.dedup();
    nodes
}

fn about(report: Report, (migration, phase): (ruvector_cluster_protocol::ids::MigrationId, Phase)) -> Report {
    Report { migration: Some(migration), phase: Some(phase), ..report }
}

/// Returns the report for a task that was this node's part of a migration phase.
fn phase_report(report: Report, finished: &Finished) -> Option<Report> {
    let report = about(report, finished.work.migration?);
    match &finished.result {
        // An admission is reported by proposing the in-sync set.
        Ok(_) if finished.work.kind == Kind::Admit => None,
        Ok(_) => Some(Report { done: true, ..report }),
        Err(error) => Some(Report { error: Some(reported_error(error)?), ..report }),
    }
}

/// Returns the error text for a report, or `None` if the error is only retried locally.
fn reported_error(error: &DutyError) -> Option<String> {
    match error {
        DutyError::Gap | DutyError::NoAnswer | DutyError::Failed(_) => Some(error.to_string()),
        DutyError::Later(_) => None,
    }
}

/// Returns the handler's error for a migration that has started copying and can't continue.
fn broken(node: &NodeId, assignment: &Assignment, standing: &Standing) -> Option<String> {
    let migration = assignment.migration.as_ref()?;
    let is_target = migration.target.as_ref().is_some_and(|target| target.node == *node);
    let takes_part = is_target || assignment.role == Role::Primary;
    let has_begun = matches!(migration.phase, Phase::Copying | Phase::Admitting);
    standing.broken.as_ref().filter(|_| takes_part && has_begun).and_then(reported_error)
}

/// Summarizes a report for the log.
pub(super) fn summary(shard: ShardId, report: &Report) -> String {
    let what = match report {
        Report { lost: true, .. } => "its copy is lost",
        Report { retired: true, .. } => "its copy is deleted",
        Report { in_sync_set: Some(_), .. } => "an in-sync set",
        Report { error: Some(error), .. } => error,
        Report { done: true, .. } => "its part of a phase is done",
        _ => "bytes copied",
    };
    format!("shard {shard}: {what}")
}
