//! The valid results of a migration, for each cell of the migration fault table.
//!
//! The rules are from verify/README.md, "Faults of migrations":
//! - Faults of control nodes, and duplicate or late reports, don't change the result.
//! - A participant that restarts in time resets the migration to `preparing`.
//! - The leader may suspect a restarting primary and replace it. The restart then counts as the primary's death.
//! - A participant that is declared down aborts the migration. From `handing_over` on, the migration aborts only if the target is
//!   unfit.
//!
//! Where both results are valid, two correct outcomes race: the expiry of the old primary's lease completes the hand-over, and
//! declaring the target down reverts it.
//!
//! A wiped target can register as soon as its old lease expires, which is also when the leader declares it down. Either may
//! happen first. The migration completes only if the target was never declared down.

use super::{Cell, End, Fault, Kind, Races, Stage};

const DONE: &[End] = &[End::Done];
const ABORTED: &[End] = &[End::Aborted];
const EITHER: &[End] = &[End::Done, End::Aborted];

/// Returns the valid results of a cell.
#[must_use]
pub fn expected(cell: Cell, races: Races) -> &'static [End] {
    if cell.kind == Kind::Split {
        return of_split(cell);
    }
    after_prompt_detection(cell, races).unwrap_or_else(|| by_fault(cell, races.target_was_down))
}

/// Returns the valid results of a split. It outlasts the failure of any node, and nothing undoes a committed cut.
fn of_split(Cell { stage, fault, .. }: Cell) -> &'static [End] {
    match (stage, fault) {
        (Stage::Queued | Stage::Dividing, Fault::Cancelled) => ABORTED,
        // The leader cancels the split if it learns that a node can't build the halves. Otherwise the split waits for the copy.
        (Stage::Queued | Stage::Dividing, Fault::TargetDiskFull)
        | (Stage::Dividing, Fault::TargetDamaged) => EITHER,
        _ => DONE,
    }
}

/// Returns the valid results if the cluster reacted to a killed node before its lease expired, and that changes the results.
fn after_prompt_detection(Cell { kind, stage, fault }: Cell, races: Races) -> Option<&'static [End]> {
    let as_if = |fault| Some(by_fault(Cell { kind, stage, fault }, races.target_was_down));
    match fault {
        _ if stage.is_cleaning() => None,
        // With `ReportOfOldRun`, the primary restarts if it sent the phase's report.
        Fault::PrimaryRestarts | Fault::ReportOfOldRun if races.primary_was_suspected => {
            as_if(Fault::PrimaryGone)
        }
        Fault::BothRestart if races.primary_was_suspected => as_if(Fault::BothGone),
        // The promotion starts only if the target is back in sync when a slot becomes free.
        Fault::TargetRestarts | Fault::BothRestart if races.target_was_dropped => Some(EITHER),
        _ => None,
    }
}

/// Returns the valid results otherwise. `target_was_down` is whether the target was declared down before the migration ended.
fn by_fault(Cell { kind, stage, fault }: Cell, target_was_down: bool) -> &'static [End] {
    match (stage, fault) {
        (Stage::CleaningDone, _) => DONE,
        (Stage::CleaningAborted, _) => ABORTED,
        // A replica without space for a write leaves the in-sync set, and then can't be promoted. If no write arrives, it stays
        // in sync.
        (Stage::Queued, Fault::TargetDiskFull) if kind == Kind::Promote => EITHER,
        (
            _,
            Fault::Nothing
            | Fault::PrimaryRestarts
            | Fault::BothRestart
            | Fault::SourceRestarts
            | Fault::SourceGone
            | Fault::SourcePaused
            | Fault::SourceDrained
            | Fault::LeaderKilled
            | Fault::MajorityKilled
            | Fault::AllControlKilled
            | Fault::LeaderCutOff
            | Fault::ReportTwice
            | Fault::ReportLate
            | Fault::ReportOfOldRun
            | Fault::MovesPaused
            | Fault::TargetDiskFull,
        ) => DONE,
        // It is too late to cancel.
        (Stage::HandingOver, Fault::Cancelled) => DONE,
        (_, Fault::Cancelled) => ABORTED,
        // Losing the old primary only speeds up the hand-over. In a promotion, the failover picks the target anyway.
        (Stage::HandingOver, Fault::PrimaryGone | Fault::PrimaryPaused) => DONE,
        (_, Fault::PrimaryGone | Fault::PrimaryPaused) if kind == Kind::Promote => DONE,
        (_, Fault::PrimaryGone | Fault::PrimaryPaused) => ABORTED,
        (_, Fault::TargetRestarts) => DONE,
        (
            Stage::HandingOver,
            Fault::TargetGone
            | Fault::TargetPaused
            | Fault::TargetWiped
            | Fault::TargetDamaged
            | Fault::BothGone
            | Fault::BothPaused,
        ) => EITHER,
        // Either the target returned in time and its copy is created again, or the leader had just stopped waiting for it.
        (_, Fault::TargetWiped) if kind != Kind::Promote && !target_was_down => EITHER,
        // The primary may be declared down first, so that the target takes over before it is declared down too.
        (_, Fault::BothGone | Fault::BothPaused) if kind == Kind::Promote => EITHER,
        (
            _,
            Fault::TargetGone
            | Fault::TargetPaused
            | Fault::TargetWiped
            | Fault::BothGone
            | Fault::BothPaused,
        ) => ABORTED,
        // A promotion can't give the primary role to a damaged copy. Any other target creates its copy again.
        (Stage::Queued, Fault::TargetDamaged) => ABORTED,
        (_, Fault::TargetDamaged) => DONE,
        // The target accepts no new copies. A migration that has already started completes, and the copy is moved again
        // afterward.
        (Stage::Queued, Fault::TargetDrained | Fault::TargetInMaintenance) if kind != Kind::Promote => {
            ABORTED
        }
        (_, Fault::TargetDrained | Fault::TargetInMaintenance) => DONE,
    }
}
