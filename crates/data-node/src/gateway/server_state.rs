//! Tracks how far the shutdown of a data node's HTTP server has come. Requests stop waiting for a primary once it closes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long the server may finish requests after it stopped accepting connections.
const CLOSE_WAIT: Duration = Duration::from_secs(10);

/// The shutdown state of the author's HTTP server. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ServerState {
    /// Cancelled when the server has to stop accepting connections.
    pub(crate) closing: CancellationToken,
    /// Cancelled when the server has ended.
    pub(crate) served: CancellationToken,
    closed_at: Arc<OnceLock<Instant>>,
}

/// How long requests for a shard without a primary are held after the server began to close.
const HOLD_WHEN_CLOSED: Duration = Duration::from_secs(1);

impl ServerState {
    /// Whether to abandon requests that have no primary, so that the server can exit.
    pub(crate) fn is_past_grace_period(&self) -> bool {
        self.closed_at.get().is_some_and(|at| at.elapsed() >= HOLD_WHEN_CLOSED)
    }

    /// Signals the server to stop accepting connections. Returns once it has exited, or after a timeout.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        let closed_at = *self.closed_at.get_or_init(Instant::now);
        if timeout_at(closed_at + CLOSE_WAIT, self.served.cancelled()).await.is_err() {
            tracing::warn!("shutdown timed out waiting for requests in flight");
        }
    }
}
