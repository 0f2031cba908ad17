//! The task that updates the replicated offset between log time and wall-clock time (`metadata/wall_clock.rs`).
//!
//! *Log time* is the clock that timestamps Raft log entries. Log time advances steadily, even if a wall clock is stepped. Each
//! control node tracks log time. The stored offset converts log time to wall-clock time. When the converted time no longer
//! matches the leader's wall clock, the leader commits a new offset.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::Node;
use tokio_util::sync::CancellationToken;

use crate::metadata::{Command, Envelope};
use crate::proposer;
use crate::state_machine::LogClock;

/// The interval at which the clocks are compared.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn run(node: Node, clock: Arc<LogClock>, ending: CancellationToken) {
    let mut has_caught_up = false;
    loop {
        clock.observe();
        if !has_caught_up {
            has_caught_up = tokio::select! {
                () = ending.cancelled() => return,
                read = node.read_index() => read.is_ok(),
            };
            if has_caught_up {
                clock.note_caught_up();
            }
        }
        let mine = node.leadership().borrow().mine;
        if let Some((mine, offset)) = mine.and_then(|mine| Some((mine, clock.judge()?))) {
            let envelope = Envelope::new("coordinator", None, Command::SetDay(offset));
            // After a failure, the next iteration finds the same offset and retries.
            if let Err(error) = proposer::propose_fenced(&node, mine, &envelope).await {
                tracing::debug!(%error, "failed to commit the wall-clock offset");
            }
        }
        tokio::select! {
            () = ending.cancelled() => return,
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
    }
}
