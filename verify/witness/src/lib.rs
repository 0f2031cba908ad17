//! Clients and watchers of a cluster that record a history for the checkers in `verify/check/`.
//!
//! The clients of control nodes run over real sockets and over a simulated network in virtual time. The caller passes in the transport
//! ([`Way`]) and the history recorder ([`TakesDown`]). Each client runs one operation at a time, chosen by its random number
//! generator ([`Chance`]). All timing uses tokio's clock.
//!
//! [`vectors`] is the client of `vector-node` processes, and [`ledger`] tracks which of its writes were acknowledged. The demo,
//! the chaos runs and the migration benchmark share both.
//!
//! Invariant: a request is recorded as not done only if that is certain (`verify/check/src/history.rs` has the other rules).
//! This crate knows nothing of the cluster's internals, and leaves checking the history to the checkers.

pub mod api;
pub mod chance;
pub mod ledger;
pub mod registers;
pub mod vectors;
pub mod watcher;

use std::hash::Hasher;

use ruvector_cluster_check::history::{Event, MetadataOp};
use twox_hash::XxHash64;

pub use api::{Api, Ask, Body, NoReply, Reply, Way};
pub use chance::Chance;
pub use registers::{Client, Habits, Registers};
pub use watcher::Watcher;

/// Records a history. Clones write to the same one.
pub trait TakesDown: Clone + Send + Sync + 'static {
    /// Returns the next event number.
    fn event(&self) -> Event;
    /// Records a completed operation on a register.
    fn metadata(&self, op: MetadataOp);
    /// Records a violation that was detected without a checker.
    fn violation(&self, rule: &'static str, detail: String);
}

/// Returns the XXH64 of the concatenated `parts`.
#[must_use]
pub fn hash_of(parts: &[&[u8]]) -> u64 {
    let mut hash = XxHash64::with_seed(0);
    parts.iter().for_each(|part| hash.write(part));
    hash.finish()
}
