//! Reads why a migration was aborted. Its released row has only a sentence for that, so the sentences here are a stored format,
//! and never change. `text/stored.rs` can reword them for display.

use ruvector_cluster_protocol::wire::Phase;

use super::{MigrationRow, Step};

/// The error of a transfer that only balanced, and was cancelled for a repair.
const YIELDED: &str = "cancelled, so that a repair can start";

impl Step {
    /// Returns the step that cancels a migration for a repair.
    pub(crate) fn yielding() -> Self {
        Self::Abort { error: YIELDED.to_owned() }
    }
}

impl MigrationRow {
    /// The error of a migration that an operator has cancelled.
    pub(in crate::engine::metadata) const CANCELLED: &str = "cancelled";

    /// Returns whether it was cancelled for a repair. That is no failure of its shard or its target.
    pub(crate) fn has_yielded(&self) -> bool {
        self.phase == Phase::Aborted && self.error.as_deref() == Some(YIELDED)
    }

    /// Returns whether it was aborted, and neither an operator nor a repair has cancelled it.
    pub(crate) fn has_failed(&self) -> bool {
        self.phase == Phase::Aborted && !self.has_yielded() && self.error.as_deref() != Some(Self::CANCELLED)
    }
}
