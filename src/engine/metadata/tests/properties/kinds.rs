//! Lists every kind of command, and tracks which have taken effect.
//!
//! The patterns form exhaustive matches. A new command therefore doesn't compile until it has a kind here, and the
//! kind doesn't compile until `operations.rs` generates it.

use std::collections::BTreeSet;

use crate::engine::metadata::brought::BroughtCommand;
use crate::engine::metadata::collections::CollectionCommand;
use crate::engine::metadata::integrity::IntegrityChange;
use crate::engine::metadata::slow_nodes::SlowNodeCommand;
use crate::engine::metadata::*;

/// Defines an enum with a variant for each pattern, and the command version that introduced it. `names_of` recognizes the kinds that
/// have no pattern. The pattern after `except` matches values that belong to no kind of this enum.
macro_rules! kinds {
    ($name:ident of $type:ty $([except $other:pat])?: $($kind:ident, $since:literal $(= $pattern:pat)?,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum $name { $($kind),* }

        impl $name {
            pub(super) fn up_to(version: u32) -> impl Iterator<Item = Self> {
                let all = [$((Self::$kind, $since)),*].into_iter();
                all.filter(move |(_, since)| *since <= version).map(|(kind, _)| kind)
            }

            pub(super) fn of(value: &$type) -> Self {
                match value {
                    $($($pattern => Self::$kind,)?)*
                    $($other => unreachable!("{value:?} is no {}", stringify!($name)),)?
                }
            }
        }
    };
}

kinds! { Kind of Command:
    Basic, 1 = Command::Bootstrap { .. }
        | Command::Replayed(Replayed::Register(_))
        | Command::PatchNode { .. }
        | Command::DeleteNode { .. }
        | Command::SetIntent { wish: Wish::Drain | Wish::EndDrain | Wish::Maintain { .. } | Wish::EndMaintenance, .. }
        | Command::Coordinate { .. }
        | Command::Reports { .. }
        | Command::Migrate { .. }
        | Command::CancelMigration { .. }
        | Command::ForcePrimary { .. }
        | Command::SetPolicy { .. }
        | Command::SetPaused { .. }
        | Command::Resume(_)
        | Command::Refuse { .. }
        | Command::SetDay(_)
        | Command::Secure { .. },
    RecordMembers, 5 = Command::RecordMembers(_),
    Recovery, 5 = Command::Recovery(_),
    RaiseCheckpoints, 5 = Command::RaiseCheckpoints(_),
    SetWithoutQuorum, 6 = Command::Replayed(Replayed::SetWithoutQuorum { .. }),
    SetSettings, 7 = Command::Settings(SettingsCommand::Set { .. }),
    Split, 7 = Command::Split(_),
    CoordinateStops, 8,
    Integrity, 8 = Command::Integrity(_),
    Collection, 9 = Command::Collection(_)
        | Command::Replayed(
            Replayed::RegisterCollections { .. }
            | Replayed::RegisterKind { .. }
            | Replayed::RegisterPartitions { .. }
            | Replayed::EnableCollections { .. }
            | Replayed::EnablePartitions { .. }
        ),
    RecordStart, 10 = Command::RecordStart(_),
    SettleTimeout, 11 = Command::SettleTimeout(_),
    SetAside, 11 = Command::SlowNode(SlowNodeCommand::SetAside { .. }),
    Readmit, 11 = Command::SlowNode(SlowNodeCommand::Readmit { .. }),
    GrantMaintenance, 11 = Command::GrantMaintenance(_),
    SetIntents, 13 = Command::SetIntents(_),
    RegisterNode, 11 = Command::RegisterNode(_),
    TakeOver, 11 = Command::TakeOver(_),
    RecordBrought, 11 = Command::Brought(BroughtCommand::Record { .. }),
    StoresListed, 11 = Command::Brought(BroughtCommand::Listed(_)),
    ForgetBrought, 11 = Command::Brought(BroughtCommand::Forget { .. }),
    DiscardBrought, 11 = Command::Brought(BroughtCommand::Discard { .. }),
    EditLabels, 13 = Command::EditLabels(_),
}

kinds! { CommandKind of Command [except _]:
    Found, 1 = Command::Bootstrap { first_tokens: None, .. },
    Register, 1 = Command::Replayed(Replayed::Register(_)),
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
    FoundSecure, 3 = Command::Bootstrap { first_tokens: Some(_), .. },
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
    Move, 13 = SecurityChange::Move(_),
    FinishMove, 13 = SecurityChange::FinishMove,
    Deny, 13 = SecurityChange::Deny(_),
    Readmit, 13 = SecurityChange::Readmit(..),
    ReplaceGossipKey, 13 = SecurityChange::ReplaceGossipKey,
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
    RegisterKind, 10,
    RegisterPartitions, 10,
    EnablePartitions, 10,
    Register, 9,
    Enable, 9,
    CreateToken, 9 = CollectionCommand::CreateToken { .. },
}

fn name<K: std::fmt::Debug>(kind: K) -> String {
    format!("{}::{kind:?}", std::any::type_name::<K>().rsplit("::").next().unwrap())
}

/// Returns the names of the command's kind, and of its parts' kinds.
fn names_of(command: &Command) -> Vec<String> {
    let has_stops = matches!(command, Command::Coordinate { stopped, .. } if !stopped.is_empty());
    let kind = if has_stops { Kind::CoordinateStops } else { Kind::of(command) };
    let mut names = vec![name(kind)];
    if kind == Kind::Basic {
        names.push(name(CommandKind::of(command)));
    }
    // The effects of a larger batch don't show which change had them.
    if let Some([change]) = command.changes() {
        names.push(name(ChangeKind::of(change)));
    }
    match command {
        Command::Secure { change } => names.push(name(SecurityKind::of(change))),
        Command::Resume(resume) => names.extend(resume.choices.iter().map(ChoiceKind::of).map(name)),
        Command::Recovery(command) => names.push(name(RecoveryKind::of(command))),
        Command::Split(command) => names.push(name(SplitKind::of(command))),
        Command::Integrity(change) => names.push(name(IntegrityKind::of(change))),
        Command::Collection(command) => names.push(name(CollectionKind::of(command))),
        Command::Replayed(Replayed::RegisterCollections { .. }) => names.push(name(CollectionKind::Register)),
        Command::Replayed(Replayed::RegisterKind { .. }) => names.push(name(CollectionKind::RegisterKind)),
        Command::Replayed(Replayed::RegisterPartitions { .. }) => {
            names.push(name(CollectionKind::RegisterPartitions))
        }
        Command::Replayed(Replayed::EnableCollections { .. }) => names.push(name(CollectionKind::Enable)),
        Command::Replayed(Replayed::EnablePartitions { .. }) => {
            names.push(name(CollectionKind::EnablePartitions))
        }
        // The others have no parts, so their kind says all.
        _ => {}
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

    pub(in crate::engine::metadata::tests) fn note(&mut self, command: &Command, effects: &Effects) {
        // Any entry that raises the command version changes the state, whatever its command does.
        let is_upgrade =
            effects.rows.contains(&RowId::CommandVersion) && !effects.changes.contains(&Modified::Founded);
        let took_effect = match &effects.outcome.result {
            Ok(_) => changes_state(effects) && !is_upgrade,
            // The rejection is all that this command is for.
            Err(_) => matches!(command, Command::Refuse { .. }),
        };
        if took_effect {
            names_of(command).iter().for_each(|name| _ = self.missing.remove(name));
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
