//! Shuts a data node down gracefully. First, the node hands its primary roles over to other nodes. Then the node's HTTP server
//! stops accepting connections, and completes the requests in flight.

use std::io;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::NodeError;
use crate::agent::Agent;
use crate::gateway::server_state::ServerState;

/// How long to wait for writes in flight before ending the lease. Clients get an unknown outcome for the remaining writes.
const FINISH_WAIT: Duration = Duration::from_millis(500);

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
