//! Lists every kind of operation, and tracks which have taken effect.
//!
//! The patterns form exhaustive matches. A new command therefore doesn't compile until it has a kind here, and the
//! kind doesn't compile until `operations.rs` generates it.

use std::collections::BTreeSet;

use crate::engine::metadata::brought::BroughtCommand;
use crate::engine::metadata::collections::CollectionCommand;
use crate::engine::metadata::integrity::IntegrityChange;
use crate::engine::metadata::slow_nodes::SlowNodeCommand;
use crate::engine::metadata::*;

/// Defines an enum with a variant for each pattern, and the command version that introduced it.
macro_rules! kinds {
    ($name:ident of $type:ty: $($kind:ident, $since:literal = $pattern:pat,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum $name { $($kind),* }

        impl $name {
            pub(super) fn up_to(version: u32) -> impl Iterator<Item = Self> {
                let all = [$((Self::$kind, $since)),*].into_iter();
                all.filter(move |(_, since)| *since <= version).map(|(kind, _)| kind)
            }

            pub(super) fn of(value: &$type) -> Self {
                match value { $($pattern => Self::$kind),* }
            }
        }
    };
}

kinds! { Kind of Op:
    Command, 1 = Op::Command(_),
    RecordMembers, 5 = Op::RecordMembers(_),
    Recovery, 5 = Op::Recovery(_),
    RaiseCheckpoints, 5 = Op::RaiseCheckpoints(_),
    SetWithoutQuorum, 6 = Op::Settings(SettingsCommand::SetWithoutQuorum { .. }),
    SetSettings, 7 = Op::Settings(SettingsCommand::Set { .. }),
    Split, 7 = Op::Split(_),
    CoordinateStops, 8 = Op::CoordinateStops(_),
    Integrity, 8 = Op::Integrity(_),
    Collection, 9 = Op::Collection(_),
    RecordStart, 10 = Op::RecordStart(_),
    SettleTimeout, 11 = Op::SettleTimeout(_),
    SetAside, 11 = Op::SlowNode(SlowNodeCommand::SetAside { .. }),
    Readmit, 11 = Op::SlowNode(SlowNodeCommand::Readmit { .. }),
    GrantMaintenance, 11 = Op::GrantMaintenance(_),
    RegisterNode, 11 = Op::RegisterNode(_),
    TakeOver, 11 = Op::TakeOver(_),
    RecordBrought, 11 = Op::Brought(BroughtCommand::Record { .. }),
    StoresListed, 11 = Op::Brought(BroughtCommand::Listed(_)),
    ForgetBrought, 11 = Op::Brought(BroughtCommand::Forget { .. }),
    DiscardBrought, 11 = Op::Brought(BroughtCommand::Discard { .. }),
}

kinds! { CommandKind of Command:
    Found, 1 = Command::Found { .. },
    Register, 1 = Command::Register(_),
    PatchNode, 1 = Command::PatchNode { .. },
    DeleteNode, 1 = Command::DeleteNode { .. },
    Drain, 1 = Command::SetIntent { wish: Wish::Drain, .. },
    EndDrain, 1 = Command::SetIntent { wish: Wish::EndDrain, .. },
    Maintain, 1 = Command::SetIntent { wish: Wish::Maintain { .. }, .. },
    EndMaintenance, 1 = Command::SetIntent { wish: Wish::EndMaintenance, .. },
    Coordinate, 1 = Command::Coordinate { .. },
    Reports, 1 = Command::Reports { .. },
    Migrate, 1 = Command::Migrate { .. },
    CancelMigration, 1 = Command::CancelMigration { .. },
    ForcePrimary, 1 = Command::ForcePrimary { .. },
    SetPolicy, 1 = Command::SetPolicy { .. },
    SetPaused, 1 = Command::SetPaused { .. },
    Resume, 1 = Command::Resume(_),
    Refuse, 1 = Command::Refuse { .. },
    SetDay, 3 = Command::SetDay(_),
    FoundSecure, 3 = Command::FoundSecure { .. },
    Secure, 3 = Command::Secure { .. },
}

kinds! { ChangeKind of Change:
    Down, 1 = Change::Down { .. },
    Alive, 1 = Change::Alive { .. },
    Failover, 1 = Change::Failover { .. },
    Assign, 1 = Change::Assign { .. },
    Migrate, 1 = Change::Migrate(_),
    Start, 1 = Change::Step { step: Step::Start, .. },
    CutOver, 1 = Change::Step { step: Step::CutOver, .. },
    TakeBack, 1 = Change::Step { step: Step::TakeBack { .. }, .. },
    Abort, 1 = Change::Step { step: Step::Abort { .. }, .. },
    Retire, 1 = Change::Retire { .. },
    Drained, 1 = Change::Drained { .. },
    MaintenanceOver, 1 = Change::MaintenanceOver { .. },
}

kinds! { ChoiceKind of Choice:
    Lead, 1 = Choice::Lead { .. },
    Found, 1 = Choice::Found { .. },
}

kinds! { SecurityKind of SecurityChange:
    Begin, 3 = SecurityChange::Begin(_),
    CreateToken, 3 = SecurityChange::CreateToken(_),
    RevokeToken, 3 = SecurityChange::RevokeToken(_),
    RecordKey, 3 = SecurityChange::RecordKey(..),
    ClearKey, 3 = SecurityChange::ClearKey(_),
    Enforce, 3 = SecurityChange::Enforce(_),
    RetireBefore, 3 = SecurityChange::RetireBefore(_),
}

kinds! { RecoveryKind of RecoveryCommand:
    RaiseGeneration, 5 = RecoveryCommand::RaiseGeneration(_),
    EpochSeen, 5 = RecoveryCommand::EpochSeen(_),
    Adopt, 5 = RecoveryCommand::Adopt(_),
    Await, 5 = RecoveryCommand::Await(_),
    StoreKept, 5 = RecoveryCommand::StoreKept { .. },
    Secure, 5 = RecoveryCommand::Secure(_),
    RosterSeen, 5 = RecoveryCommand::RosterSeen(_),
    CompareRoster, 5 = RecoveryCommand::CompareRoster { .. },
    Labels, 10 = RecoveryCommand::Labels { .. },
}

kinds! { SplitKind of SplitCommand:
    Queue, 7 = SplitCommand::Queue { .. },
    QueuePartitioned, 10 = SplitCommand::QueuePartitioned { .. },
    Start, 7 = SplitCommand::Step { step: SplitStep::Start, .. },
    Requeue, 7 = SplitCommand::Step { step: SplitStep::Requeue, .. },
    Cut, 7 = SplitCommand::Step { step: SplitStep::Cut, .. },
    Cancel, 7 = SplitCommand::Cancel { .. },
    Restore, 7 = SplitCommand::Restore(_),
}

kinds! { IntegrityKind of IntegrityChange:
    Verify, 8 = IntegrityChange::Verify { .. },
    Compact, 11 = IntegrityChange::Compact { .. },
    Resolve, 13 = IntegrityChange::Resolve { .. },
    Finish, 8 = IntegrityChange::Finish { .. },
    Record, 8 = IntegrityChange::Record { .. },
}

kinds! { CollectionKind of CollectionCommand:
    Create, 9 = CollectionCommand::Create(_),
    Update, 9 = CollectionCommand::Update { .. },
    ReleaseDefault, 10 = CollectionCommand::ReleaseDefault(_),
    RecordBackup, 10 = CollectionCommand::RecordBackup { .. },
    BeginDataRestore, 13 = CollectionCommand::BeginDataRestore { .. },
    EndDataRestores, 13 = CollectionCommand::EndDataRestores { .. },
    SetAliases, 9 = CollectionCommand::SetAliases(_),
    Drop, 9 = CollectionCommand::Drop { .. },
    Undrop, 9 = CollectionCommand::Undrop { .. },
    Purge, 9 = CollectionCommand::Purge { .. },
    PurgeOrphan, 9 = CollectionCommand::PurgeOrphan { .. },
    Restore, 9 = CollectionCommand::Restore(_),
    RestorePurges, 10 = CollectionCommand::RestorePurges(_),
    RegisterKind, 10 = CollectionCommand::RegisterKind { .. },
    RegisterPartitions, 10 = CollectionCommand::RegisterPartitions { .. },
    EnablePartitions, 10 = CollectionCommand::EnablePartitions { .. },
    Register, 9 = CollectionCommand::Register { .. },
    Enable, 9 = CollectionCommand::Enable { .. },
    CreateToken, 9 = CollectionCommand::CreateToken { .. },
}

fn name<K: std::fmt::Debug>(kind: K) -> String {
    format!("{}::{kind:?}", std::any::type_name::<K>().rsplit("::").next().unwrap())
}

/// Returns the names of the operation's kind, and of its parts' kinds.
fn names_of(op: &Op) -> Vec<String> {
    let mut names = vec![name(Kind::of(op))];
    names.extend(op.as_command().map(CommandKind::of).map(name));
    // The effects of a larger batch don't show which change had them.
    if let Some([change]) = op.changes() {
        names.push(name(ChangeKind::of(change)));
    }
    match op {
        Op::Command(Command::Secure { change }) => names.push(name(SecurityKind::of(change))),
        Op::Command(Command::Resume(resume)) => {
            names.extend(resume.choices.iter().map(ChoiceKind::of).map(name))
        }
        Op::Recovery(command) => names.push(name(RecoveryKind::of(command))),
        Op::Split(command) => names.push(name(SplitKind::of(command))),
        Op::Integrity(change) => names.push(name(IntegrityKind::of(change))),
        Op::Collection(command) => names.push(name(CollectionKind::of(command))),
        Op::Command(_)
        | Op::RecordMembers(_)
        | Op::RecordStart(_)
        | Op::SettleTimeout(_)
        | Op::SlowNode(_)
        | Op::GrantMaintenance(_)
        | Op::RegisterNode(_)
        | Op::TakeOver(_)
        | Op::Brought(_)
        | Op::RaiseCheckpoints(_)
        | Op::CoordinateStops(_)
        | Op::Settings(_) => {}
    }
    names
}

/// Returns whether an entry changed more than the log time and the cached outcomes.
fn changes_state(effects: &Effects) -> bool {
    effects.rows.iter().any(|row| !matches!(row, RowId::Head | RowId::Request(_)))
}

/// The kinds that have not yet been accepted with an effect on the state.
#[derive(Clone, Debug)]
pub(in crate::engine::metadata::tests) struct Coverage {
    missing: BTreeSet<String>,
}

impl Coverage {
    pub(in crate::engine::metadata::tests) fn of_version(version: u32) -> Self {
        let all = (Kind::up_to(version).map(name))
            .chain(CommandKind::up_to(version).map(name))
            .chain(ChangeKind::up_to(version).map(name))
            .chain(ChoiceKind::up_to(version).map(name))
            .chain(SecurityKind::up_to(version).map(name))
            .chain(RecoveryKind::up_to(version).map(name))
            .chain(SplitKind::up_to(version).map(name))
            .chain(IntegrityKind::up_to(version).map(name))
            .chain(CollectionKind::up_to(version).map(name));
        Self { missing: all.collect() }
    }

    pub(in crate::engine::metadata::tests) fn note(&mut self, op: &Op, effects: &Effects) {
        // Any entry that raises the command version changes the state, whatever its operation does.
        let is_upgrade =
            effects.rows.contains(&RowId::CommandVersion) && !effects.changes.contains(&Modified::Founded);
        let took_effect = match &effects.outcome.result {
            Ok(_) => changes_state(effects) && !is_upgrade,
            // The rejection is all that this command is for.
            Err(_) => matches!(op, Op::Command(Command::Refuse { .. })),
        };
        if took_effect {
            names_of(op).iter().for_each(|name| _ = self.missing.remove(name));
        }
    }

    pub(in crate::engine::metadata::tests) fn missing(&self) -> usize {
        self.missing.len()
    }

    /// Also counts the kinds that took effect in `other`.
    pub(super) fn with(&self, other: &Self) -> Self {
        Self { missing: &self.missing & &other.missing }
    }
}
