//! The clients of a cluster under test, and the recorders of what they observe.
//!
//! | module | purpose |
//! |---|---|
//! | [`workload`] | runs, paces and stops clients |
//! | [`balancer`] | spreads requests over nodes, with a retry policy |
//! | [`requests`] | records the latency and outcome of requests |
//! | [`ledger`] | tracks which versions of each key were acknowledged |
//! | [`recorder`], [`trace`] | record a history for the checkers in `verify/check/`, and a readable log beside it |
//! | [`client`], [`vectors`] | send single requests to any node, and to `vector-node` |
//! | [`writer`] | gives the attempts of a data write one identity and one outcome |
//! | [`control`], [`poll`] | operate a cluster, and wait for it |
//! | [`api`], [`registers`], [`watcher`] | the clients of control nodes whose history is checked |
//!
//! The last three run over real sockets and over a simulated network in virtual time. The caller passes in the transport
//! ([`Transport`]) and the history recorder ([`HistoryRecorder`]). Each client runs one operation at a time, chosen by its
//! random number generator ([`SharedRng`]). All timing uses tokio's clock.
//!
//! Invariant: a request is recorded as not done only if that is certain (`verify/check/src/history.rs` has the other rules).
//! This crate knows nothing of the cluster's internals, and leaves checking the history to the checkers.

pub mod api;
pub mod balancer;
pub mod client;
pub mod control;
pub mod ledger;
pub mod poll;
pub mod recorder;
pub mod registers;
pub mod requests;
pub mod rng;
pub mod trace;
pub mod vectors;
pub mod watcher;
pub mod workload;
pub mod writer;

use std::hash::Hasher;

use ruvector_cluster_check::history::{Event, MetadataOp};
use twox_hash::XxHash64;

pub use api::{ApiClient, ApiRequest, ApiResponse, Body, NoResponse, Transport};
pub use registers::{Client, OperationMix, Registers};
pub use rng::SharedRng;
pub use watcher::Watcher;

/// Records a history. Clones write to the same one.
pub trait HistoryRecorder: Clone + Send + Sync + 'static {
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
