//! Shuts a data node down gracefully. First, the node hands its primary roles over to other nodes. Then the node's HTTP server
//! stops accepting connections, and completes the requests in flight.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::NodeError;
use crate::agent::Agent;

/// How long the server may finish requests after it stopped accepting connections.
const CLOSE_WAIT: Duration = Duration::from_secs(10);

/// How long to wait for writes in flight before ending the lease. Clients get an unknown outcome for the remaining writes.
const FINISH_WAIT: Duration = Duration::from_millis(500);

/// The shutdown state of the author's HTTP server. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ServerState {
    /// Cancelled when the server has to stop accepting connections.
    pub(super) closing: CancellationToken,
    /// Cancelled when the server has ended.
    served: CancellationToken,
    closed_at: Arc<OnceLock<Instant>>,
}

/// How long requests for a shard without a primary are held after the server began to close.
const HOLD_WHEN_CLOSED: Duration = Duration::from_secs(1);

impl ServerState {
    /// Whether to abandon requests that have no primary, so that the server can exit.
    pub(super) fn is_past_grace_period(&self) -> bool {
        self.closed_at.get().is_some_and(|at| at.elapsed() >= HOLD_WHEN_CLOSED)
    }

    /// Signals the server to stop accepting connections. Returns once it has exited, or after a timeout.
    pub(super) async fn close(&self) {
        self.closing.cancel();
        let closed_at = *self.closed_at.get_or_init(Instant::now);
        if timeout_at(closed_at + CLOSE_WAIT, self.served.cancelled()).await.is_err() {
            tracing::warn!("shutdown timed out waiting for requests in flight");
        }
    }
}

/// Runs the agent and the server until `shutdown`, or until one of them exits.
pub(super) async fn serve(
    agent: Agent,
    server_state: ServerState,
    shutdown: CancellationToken,
    server: impl Future<Output = io::Result<()>>,
) -> Result<(), NodeError> {
    let stop_agent = shutdown.child_token();
    let agent = agent.run(stop_agent.clone());
    let server = async {
        let ended = server.await;
        server_state.served.cancel();
        ended
    };
    tokio::pin!(agent, server);
    let served = tokio::select! {
        ended = &mut agent => {
            ended?;
            tokio::select! {
                served = &mut server => served,
                () = server_state.close() => Ok(()),
            }
        }
        served = &mut server => {
            stop_agent.cancel();
            agent.await?;
            served
        }
    };
    served.map_err(NodeError::Serving)
}

/// Waits for `writes`, with a timeout.
pub(super) async fn finish(writes: impl Future<Output = ()>) {
    if timeout(FINISH_WAIT, writes).await.is_err() {
        tracing::warn!("shutdown timed out waiting for writes in flight; their outcome is unknown");
    }
}
