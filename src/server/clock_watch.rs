//! The task that lets every control node follow log time, and notice steps of its wall clock
//! (`state_machine/log_clock.rs`). So a node knows which clock to trust as soon as it becomes the leader.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::Node;
use tokio_util::sync::CancellationToken;

use crate::state_machine::LogClock;

/// The interval at which the clocks are compared.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn run(node: Node, clock: Arc<LogClock>, ending: CancellationToken) {
    loop {
        clock.observe();
        if !clock.has_caught_up()
            && matches!(ending.run_until_cancelled(node.read_index()).await, Some(Ok(_)))
        {
            clock.note_caught_up();
        }
        tokio::select! {
            () = ending.cancelled() => return,
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
    }
}
