//! Describes a condition for health, explanations and events.

use ruvector_cluster_protocol::wire::CopyFault;

use super::{Cause, Condition, Evidence};
use crate::engine::liveness::reach::Complaint;
use crate::engine::liveness::trouble::Failing;

/// The maximum number of reports that a description quotes.
const MAX_QUOTED: usize = 3;

impl Condition<'_> {
    /// Returns the machine-readable code.
    pub(crate) fn code(self) -> &'static str {
        match self.cause {
            Cause::Down => "down",
            Cause::Suspected | Cause::CutOff | Cause::Unreachable | Cause::BrokenLink => "unreachable",
            Cause::Stalled
            | Cause::Unusable
            | Cause::FailingCopies
            | Cause::FailedOpen
            | Cause::Storage
            | Cause::Index => "failing",
            Cause::Shortage => "shortage",
            Cause::Cooldown => "recently_failed",
            Cause::SetAside | Cause::Slow | Cause::SlowDisk => "slow",
            Cause::FailedTransfer => "failed_transfers",
            Cause::Paused => "paused",
            Cause::Opening => "opening",
            Cause::Damaged => "damaged",
            Cause::Cold => "cold",
            Cause::Leaving => "away",
        }
    }

    /// Describes several nodes with this cause, as a phrase that follows their names.
    pub(crate) fn of_many(self) -> &'static str {
        match self.cause {
            Cause::Suspected | Cause::CutOff | Cause::Unreachable | Cause::BrokenLink => {
                "are unreachable from other data nodes"
            }
            Cause::Stalled => "have stalled disks",
            Cause::Unusable => "can't use the collection",
            Cause::FailingCopies | Cause::Storage | Cause::Index | Cause::Damaged => "have failing copies",
            Cause::Shortage => "lack disk space or file descriptors",
            Cause::SetAside | Cause::Slow | Cause::SlowDisk => "are slow",
            Cause::FailedTransfer => "have repeatedly failed to receive the copy",
            Cause::FailedOpen => "have failed to open a copy",
            Cause::Paused => "serve nothing for now",
            Cause::Down | Cause::Opening | Cause::Cooldown | Cause::Cold | Cause::Leaving => {
                "accept no new copies"
            }
        }
    }

    /// Describes the condition as a phrase that follows the node's name.
    pub(crate) fn sentence(self) -> String {
        match self.evidence {
            Evidence::Phrase(phrase) => phrase.to_owned(),
            Evidence::Error(why) if self.cause == Cause::Paused => format!("serves nothing for now ({why})"),
            Evidence::Error(why) if self.cause == Cause::FailedOpen => {
                format!("has failed to open a copy ({why})")
            }
            Evidence::Error(error) => format!("has an error ({error})"),
            Evidence::Failing(failing) => of_failing(failing),
            Evidence::Unreached(unreached) => {
                let whether = if self.is_confirmed { "is" } else { "may be" };
                format!("{whether} unreachable from other data nodes ({})", list(&unreached.complaints))
            }
            Evidence::Suspicion(suspicion) if self.cause == Cause::Cooldown => {
                let (failures, left_s) = (suspicion.failures, suspicion.cooldown_ms.div_ceil(1_000));
                let how_often = if failures > 1 { format!("{failures} times ") } else { String::new() };
                format!("failed {how_often}recently, and has {left_s} s of its cooldown left")
            }
            Evidence::Suspicion(suspicion) => {
                let peers: Vec<_> =
                    suspicion.reporters.iter().take(MAX_QUOTED).map(|by| by.as_str()).collect();
                let fails = if suspicion.is_cut_off { "cannot reach" } else { "does not respond to" };
                format!("{fails} {}", peers.join(", "))
            }
        }
    }

    /// Returns the other nodes that report the condition, or that a cut-off node has tried, each with its error if known.
    pub(crate) fn reports(self) -> Vec<String> {
        match self.evidence {
            Evidence::Unreached(unreached) => unreached.complaints.iter().map(quote).collect(),
            Evidence::Suspicion(suspicion) => suspicion.reporters.iter().map(|by| by.to_string()).collect(),
            Evidence::Phrase(_) | Evidence::Error(_) | Evidence::Failing(_) => Vec::new(),
        }
    }
}

/// Events and migrations store these sentences. A limited token's filter finds the database's message in them by the phrases in
/// `health/sentences.rs`, and a test fails if one no longer matches.
fn of_failing(failing: &Failing) -> String {
    let what = match (failing.cause, failing.is_certain()) {
        (CopyFault::DiskFull, true) => "has a full disk",
        (CopyFault::DiskFull, false) => "recently had a full disk",
        (CopyFault::OpenFiles, true) => "has run out of file descriptors",
        (CopyFault::OpenFiles, false) => "recently ran out of file descriptors",
        (CopyFault::Index, true) => "has an index that can't answer queries",
        (CopyFault::Index, false) => "recently had an index that couldn't answer queries",
        (CopyFault::Stalled, true) => "has a stalled disk",
        (CopyFault::Stalled, false) => "recently had a stalled disk",
        (_, true) => "can't read or write its copy",
        (_, false) => "recently failed to read or write its copy",
    };
    if failing.detail.is_empty() { what.to_owned() } else { format!("{what} ({})", failing.detail) }
}

/// Formats a report like `d1: connection refused`.
fn quote(complaint: &Complaint) -> String {
    match complaint.detail.as_str() {
        "" => complaint.by.to_string(),
        detail => format!("{}: {detail}", complaint.by),
    }
}

fn list(complaints: &[Complaint]) -> String {
    let mut entries: Vec<String> = complaints.iter().take(MAX_QUOTED).map(quote).collect();
    if complaints.len() > MAX_QUOTED {
        entries.push(format!("and {} more", complaints.len() - MAX_QUOTED));
    }
    entries.join(", ")
}
