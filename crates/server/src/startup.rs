//! Runs a data node. The node checks its data directory and security files against its options, and sends the readiness
//! notification to systemd. The node then joins the cluster and opens its copies.
//!
//! systemd is notified after the check, so that `systemctl start` fails if the check finds a wrong option. systemd is notified
//! before the node joins, so that `systemctl start` does not hang while the control nodes are unreachable.

mod sentences;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use axum::Router;
use ruvector_cluster_data_node::agent::AgentError;
use ruvector_cluster_data_node::node::{
    self, DataDirError, DataNode, NodeConfig, OpenError, SecurityConfig, ShardStore,
};
use ruvector_cluster_data_node::security::NodeSecurity;
use ruvector_cluster_data_node::unstable::{report_classes, set_slow_search_ms};
use ruvector_cluster_process::data_node::{StartingListener, classes, serve_classes};
use ruvector_cluster_process::supervisor;
use ruvector_cluster_protocol::control::ControlError;
use ruvector_cluster_security::{SecurityError, check_label};
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

pub use sentences::with_option_names;

/// How long a node tries to join with a systemd credential before it exits. systemd copies credentials only when a unit starts, so
/// the node would never see a new join token.
const JOIN_WITHIN: Duration = Duration::from_secs(60);

/// Why a node ended.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The options don't fit together, or name a file that can't be used.
    #[error("{0}")]
    Options(String),
    /// The files of an external CA can't be used.
    #[error(transparent)]
    Certificates(SecurityError),
    /// The address can't be listened on.
    #[error("cannot listen on {0}")]
    Listen(SocketAddr, #[source] std::io::Error),
    /// The node can't start or continue.
    #[error(transparent)]
    Node(#[from] node::NodeError),
}

impl ServerError {
    /// Returns whether the error needs a change of options or files, so that a restart won't help.
    #[must_use]
    pub fn is_misconfiguration(&self) -> bool {
        match self {
            Self::Options(_) => true,
            // The issuer may deliver or renew them a moment later.
            Self::Certificates(_) => false,
            // The address may be free, or configured, a moment later.
            Self::Listen(..) => false,
            Self::Node(error) => is_misconfigured(error),
        }
    }
}

fn is_misconfigured(error: &node::NodeError) -> bool {
    match error {
        node::NodeError::DataDir(error) => matches!(
            error,
            DataDirError::OtherNode { .. } | DataDirError::OtherLayout { .. } | DataDirError::Newer(..)
        ),
        node::NodeError::Control(error) => matches!(error, ControlError::NoCoordinators),
        node::NodeError::Agent(AgentError::Refused(error)) => matches!(error.status(), Some(400 | 413 | 422)),
        _ => false,
    }
}

/// What a node's flags say.
pub struct Settings {
    /// Its identity and location.
    pub config: NodeConfig,
    /// The value of `--slow-search`.
    pub slow_search_ms: Option<u64>,
    /// Its security files.
    pub security: SecurityConfig,
}

impl Settings {
    /// Completes `config`.
    ///
    /// # Errors
    /// If a label is repeated, or the node's id can't be part of its certificate's name.
    pub fn new(
        mut config: NodeConfig,
        labels: Vec<(String, String)>,
        security: SecurityConfig,
    ) -> Result<Self, String> {
        for (key, value) in labels {
            if config.labels.insert(key.clone(), value).is_some() {
                return Err(format!("--label {key} is given twice, but a label has one value"));
            }
        }
        if security.certificates.is_some() {
            check_label(config.node_id.as_str()).map_err(|error| format!("--node-id: {error}"))?;
        }
        Ok(Self { config, slow_search_ms: None, security })
    }
}

/// Opens the node's port.
///
/// # Errors
/// [`ServerError::Listen`].
pub fn listen(addr: SocketAddr) -> Result<TcpListener, ServerError> {
    bind(addr).map_err(|error| ServerError::Listen(addr, error))
}

fn bind(addr: SocketAddr) -> std::io::Result<TcpListener> {
    // A burst of clients overflows the default of 128, and peers would take that for packet loss.
    const BACKLOG: u32 = 1_024;
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Runs a node until `shutdown` or a fatal error. It answers probes while it waits for `store`, and while it opens its copies.
///
/// # Errors
/// [`ServerError`].
pub async fn serve<S: ShardStore>(
    listener: TcpListener,
    Settings { config, slow_search_ms, security }: Settings,
    store: impl Future<Output = S::Options>,
    routes: impl FnOnce(DataNode<S>) -> Router,
    shutdown: CancellationToken,
) -> Result<(), ServerError> {
    let addr = listener.local_addr().ok().map(tracing::field::display);
    tracing::info!(node = %config.node_id, addr, advertised = %config.addr, "listening");
    let mut listener = StartingListener::new(listener);
    let opening = listener.answer_probes_during(async {
        let opening = DataNode::<S>::open_secure(config.clone(), security.clone(), store.await);
        open(&config, &security, opening).await
    });
    let Some(opened) = shutdown.run_until_cancelled(opening).await else { return Ok(()) };
    let (node, task) = opened?;
    if let Some(threshold_ms) = slow_search_ms {
        set_slow_search_ms(&node, threshold_ms);
    }
    let credentials = node.credentials();
    let classes = classes();
    let reported = classes.clone();
    report_classes(&node, move || reported.usage());
    let server = serve_classes(listener, routes(node), credentials, classes, task.closing());
    Ok(task.run(shutdown, server).await.map_err(with_option_names)?)
}

/// Notifies systemd, and opens the node with `opening`. At its first start in a secure cluster, that waits for a certificate.
///
/// # Errors
/// [`ServerError`].
pub async fn open<T>(
    config: &NodeConfig,
    security: &SecurityConfig,
    opening: impl Future<Output = Result<T, OpenError>>,
) -> Result<T, ServerError> {
    has_to_join(config, security)?;
    supervisor::notify_ready();

    let credentials = std::env::var_os("CREDENTIALS_DIRECTORY");
    let is_credential =
        |access: &&Path| credentials.as_ref().is_some_and(|folder| access.starts_with(folder));
    let credential = security.access.as_deref().filter(is_credential);
    if let Some(access) = credential {
        let access = access.display();
        tracing::info!(%access, "systemd copied the access file at this start: restart the unit after changing it");
    }
    let is_stuck = || credential.is_some() && has_to_join(config, security).unwrap_or(false);
    match unless_stuck(opening, is_stuck).await {
        Some(Ok(opened)) => Ok(opened),
        Some(Err(OpenError::Node(error))) => Err(error.into()),
        Some(Err(error)) => Err(file_error(security, &error)),
        None => {
            let why = format!(
                "the node has not joined within {} s, and exits so that systemd restarts it with a new copy of its access file",
                JOIN_WITHIN.as_secs()
            );
            Err(node::NodeError::Serving(std::io::Error::other(why)).into())
        }
    }
}

/// Classifies an error about the security files. The issuer of an external CA may deliver or replace them a moment later.
fn file_error(security: &SecurityConfig, error: &impl std::error::Error) -> ServerError {
    match security.certificates {
        Some(_) => ServerError::Certificates(SecurityError::new(error)),
        None => ServerError::Options(error.to_string()),
    }
}

/// Reads the security files, and returns whether the node is secure and has no certificate yet.
fn has_to_join(config: &NodeConfig, security: &SecurityConfig) -> Result<bool, ServerError> {
    let opened =
        NodeSecurity::open(security.clone(), &config.node_id, &config.data_dir, &config.coordinators);
    let opened = opened.map_err(|error| file_error(security, &error))?;
    Ok(security.certificates.is_none()
        && opened.is_some_and(|opened| opened.credentials().validity().is_none()))
}

/// Runs `opening` to its end, unless `is_stuck` holds after [`JOIN_WITHIN`].
async fn unless_stuck<T>(opening: impl Future<Output = T>, is_stuck: impl FnOnce() -> bool) -> Option<T> {
    let mut opening = Box::pin(opening);
    match tokio::time::timeout(JOIN_WITHIN, &mut opening).await {
        Ok(opened) => Some(opened),
        Err(_) if is_stuck() => None,
        Err(_) => Some(opening.await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_node_that_cannot_join_gives_up_a_long_start() {
        assert_eq!(unless_stuck(tokio::time::sleep(JOIN_WITHIN / 2), || true).await, Some(()));
        assert_eq!(unless_stuck(tokio::time::sleep(JOIN_WITHIN * 9), || false).await, Some(()));
        assert_eq!(unless_stuck(tokio::time::sleep(JOIN_WITHIN * 9), || true).await, None);
    }
}
