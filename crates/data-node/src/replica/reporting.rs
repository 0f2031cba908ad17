//! Decides what a copy reports to the coordinator. For example, a report may say that a migration phase is complete, or that the
//! in-sync set should change. After each input, the copy's state machine recomputes the reports from its state. A report is
//! repeated for as long as the state requires that report.

use std::collections::BTreeMap;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, MigrationId};
use ruvector_cluster_protocol::wire::{InSyncMember, InSyncProposal, Phase, Report, Role, SET_BACK};

use super::assignment::CurrentAssignment;
use super::event::ReportOutcome;
use super::fill::Fill;
use super::peer::PeerState;
use super::{Replica, ReportId};

/// The kind of a report. At most one report of each kind is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Kind {
    Lost,
    Yield,
    Retired,
    Done,
    Progress,
    Broken,
}

type About = (Kind, Epoch, Option<(MigrationId, Phase)>);

/// A report that was sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Sent {
    id: ReportId,
    at_ms: u64,
    answered: bool,
}

/// The reports in flight, and those that are not yet due for a repeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reports {
    sent: BTreeMap<About, Sent>,
}

impl Replica {
    /// Sends the reports that apply and were not sent recently.
    pub(super) fn report(&mut self) {
        let wanted = self.wanted_reports();
        let (now_ms, repeat_ms) = (self.out.now_ms, self.limits.repeat_ms);
        // Remember recent reports, so that a flapping condition is not reported each time.
        let recent = |sent: &Sent| now_ms < sent.at_ms.saturating_add(repeat_ms);
        self.reports.sent.retain(|about, sent| wanted.contains_key(about) || recent(sent));
        for (about, body) in wanted {
            let due = |sent: &Sent| sent.answered && !recent(sent);
            if self.reports.sent.get(&about).is_none_or(due) {
                let id = self.out.report(body);
                self.reports.sent.insert(about, Sent { id, at_ms: now_ms, answered: false });
            }
        }
    }

    pub(super) fn on_reported(&mut self, report: ReportId, outcome: &ReportOutcome) {
        if let Some(((kind, epoch, _), sent)) =
            self.reports.sent.iter_mut().find(|(_, sent)| sent.id == report)
        {
            sent.answered = true;
            let is_yield =
                *kind == Kind::Yield && self.lead.as_ref().is_some_and(|lead| lead.epoch == *epoch);
            if let (true, ReportOutcome::Refused(code)) = (is_yield, outcome) {
                self.on_yield_refused(code);
            }
        }
        let later_ms = self.out.now_ms.saturating_add(self.limits.repeat_ms);
        let soon_ms = self.out.now_ms.saturating_add(self.limits.retry_ms);
        let (Some(lead), Some(assignment)) = (&mut self.lead, &self.assignment) else { return };
        match outcome {
            ReportOutcome::Accepted => {
                // A copy that has left the set may no longer be a peer.
                if lead.in_sync.accepted(report, later_ms) {
                    lead.follow(assignment, &self.node, self.out.now_ms);
                }
            }
            ReportOutcome::Refused(code) => lead.in_sync.refused(report, code, later_ms),
            ReportOutcome::Unknown => lead.in_sync.unknown(report, soon_ms),
        }
    }

    fn wanted_reports(&self) -> BTreeMap<About, Report> {
        let mut wanted = BTreeMap::new();
        let Some(assignment) = &self.assignment else { return wanted };
        let report = || Report::new(self.shard, assignment.epoch);
        // A deletion counts only once it is durable, and an unopened store may still have the copy.
        let missing = self.copy.is_none() && self.ops.is_empty() && !self.is_unread();
        let full_role = matches!(assignment.role, Role::Primary | Role::Replica);
        let needs_copy = full_role || assignment.in_sync.contains(&self.node);
        if missing && assignment.role == Role::Retiring {
            wanted.insert((Kind::Retired, assignment.epoch, None), Report { retired: true, ..report() });
        } else if missing && needs_copy {
            // This epoch won't create the copy again, so a shard that has not opened needs another. Only a repeat asks for it,
            // which limits the rate of epochs if no copy's disk works.
            let about = (Kind::Lost, assignment.epoch, None);
            let blocks_opening = assignment.founding && assignment.role == Role::Primary;
            let error = (blocks_opening && self.reports.sent.contains_key(&about))
                .then(|| "create_failed".to_owned());
            wanted.insert(about, Report { lost: true, error, ..report() });
        } else if self.is_set_back() && needs_copy {
            let error = Some(SET_BACK.to_owned());
            wanted.insert((Kind::Lost, assignment.epoch, None), Report { lost: true, error, ..report() });
        }
        wanted.extend(self.yield_report().map(|report| ((Kind::Yield, report.epoch, None), report)));
        if let Some(migration) = &assignment.migration {
            let about = |kind| (kind, assignment.epoch, Some((migration.id, migration.phase)));
            let (id, phase) = (Some(migration.id), Some(migration.phase));
            let report = || Report { migration: id, phase, ..Report::new(self.shard, assignment.epoch) };
            let broken = self.broken_migration(assignment);
            if self.has_completed_phase(assignment, migration.phase) {
                let copied = self.filled_bytes.filter(|_| migration.phase == Phase::Copying);
                let (bytes_done, bytes_total) = (copied, copied);
                wanted.insert(about(Kind::Done), Report { done: true, bytes_done, bytes_total, ..report() });
            } else if let Some(error) = broken {
                wanted.insert(about(Kind::Broken), Report { error: Some(error.to_owned()), ..report() });
            } else if let (Some(fill), Phase::Copying) = (&self.fill, migration.phase) {
                let (bytes_done, bytes_total) = (Some(fill.bytes_done()), fill.bytes_total());
                wanted.insert(about(Kind::Progress), Report { bytes_done, bytes_total, ..report() });
            }
        }
        wanted
    }

    /// Whether this node has durably completed its part of the migration phase.
    fn has_completed_phase(&self, assignment: &CurrentAssignment, phase: Phase) -> bool {
        let copy = self.copy.as_ref().filter(|copy| copy.adopted == assignment.epoch && self.ops.is_empty());
        let streamed = copy.filter(|copy| copy.follows(assignment.epoch));
        let is_target = assignment.migration_to(&self.node, &[phase]).is_some();
        match phase {
            // Without a stream the copy would begin to pull before the primary forwards writes to it.
            Phase::Preparing if is_target => streamed.is_some(),
            Phase::Preparing => self.forwards_to_target(assignment),
            Phase::Copying => is_target && streamed.is_some_and(|copy| copy.full),
            Phase::HandingOver => {
                let has_handed = self.lead.as_ref().is_some_and(|lead| lead.handed && lead.adopted);
                has_handed || self.can_hand_over_unadopted(assignment)
            }
            Phase::Queued | Phase::Admitting | Phase::Done | Phase::Aborted => false,
        }
    }

    fn forwards_to_target(&self, assignment: &CurrentAssignment) -> bool {
        let target = assignment.migration.as_ref().and_then(|migration| migration.target.as_ref());
        let (Some(lead), Some(target)) = (&self.lead, target) else { return false };
        let peer = lead.peers.get(&target.node).filter(|_| lead.epoch == assignment.epoch);
        peer.is_some_and(|peer| {
            peer.state == PeerState::Stream && !peer.is_silent(self.out.now_ms, &self.limits)
        })
    }

    /// Returns the error that forces a migration to start over after it has begun copying.
    fn broken_migration(&self, assignment: &CurrentAssignment) -> Option<&'static str> {
        let phases = [Phase::Copying, Phase::Admitting];
        let copy = self.copy.as_ref().filter(|copy| copy.adopted == assignment.epoch);
        let in_sync = assignment.in_sync.contains(&self.node);
        if assignment.migration_to(&self.node, &phases).is_some() && !in_sync {
            // A copy that has failed in the meantime is recreated when the migration starts over.
            let failed = self.copy.is_none() && self.ops.is_empty() && !self.is_unread();
            let broken = failed || copy.is_some_and(|copy| !copy.follows(assignment.epoch));
            let is_damaged = self.fill.as_ref().is_some_and(Fill::is_damaged);
            let why = if broken { Some("gap") } else { is_damaged.then_some("damaged_chunks") };
            return why.filter(|_| assignment.role == Role::Learner);
        }
        let lead = self.lead.as_ref().filter(|lead| lead.epoch == assignment.epoch)?;
        let (node, peer) =
            lead.peers.iter().find(|(node, _)| assignment.migration_to(node, &phases).is_some())?;
        let silent = peer.is_silent(self.out.now_ms, &self.limits) && !lead.in_sync.set().contains(node);
        silent.then_some("no_answer")
    }

    /// Proposes the in-sync set that this primary wants, if it differs from the committed one.
    pub(super) fn propose(&mut self) {
        // A copy that joins has promised nothing, and could be promoted next (`fencing.rs`, invariant 3).
        if self.is_bound() && !is_on(Mutant::ProposesDespitePromise) {
            return;
        }
        let minimum = self.minimum();
        let due_seal = self.due_seal();
        let is_failing = self.store_is_failing();
        let (Some(lead), Some(assignment), Some(copy)) = (&mut self.lead, &self.assignment, &self.copy)
        else {
            return;
        };
        let now_ms = self.out.now_ms;
        let desired = lead.desired(assignment, &self.node, copy.last(), minimum, now_ms, &self.limits);
        // Falling below the minimum starts an epoch that a failing store can't persist, as when all disks are full. Reads would stop.
        if is_failing && desired.len() < assignment.min_in_sync as usize {
            return;
        }
        let has_stopped = lead.handed || lead.yielding.to.is_some();
        let may_seal = desired == *lead.in_sync.set() && lead.in_sync.may_propose(now_ms);
        let seal = if may_seal { due_seal } else { None };
        if !lead.adopted || has_stopped || !(seal.is_some() || lead.in_sync.wants(&desired, now_ms)) {
            return;
        }
        if lead.in_sync.founding && !lead.is_initialized_by(&desired, &self.node) {
            return;
        }
        let incarnation = |node| assignment.copies.get(node).map(|member| member.incarnation);
        let member =
            |node| incarnation(node).map(|i| InSyncMember { node: Clone::clone(node), incarnation: i });
        let members: Vec<InSyncMember> = desired.iter().filter_map(member).collect();
        // A member has left the assignment, so its incarnation is unknown. The next assignment updates the
        // set.
        if members.len() != desired.len() {
            return;
        }
        let mut body = Report::new(self.shard, assignment.epoch);
        body.in_sync_set = Some(InSyncProposal { if_version: lead.in_sync.version(), members });
        body.seal = seal;
        let id = self.out.report(body);
        if seal.is_some() {
            lead.in_sync.propose_seal(id);
        } else {
            lead.in_sync.propose(desired, id);
        }
    }
}
