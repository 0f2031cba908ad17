//! Defines a *fork*: a point at which a log was continued from a disk that may have been rolled back. A copy's store records the
//! forks (`storage/journaled/forks.rs`), and a primary's messages carry them.

use ruvector_cluster_protocol::ids::{Epoch, Position};
use serde::{Deserialize, Serialize};

/// Says that a log has no write between the position `after` and the start of `epoch`, according to one restarted disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fork {
    pub(crate) after: Position,
    pub(crate) epoch: Epoch,
}

impl Fork {
    /// Whether the log lacks a write at `position`.
    pub(crate) fn skips(&self, position: Position) -> bool {
        self.after < position && position.epoch < self.epoch
    }
}
