//! Runs `ruvector-sidecar store`: starts the program, serves as a data node, and stops the program.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_data_node::node::{DataDir, NodeError, raise_open_files, set_memory_limit};
use ruvector_cluster_server::startup::{self, ServerError};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::api;
use crate::command_line::StoreFlags;
use crate::index::Indexes;
use crate::program::Program;
use crate::store::{LAYOUT_PREFIX, Options};

/// How long the node waits for its program before it joins the cluster. Otherwise each start would fail writes and alarm health.
const FIRST_START_WAIT: Duration = Duration::from_secs(5);

pub(crate) async fn run(flags: StoreFlags, shutdown: CancellationToken) -> Result<(), ServerError> {
    let StoreFlags { mut node, layout, program: launch } = flags;
    // The program gets paths as JSON text, and may change its working directory.
    let data_dir = std::path::absolute(&node.data_dir).ok().filter(|path| path.to_str().is_some());
    node.data_dir =
        data_dir.ok_or_else(|| ServerError::Options("--data-dir must be a path in UTF-8".to_owned()))?;
    let layout = format!("{LAYOUT_PREFIX}{layout}");
    let listen = node.listen;
    set_memory_limit(node.memory_limit);
    let settings = node.into_settings().map_err(ServerError::Options)?;
    let listener = startup::listen(listen)?;

    // The directory's lock keeps a second sidecar away from this node's program.
    let dir = DataDir::open(&settings.config.data_dir, &settings.config.node_id, &layout)
        .map_err(NodeError::from)?;
    // The program inherits the limit.
    raise_open_files();
    let program =
        Program::start(launch, &settings.config.data_dir.join("program")).map_err(ServerError::Options)?;
    let options = Options::new(layout, Indexes::new(program.clone()));
    let started = async {
        on_thread(&program, |program| program.wait_for_first_start(FIRST_START_WAIT)).await;
        drop(dir);
        options
    };
    let served = startup::serve(listener, settings, started, api::routes, shutdown).await;
    on_thread(&program, Program::stop).await;
    served
}

async fn on_thread(program: &Arc<Program>, call: fn(&Program)) {
    let program = program.clone();
    spawn_blocking(move || call(&program)).await.ok();
}
