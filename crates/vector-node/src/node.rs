//! Runs a `vector-node` from startup to graceful shutdown. The node opens its data directory, registers with the control nodes,
//! and serves requests.

use ruvector_cluster_data_node::node::{self, DataDir, DataDirError, NodeConfig, ShardStore as _};
use ruvector_cluster_server::startup;
pub use ruvector_cluster_server::startup::ServerError as NodeError;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::index::Index;
use crate::store::{Metric, Points, StoreOptions};
use crate::{CommandLine, api};

/// Runs a node until `shutdown` or a fatal error.
///
/// # Errors
/// [`NodeError`].
pub async fn run_with(line: CommandLine, shutdown: CancellationToken) -> Result<(), NodeError> {
    let listener = startup::listen(line.node.listen)?;
    serve(listener, line, shutdown).await
}

pub(crate) async fn serve(
    listener: TcpListener,
    line: CommandLine,
    shutdown: CancellationToken,
) -> Result<(), NodeError> {
    let CommandLine { node: flags, dimensions, metric, index, index_threshold, quantization } = line;
    // Without the flag, a limit that an embedding program has set stays.
    if flags.memory_limit.is_some() {
        node::set_memory_limit(flags.memory_limit);
    }
    let given = StoreOptions::new(dimensions.unwrap_or(0) as usize, metric);
    let settings = flags.into_settings().map_err(NodeError::Options)?;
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
    startup::serve(listener, settings, async { store.clone() }, routes, shutdown).await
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
