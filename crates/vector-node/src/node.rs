//! Runs a `vector-node` from startup to graceful shutdown. The node opens its data directory, registers with the control nodes,
//! and serves requests.

use std::net::SocketAddr;

use ruvector_cluster_data_node::agent::AgentError;
use ruvector_cluster_data_node::node::{self, DataDirError, NodeConfig, NodeGossip, SecurityConfig};
use ruvector_cluster_process::data_node::{StartingListener, serve_started};
use ruvector_cluster_protocol::control::ControlError;
use ruvector_cluster_security::OwnCertificate;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

#[expect(deprecated, reason = "the released path")]
pub use crate::compat::run;
use crate::options::{Gossip, Options};
use crate::store::StoreOptions;
use crate::{CommandLine, Index, api, startup};

/// Why a node ended.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The options don't fit together, or name a file that can't be used.
    #[error("{0}")]
    Options(String),
    /// The address can't be listened on.
    #[error("cannot listen on {addr}")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        error: std::io::Error,
    },
    /// The node can't start or continue.
    #[error(transparent)]
    Node(#[from] node::NodeError),
}

impl NodeError {
    /// Returns whether the error needs a change of options or files, so that a restart won't help.
    #[must_use]
    pub fn is_misconfiguration(&self) -> bool {
        match self {
            Self::Options(_) => true,
            // The address may be free, or configured, a moment later.
            Self::Listen { .. } => false,
            Self::Node(node::NodeError::DataDir(error)) => matches!(
                error,
                DataDirError::OtherNode { .. } | DataDirError::OtherLayout { .. } | DataDirError::Newer(..)
            ),
            Self::Node(node::NodeError::Control(error)) => matches!(error, ControlError::NoCoordinators),
            Self::Node(node::NodeError::Agent(AgentError::Refused(error))) => {
                matches!(error.status(), Some(400 | 413 | 422))
            }
            Self::Node(_) => false,
        }
    }
}

/// Runs a node until `shutdown` or a fatal error.
///
/// # Errors
/// [`NodeError`].
pub async fn run_with(line: CommandLine, shutdown: CancellationToken) -> Result<(), NodeError> {
    let addr = line.options.listen;
    let listener = listen(addr).map_err(|error| NodeError::Listen { addr, error })?;
    serve(listener, line, shutdown).await
}

fn listen(addr: SocketAddr) -> std::io::Result<TcpListener> {
    // A burst of clients overflows the default of 128, and peers would take that for packet loss.
    const BACKLOG: u32 = 1_024;
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Like [`serve`], but takes only the options of version 0.1.0.
///
/// # Errors
/// [`NodeError`].
pub async fn run_on(
    listener: TcpListener,
    options: Options,
    shutdown: CancellationToken,
) -> Result<(), NodeError> {
    serve(listener, options.into(), shutdown).await
}

/// Runs a node on an open listener. `--listen` then only determines the advertised address.
///
/// # Errors
/// [`NodeError`].
pub async fn serve(
    listener: TcpListener,
    line: CommandLine,
    shutdown: CancellationToken,
) -> Result<(), NodeError> {
    let CommandLine { options, accept_data_loss, metric, index, index_threshold, quantization, labels } =
        line;
    let addr = options.advertised().map_err(NodeError::Options)?;
    let mut config = NodeConfig::new(options.node_id, addr, options.coordinators, options.data_dir);
    for (key, value) in labels {
        if config.labels.insert(key.clone(), value).is_some() {
            return Err(NodeError::Options(format!(
                "--label {key} is given twice, but a label has one value"
            )));
        }
    }
    let store = startup::check_directory(&config, StoreOptions::new(options.dimensions as usize, metric))?;
    if store.is_named_only() && (metric, index, index_threshold, quantization) != Default::default() {
        tracing::warn!(
            "--metric, --index, --index-threshold and --quantization configure only the collection `default`, which needs --dimensions"
        );
    }
    let store = store.with_quantization(quantization);
    let store = match index {
        Index::Flat => store,
        Index::Hnsw => store.with_hnsw(index_threshold).map_err(node::NodeError::Serving)?,
    };
    config.zone = options.zone;
    config.rack = options.rack;
    config.capacity = options.capacity;
    config.accept_data_loss = accept_data_loss;
    config.gossip = match options.gossip {
        Gossip::On => Some(NodeGossip::at(options.listen)),
        Gossip::Off => None,
    };
    let mut security = options.access.map(SecurityConfig::new).unwrap_or_default();
    let own = options.tls_cert.zip(options.tls_key);
    security.own_certificate = own.map(|(certificate, key)| OwnCertificate { certificate, key });
    let mut listener = StartingListener::new(listener);
    let opening = listener.answer_probes_during(startup::open(config, security, store.clone()));
    let Some(opened) = shutdown.run_until_cancelled(opening).await else { return Ok(()) };
    let (node, task) = opened?;
    let credentials = node.credentials();
    let server = serve_started(listener, api::routes(node, store), credentials, task.closing());
    Ok(task.run(shutdown, server).await.map_err(with_option_names)?)
}

/// Rewrites a rejected registration to name this program's options instead of the API's fields.
fn with_option_names(mut error: node::NodeError) -> node::NodeError {
    const OPTIONS: [(&str, &str); 6] = [
        ("set accept_data_loss", "start vector-node once with --accept-data-loss"),
        ("field `addr`", "--advertise"),
        ("field `labels`", "--label"),
        ("field `zone`", "--zone"),
        ("field `rack`", "--rack"),
        ("field `capacity`", "--capacity"),
    ];
    if let node::NodeError::Agent(AgentError::Refused(ControlError::Refused(problem))) = &mut error {
        for (field, option) in OPTIONS {
            problem.detail = problem.detail.replace(field, option);
        }
    }
    error
}
