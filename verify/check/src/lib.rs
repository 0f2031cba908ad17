//! Checkers for the properties that every run must have, whether it is simulated or uses real processes.
//!
//! A [`history`] records what clients, watchers and a monitor of the nodes observed. The checkers see only that history, so they
//! can't share a bug with the code under test. Each `check` is a pure function from records to violations: it does not wait, use
//! randomness or read a clock.
//!
//! - [`linearizable`] checks metadata operations using revisions, which order all writes.
//! - [`wgl`] checks metadata and data operations without revisions, by searching for a linearization.
//! - [`data`] checks data operations using epochs and positions, and key by key.
//! - [`given_up`] checks that a data write with an unknown outcome doesn't overtake its writer's later ones.
//! - [`watch`] compares the changes that watches delivered with the committed ones.
//! - [`consensus`] checks observations of the control nodes against Raft's safety properties.
//! - [`racks`] checks that planned changes keep copies spread over racks and zones.
//!
//! Caveat: a nearly empty history passes every check. The caller must verify that enough happened.

use std::fmt;

pub mod consensus;
pub mod data;
pub mod given_up;
pub mod history;
pub mod key_set;
pub mod linearizable;
pub mod racks;
pub mod watch;
pub mod wgl;
mod writes;
mod zones;

#[cfg(test)]
mod tests;

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The rule's name, which is the same for all its violations.
    pub rule: &'static str,
    /// What was observed, with the relevant event numbers.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, detail: impl Into<String>) -> Self {
        Self { rule, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}
