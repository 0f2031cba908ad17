//! Runs a `vector-node` from startup to graceful shutdown. The node opens its data directory, registers with the control nodes,
//! and serves requests.

mod compat;

use std::net::SocketAddr;

use ruvector_cluster_data_node::node::{self, DataDir, DataDirError, NodeConfig, ShardStore as _};
use ruvector_cluster_server::startup::{self, ServerError};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::options::Options;
use crate::store::{Metric, Points, StoreOptions};
use crate::{CommandLine, Index, api};
#[expect(deprecated, reason = "the released path")]
pub use compat::run;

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
    fn of(error: ServerError) -> Self {
        match error {
            ServerError::Options(why) => Self::Options(why),
            ServerError::Listen(addr, error) => Self::Listen { addr, error },
            ServerError::Node(error) => Self::Node(error),
        }
    }

    /// Returns whether the error needs a change of options or files, so that a restart won't help.
    #[must_use]
    pub fn is_misconfiguration(&self) -> bool {
        match self {
            Self::Options(_) => true,
            // The address may be free, or configured, a moment later.
            Self::Listen { .. } => false,
            Self::Node(error) => startup::is_misconfigured(error),
        }
    }
}

/// Runs a node until `shutdown` or a fatal error.
///
/// # Errors
/// [`NodeError`].
pub async fn run_with(line: CommandLine, shutdown: CancellationToken) -> Result<(), NodeError> {
    let listener = startup::listen(line.options.listen).map_err(NodeError::of)?;
    serve(listener, line, shutdown).await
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
    let CommandLine {
        options,
        accept_data_loss,
        metric,
        index,
        index_threshold,
        quantization,
        labels,
        memory_limit,
        slow_search_ms,
    } = line;
    // Without the flag, a limit that an embedding program has set stays.
    if memory_limit.is_some() {
        node::set_memory_limit(memory_limit);
    }
    let given = StoreOptions::new(options.dimensions as usize, metric);
    let mut settings = options.settings(labels, accept_data_loss).map_err(NodeError::Options)?;
    settings.slow_search_ms = slow_search_ms;
    let store = check_directory(&settings.config, given)?;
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
    let routes = |node| api::routes(node, store.clone());
    startup::serve(listener, settings, async { store.clone() }, routes, shutdown).await.map_err(NodeError::of)
}

/// Checks the data directory against the `given` options of `default`. If those have no dimensions, but the directory has, returns
/// the directory's.
fn check_directory(config: &NodeConfig, given: StoreOptions) -> Result<StoreOptions, node::NodeError> {
    let Err(error) = DataDir::open(&config.data_dir, &config.node_id, &Points::layout(&given)) else {
        return Ok(given);
    };
    if let DataDirError::OtherLayout { held, .. } = &error
        && given.is_named_only()
        && let Some(stored) = StoreOptions::of_layout(held)
        && [stored.metric, Metric::default()].contains(&given.metric)
    {
        tracing::info!(
            settings = held,
            "--dimensions is absent, so the collection `default` keeps the data directory's settings"
        );
        return Ok(stored);
    }
    Err(error.into())
}
