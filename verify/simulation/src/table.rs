//! The fault table: tests every fault in every phase of a migration or split, with one run per cell.
//!
//! A [`Cell`] names a kind of migration, a phase and a fault. The module `rig` drives a small cluster with clients into that
//! phase, and keeps it there by holding back the reports that would end the phase. It then injects the fault, and lets the
//! cluster settle. Meanwhile the module `witness` checks each committed state. [`expected`] defines the valid results.
//! [`print`](mod@print) runs all cells and prints the table as Markdown.
//!
//! Every cell must keep the guarantees of docs/concepts/guarantees.md, leave no metadata or file behind, and have a
//! linearizable history.
//!
//! Invariant: a cell's run depends only on its name and the seed.
//!
//! Caveats: each cell has one fault; the random runs of [`crate::plan`] cover combinations. The fault is injected at one point
//! per phase: after the phase was committed and a report that would end it was sent.

pub mod expected;
mod inject;
mod parties;
pub mod print;
mod rest;
mod rig;
mod split;
#[cfg(test)]
mod tests;
mod witness;

use std::fmt;

use ruvector_cluster_check::Violation;
use ruvector_cluster_protocol::wire::MigrationKind;

pub use rig::run;

/// The kind of migration, or a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Moves the primary's copy and role to a node without a copy.
    MovePrimary,
    /// Moves a replica's copy to a node without a copy.
    MoveReplica,
    /// Transfers the primary role to a replica.
    Promote,
    /// Adds a fourth copy.
    Add,
    /// Removes a replica's copy.
    Remove,
    /// Splits the shard.
    Split,
}

/// The stage of the migration at which the fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Waiting for a slot that another migration holds. A split waits for a migration of its shard.
    Queued,
    /// `preparing`.
    Preparing,
    /// `copying`.
    Copying,
    /// `admitting`.
    Admitting,
    /// `handing_over`.
    HandingOver,
    /// Done, but the source's copy is not deleted yet.
    CleaningDone,
    /// Cancelled during copying, but the target's copy is not deleted yet.
    CleaningAborted,
    /// The nodes build the halves of a split.
    Dividing,
    /// The cut is committed, but no node has made it.
    Committed,
    /// Each node has the split-off copy, and still has the undivided one.
    HalfCut,
}

/// Declares an enum whose variants have human-readable names.
macro_rules! named {
    ($(#[doc = $about:literal])* $of:ident { $($(#[doc = $doc:literal])* $name:ident = $text:literal,)* }) => {
        $(#[doc = $about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $of {
            $($(#[doc = $doc])* $name,)*
        }

        impl $of {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the human-readable name.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

named! {
    /// The fault to inject.
    Fault {
        /// No fault: the baseline, which shows that the migration succeeds.
        Nothing = "nothing",
        /// The primary is killed, and restarted within its lease.
        PrimaryRestarts = "primary killed, restarted",
        /// The primary is killed permanently.
        PrimaryGone = "primary killed for good",
        /// The primary is paused for longer than its lease, then resumed.
        PrimaryPaused = "primary paused beyond its lease",
        /// The target is killed, and restarted within its lease.
        TargetRestarts = "target killed, restarted",
        /// The target is killed permanently.
        TargetGone = "target killed for good",
        /// The target is paused for longer than its lease, then resumed.
        TargetPaused = "target paused beyond its lease",
        /// The primary and the target are killed, and restarted within their leases.
        BothRestart = "primary and target killed, restarted",
        /// The primary and the target are killed permanently.
        BothGone = "primary and target killed for good",
        /// The primary and the target are paused for longer than their leases, then resumed.
        BothPaused = "primary and target paused beyond their leases",
        /// The source replica is killed, and restarted within its lease.
        SourceRestarts = "source replica killed, restarted",
        /// The source replica is killed permanently.
        SourceGone = "source replica killed for good",
        /// The source replica is paused for longer than its lease, then resumed.
        SourcePaused = "source replica paused beyond its lease",
        /// The Raft leader loses power, and restarts after another leader is elected.
        LeaderKilled = "leader killed, restarted",
        /// Two of the three control nodes lose power, and restart.
        MajorityKilled = "a majority of the control nodes killed, restarted",
        /// All control nodes lose power for longer than a lease.
        AllControlKilled = "all control nodes killed, restarted",
        /// The leader is partitioned from all other machines.
        LeaderCutOff = "leader cut off from the rest",
        /// The target comes back with an empty disk.
        TargetWiped = "target's store lost, a new one in its place",
        /// The target's copy fails.
        TargetDamaged = "target's copy damaged",
        /// The report that ends the phase arrives three times.
        ReportTwice = "the phase's report repeated at once",
        /// The report that ended the phase is replayed after the migration has ended.
        ReportLate = "the phase's report repeated after the end",
        /// The phase's report arrives after its sender has restarted with a new incarnation.
        ReportOfOldRun = "the phase's report after its sender's restart",
        /// An operator cancels the migration.
        Cancelled = "cancelled by an operator",
        /// An operator drains the target.
        TargetDrained = "target drained",
        /// An operator drains the source.
        SourceDrained = "source drained",
        /// An operator puts the target into maintenance.
        TargetInMaintenance = "target in maintenance",
        /// An operator pauses automatic migrations.
        MovesPaused = "automatic migrations paused",
        /// The target's disk is full for a while.
        TargetDiskFull = "target's disk full for a while",
    }
}

/// How a migration ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// It completed.
    Done,
    /// It had no effect.
    Aborted,
}

/// One cell of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    /// The kind of migration.
    pub kind: Kind,
    /// The stage at which the fault is injected.
    pub stage: Stage,
    /// The fault.
    pub fault: Fault,
}

/// The outcomes of races between a fault and its detection, before the migration ended. The valid results depend on them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Races {
    /// The target was declared down.
    pub target_was_down: bool,
    /// The target of a queued promotion left the in-sync set.
    pub target_was_dropped: bool,
    /// The leader suspected the primary, and replaced it before declaring it down.
    pub primary_was_suspected: bool,
}

/// The result of a cell.
#[derive(Clone, Debug)]
pub struct CellReport {
    /// The cell.
    pub cell: Cell,
    /// How the migration ended, or `None` if it never ended or never started.
    pub end: Option<End>,
    /// What the cluster noticed of the fault before the migration ended.
    pub races: Races,
    /// The migration's `error` field.
    pub error: Option<String>,
    /// How often the migration was reset to `preparing`.
    pub attempts: u32,
    /// All violations.
    pub violations: Vec<Violation>,
    /// A hash of all events.
    pub trace: u64,
    /// Milliseconds of virtual time.
    pub simulated_ms: u64,
}

impl Kind {
    /// All kinds.
    pub const ALL: &[Self] =
        &[Self::MovePrimary, Self::MoveReplica, Self::Promote, Self::Add, Self::Remove, Self::Split];

    /// Returns the human-readable name.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::MovePrimary => "move of the primary",
            Self::MoveReplica => "move of a replica",
            Self::Promote => "promotion",
            Self::Add => "new copy",
            Self::Remove => "removal of a copy",
            Self::Split => "split",
        }
    }

    /// Returns the API's kind of migration to request, or `None` for a split.
    #[must_use]
    pub const fn asked(self) -> Option<MigrationKind> {
        Some(match self {
            Self::MovePrimary | Self::MoveReplica => MigrationKind::Move,
            Self::Promote => MigrationKind::Promote,
            Self::Add => MigrationKind::Add,
            Self::Remove => MigrationKind::Remove,
            Self::Split => return None,
        })
    }

    /// Returns the stages at which a fault can be injected into this kind of migration.
    #[must_use]
    pub const fn stages(self) -> &'static [Stage] {
        use Stage::{Admitting, CleaningAborted, CleaningDone, Copying, HandingOver, Preparing, Queued};
        match self {
            Self::MovePrimary => {
                &[Queued, Preparing, Copying, Admitting, HandingOver, CleaningDone, CleaningAborted]
            }
            Self::MoveReplica => &[Queued, Preparing, Copying, Admitting, CleaningDone, CleaningAborted],
            Self::Add => &[Queued, Preparing, Copying, Admitting, CleaningAborted],
            Self::Promote => &[Queued, HandingOver],
            Self::Remove => &[Queued, CleaningDone],
            Self::Split => &[Queued, Stage::Dividing, Stage::Committed, Stage::HalfCut],
        }
    }
}

impl Stage {
    /// Returns the human-readable name.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Preparing => "preparing",
            Self::Copying => "copying",
            Self::Admitting => "admitting",
            Self::HandingOver => "handing over",
            Self::CleaningDone => "clean-up after done",
            Self::CleaningAborted => "clean-up after aborted",
            Self::Dividing => "dividing",
            Self::Committed => "cut committed",
            Self::HalfCut => "cut half made",
        }
    }

    /// Whether the cut of a split is committed when the fault is injected.
    #[must_use]
    pub const fn is_cutting(self) -> bool {
        matches!(self, Self::Committed | Self::HalfCut)
    }

    /// Whether the migration has already ended when the fault is injected.
    #[must_use]
    pub const fn is_cleaning(self) -> bool {
        matches!(self, Self::CleaningDone | Self::CleaningAborted)
    }
}

impl Fault {
    /// Whether the fault applies to this kind of migration at this stage.
    #[must_use]
    pub fn can_befall(self, kind: Kind, stage: Stage) -> bool {
        let has_target = kind != Kind::Remove;
        // The target has a copy from `preparing` on. In a promotion or split, it has one from the start.
        let target_has_copy = match stage {
            Stage::Queued => matches!(kind, Kind::Promote | Kind::Split),
            Stage::CleaningAborted => false,
            Stage::Preparing
            | Stage::Copying
            | Stage::Admitting
            | Stage::HandingOver
            | Stage::CleaningDone
            | Stage::Dividing
            | Stage::Committed
            | Stage::HalfCut => has_target,
        };
        match self {
            Self::TargetRestarts
            | Self::TargetGone
            | Self::TargetPaused
            | Self::BothRestart
            | Self::BothGone
            | Self::BothPaused
            | Self::TargetWiped
            | Self::TargetDrained
            | Self::TargetInMaintenance
            | Self::TargetDiskFull => has_target,
            Self::TargetDamaged => target_has_copy,
            Self::SourceRestarts | Self::SourceGone | Self::SourcePaused => {
                matches!(kind, Kind::MoveReplica | Kind::Remove)
            }
            Self::SourceDrained => kind != Kind::Add,
            // Neither a queued migration nor a split waits for a report.
            Self::ReportTwice | Self::ReportLate | Self::ReportOfOldRun => {
                stage != Stage::Queued && kind != Kind::Split
            }
            Self::Nothing
            | Self::PrimaryRestarts
            | Self::PrimaryGone
            | Self::PrimaryPaused
            | Self::LeaderKilled
            | Self::MajorityKilled
            | Self::AllControlKilled
            | Self::LeaderCutOff
            | Self::Cancelled
            | Self::MovesPaused => true,
        }
    }
}

impl Cell {
    /// Returns all cells, in the order in which they are printed.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let mut cells = Vec::new();
        for &kind in Kind::ALL {
            for &fault in Fault::ALL {
                let stages = kind.stages().iter().filter(|stage| fault.can_befall(kind, **stage));
                cells.extend(stages.map(|&stage| Self { kind, stage, fault }));
            }
        }
        cells
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}: {}", self.kind.text(), self.stage.text(), self.fault.text())
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "done",
            Self::Aborted => "aborted",
        })
    }
}
