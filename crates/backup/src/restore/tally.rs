//! Counts what became of a backup's rows.

use serde::{Deserialize, Serialize};

use crate::progress::counted;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    /// Written by this run.
    pub(super) restored: u64,
    /// Those of `restored` that were lost, and not absent.
    pub(super) replaced: u64,
    /// Intact at the listing, or handled by an earlier run.
    pub(super) present: u64,
    /// Listed, but then written or deleted by a client.
    pub(super) changed: u64,
    /// Damaged, but not known to be lost. They are never written.
    pub(super) unreadable: u64,
    /// The data nodes found them invalid.
    #[serde(default)]
    pub(super) refused: u64,
}

impl Tally {
    /// Returns the text that follows the number of restored rows.
    pub(super) fn remarks(&self, noun: &str) -> String {
        let remarks = [
            (self.present, format!("; it already had {}", self.present)),
            (self.replaced, format!("; {}", counted(self.replaced, &format!("replaced lost {noun}")))),
            (self.changed, format!("; {} changed meanwhile", self.changed)),
            (self.unreadable, format!("; {} unreadable", self.unreadable)),
            (self.refused, format!("; {} refused", self.refused)),
        ];
        remarks.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect()
    }
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.restored += other.restored;
        self.replaced += other.replaced;
        self.present += other.present;
        self.changed += other.changed;
        self.unreadable += other.unreadable;
        self.refused += other.refused;
    }
}
