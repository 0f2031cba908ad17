//! The task that follows the events in the replicated state. On the leader, the task logs each event that matters to an operator,
//! and counts failovers and migrations for the metrics.
//!
//! Caveat: during a leader change, this task may miss an event or handle it twice. `GET /v1/events` has each event exactly once.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_raft::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::metadata::{EventRow, Metadata};
use crate::metrics::Metrics;
use crate::text::reword_stored;

/// The pause between reads, so that a busy cluster does not wake this task for each write.
const PAUSE: Duration = Duration::from_millis(50);

/// The most failovers that get a line each in one read. This task runs beside Raft, and the lines of a lost rack would
/// delay the remaining failovers, and overflow the log's queue.
const MAX_LOGGED_FAILOVERS: usize = 100;

pub(super) async fn run(
    node: Node,
    mut published: watch::Receiver<Arc<Metadata>>,
    metrics: Arc<Metrics>,
    ending: CancellationToken,
) {
    let mut seen = published.borrow_and_update().revision();
    while let Some(Ok(())) = ending.run_until_cancelled(published.changed()).await {
        let state = published.borrow_and_update().clone();
        if node.leads() {
            let mut failovers = 0;
            for event in state.events(seen, usize::MAX) {
                metrics.observe_event(&event.kind);
                let is_failover = event.kind == "failover";
                failovers += usize::from(is_failover);
                if !is_failover || failovers <= MAX_LOGGED_FAILOVERS {
                    log(event);
                }
            }
            if failovers > MAX_LOGGED_FAILOVERS {
                let omitted = failovers - MAX_LOGGED_FAILOVERS;
                tracing::info!(omitted, "too many failovers to log each; GET /v1/events lists the latest");
            }
        }
        seen = state.revision();
        drop(state);
        ending.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
    }
}

fn log(EventRow { kind, node, shard, detail, .. }: &EventRow) {
    let (node, shard) = (node.as_ref().map(NodeId::as_str), shard.map(|shard| shard.0));
    let detail = || reword_stored(detail);
    match kind.as_str() {
        "node_down" => tracing::warn!(node, "data node down: {}", detail()),
        "node_alive" | "node_registered" | "store_replaced" => {
            tracing::info!(node, "data node up: {}", detail())
        }
        "failover" => tracing::info!(shard, "failover: {}", detail()),
        "damage_found" => tracing::warn!(node, shard, "damaged data found: {}", detail()),
        "damage_repaired" => tracing::info!(node, shard, "damaged data repaired: {}", detail()),
        "rows_lost" => tracing::error!(node, shard, "data lost: {}", detail()),
        _ => {}
    }
}
