//! Internals for the project's own tests, benchmarks and verification tools. They are outside the
//! compatibility promise, and any version may change or remove them.

use ruvector_cluster_raft::{Node, ProposeError};

pub use crate::coordinator::for_tools::*;
pub use crate::metadata::for_tools::*;
use crate::metadata::{Metadata, Outcome};

/// Proposes an entry on the leader, and waits for its outcome.
///
/// # Errors
/// The reason why there is no outcome.
pub async fn propose(node: &Node, entry: &LogEntry) -> Result<Outcome, ProposeError> {
    crate::proposer::propose_log_entry(node, None, entry).await
}

/// Describes each named collection in one line, for `snapshot inspect`.
pub fn describe_collections(state: &Metadata) -> Vec<String> {
    let lines = state.named_collections().map(|row| {
        let aliases = row.aliases.first().map(|_| format!(" aliases={}", row.aliases.join(",")));
        let (phase, shards) = (row.state().name(), state.shard_counts_in(row.id).total);
        format!("{} id=@{} state={phase} shards={shards}{}", row.name, row.id, aliases.unwrap_or_default())
    });
    lines.collect()
}
