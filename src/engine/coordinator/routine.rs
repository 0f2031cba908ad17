//! The routine decisions: steps of splits, purges, and commits of what the leader has observed.
//!
//! Each decision compares an observation with the replicated state, and is due while they differ. So a failed
//! proposal needs no retry logic, and a new leader needs no hand-over.

use super::checkpoints::PendingCheckpoints;
use super::collections;
use super::damage::PendingDamage;
use super::peer_disks::PeerDisks;
use super::security::SecurityDirectory;
use super::splits::plan_split_steps;
use crate::engine::leader_view::{LeaderView, Now};
use crate::engine::metadata::integrity::IntegrityChange;
use crate::engine::metadata::members::{RecordMembers, SeenMembers};
use crate::engine::metadata::{Command, DayOffset, Metadata};

/// The most commands of one subject in a decision. They are proposed in turn, so more would delay the next
/// decision, whose record of fenced nodes a prompt failover needs.
const MAX_PER_SUBJECT: usize = 16;

/// What the leader has observed and has yet to commit. The data nodes' reports themselves are in the [`LeaderView`].
#[derive(Debug, Default)]
pub struct Observed {
    pub(crate) checkpoints: PendingCheckpoints,
    pub(super) damage: PendingDamage,
    pub(crate) local: LocalFacts,
    pub(super) peer_disks: PeerDisks,
    /// Counts the routine decisions, so that expensive checks can take turns.
    pub(crate) round: usize,
}

/// What the leader reads from its own process before each routine decision.
#[derive(Debug, Default)]
pub(crate) struct LocalFacts {
    /// Raft's membership. `None` while it is being changed.
    pub(crate) members: Option<SeenMembers>,
    /// The offset between log time and the wall clock, if the committed one is wrong.
    pub(crate) clock_offset: Option<DayOffset>,
    /// `None` without `--security-dir` and `--trust`.
    pub(crate) security: Option<SecurityDirectory>,
}

impl Observed {
    /// Forgets what heartbeats have reported, because another leader may have received later ones.
    pub(crate) fn forget_reports(&mut self) {
        self.damage = PendingDamage::default();
    }

    /// Records that `command` was applied. A rejection counts too, since proposing it again would not help.
    pub(crate) fn observe_applied(&mut self, command: &Command, now: Now) {
        match command {
            Command::RaiseCheckpoints(batch) => self.checkpoints.observe_applied(batch, now.boot_ms),
            Command::Integrity(IntegrityChange::Record { node, incarnation, copies }) => {
                self.damage.observe_recorded(node, *incarnation, copies);
            }
            _ => {}
        }
    }
}

/// Returns the commands that are due.
pub(super) fn due(state: &Metadata, view: &LeaderView, observed: &Observed, now: Now) -> Vec<Command> {
    let Observed {
        checkpoints,
        damage,
        round,
        peer_disks: _,
        local: LocalFacts { members, clock_offset, security },
    } = observed;
    let mut commands = Vec::new();
    // First, since it goes stale if an operator changes the membership meanwhile.
    let members = members.clone().and_then(|seen| RecordMembers::due(state, seen, Vec::new()));
    commands.extend(members.map(Command::RecordMembers));
    commands.extend(clock_offset.map(Command::SetDay));
    commands.extend(security.as_ref().and_then(|directory| directory.due(state)));
    commands.extend(view.liveness.plan_settlement(state, now.boot_ms).map(Command::SettleTimeout));
    commands.extend(checkpoints.batch(now.boot_ms).map(Command::RaiseCheckpoints));
    commands.extend(plan_split_steps(state, view, now).into_iter().take(MAX_PER_SUBJECT).map(Command::Split));
    commands.extend(damage.due(state, view, *round, now).take(MAX_PER_SUBJECT).map(Command::Integrity));
    commands.extend(
        collections::due(state, view, now).into_iter().take(MAX_PER_SUBJECT).map(Command::Collection),
    );
    commands
}
