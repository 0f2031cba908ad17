//! Internals for the project's own tests, benchmarks and verification tools. They are outside the
//! compatibility promise, and any version may change or remove them.

use ruvector_cluster_raft::{Node, ProposeError};

pub use crate::coordinator::for_tools::*;
use crate::metadata::Outcome;
pub use crate::metadata::for_tools::*;

/// Proposes an entry on the leader, and waits for its outcome.
///
/// # Errors
/// The reason why there is no outcome.
pub async fn propose(node: &Node, entry: &LogEntry) -> Result<Outcome, ProposeError> {
    crate::proposer::propose_log_entry(node, None, entry).await
}
