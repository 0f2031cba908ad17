//! Runs `ruvector-sidecar attach`: a data node for a server that keeps its own storage and clients (docs/reference/attach.md).
//!
//! The server polls one endpoint (`api`, `wire`). Each response has its *grants*, the shards that it may serve for the next 2 s,
//! and its *tasks*. The sidecar never sees a key or a client.
//!
//! All decisions are made by a pure state machine (`machine`, with `shard` and `rules`). `shell` presents it to the data node library
//! as a `ShardHandler`, and `node` registers it whenever the server polls. A sidecar serves one collection (`binding`, `lookup`).
//!
//! Invariants:
//! - A grant ends no later than the node's lease, unless the shard is read-only and the cluster lets it serve without a quorum.
//! - The server never gets a grant or a task for a shard of another collection than the one that its sidecar was first bound to.
//! - Before the sidecar does anything that lets another node serve at once, the grant has expired, or the server has confirmed its
//!   revocation by finishing a task.
//! - The sidecar has no copy deleted that the cluster never assigned.
//!
//! Caveat: a server that is paused after checking its grant can still write. Only its storage can reject that, by the token.

mod api;
mod binding;
mod embedded;
pub(crate) mod known_file;
mod lookup;
mod machine;
mod node;
mod rules;
mod shard;
mod shell;
#[cfg(test)]
mod tests;
mod wire;

use std::io;
use std::sync::Arc;

use futures::future::OptionFuture;
use ruvector_cluster_data_node::handler::HandlerOptions;
use ruvector_cluster_data_node::node::{DataDir, DataDirError, NodeConfig, NodeError};
use ruvector_cluster_data_node::unstable::HandlerNode;
use ruvector_cluster_process::data_node::serve;
use ruvector_cluster_protocol::clock::SystemClock;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_server::startup::{self, ServerError, Settings};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::command_line::AttachFlags;
use crate::now_ms;
pub use binding::Misfit;
pub use embedded::Embedded;
use known_file::KnownFile;
pub use machine::Known;
use machine::Machine;
use node::System;
pub use node::{AttachError, Outside};
use shell::Shell;

pub(crate) async fn run(flags: AttachFlags, shutdown: CancellationToken) -> Result<(), ServerError> {
    let (storage, listen, probe_listen) = (flags.storage, flags.listen, flags.probe_listen);
    // `default` has no id to bind to, and its sidecars must stay as older builds know them.
    let is_default =
        |name: &str| name == "default" || CollectionId::from_reference(name) == Some(CollectionId::DEFAULT);
    let collection = flags.collection.clone().filter(|name| !is_default(name));
    let Settings { config, security, .. } = settings(flags).map_err(ServerError::Options)?;
    if config.addr.parse().is_ok_and(|addr| addr == listen || Some(addr) == probe_listen) {
        let why =
            format!("--advertise {} is the sidecar's own address, but must be your server's", config.addr);
        return Err(ServerError::Options(why));
    }
    let listener = startup::listen(listen).inspect_err(|_| {
        tracing::error!("each sidecar on a machine needs its own --listen, which its server polls");
    })?;
    let probe_listener = probe_listen.map(startup::listen).transpose()?;
    // The binding has the rest, so that a mistyped flag can be corrected until the collection is found.
    let layout = match collection {
        Some(_) => "an attached server with --collection".to_owned(),
        None => format!("an attached server with --storage {}", storage.as_str()),
    };
    let dir = Arc::new(DataDir::open(&config.data_dir, &config.node_id, &layout).map_err(NodeError::from)?);
    let known_file = KnownFile::new(dir.path());
    let known = known_file
        .open()
        .map_err(|error| NodeError::from(DataDirError::Io { path: known_file.path(), error }))?;
    if let Some((binding, name)) = known.collection.as_ref().zip(collection.as_ref()) {
        binding.check_flags(name, storage).map_err(|misfit| server_error(misfit.into()))?;
    }
    // The port and the directory's lock show that the previous sidecar has ended.
    let machine = Machine::new(config.node_id.clone(), storage, &known, rand::random(), now_ms());
    let shell = Arc::new(Shell::new(machine.of_collection(collection.as_deref()), Arc::new(SystemClock)));
    let addr = listener.local_addr().ok().map(tracing::field::display);
    tracing::info!(node = %config.node_id, addr, advertised = %config.addr, storage = storage.as_str(), collection, "listening");

    let attached = async {
        let opening = HandlerNode::open(config.clone(), security.clone(), dir, shell.clone(), options());
        let Some(opened) = shutdown.run_until_cancelled(startup::open(&config, &security, opening)).await
        else {
            return Ok(());
        };
        let ended = node::run(&shell, &opened?, &System(known_file), &config.addr, &shutdown).await;
        ended.map_err(server_error)
    };
    // The listeners stay open to the end, since the server flushes during the shutdown.
    let polls = serve(listener, api::routes(shell.clone(), storage), CancellationToken::new());
    let probes =
        probe_listener.map(|listener| serve(listener, api::probes(shell.clone()), CancellationToken::new()));
    let closed =
        |served: io::Result<()>| served.map_err(|error| ServerError::from(NodeError::Serving(error)));
    tokio::select! {
        ended = attached => ended,
        served = polls => closed(served),
        Some(served) = OptionFuture::from(probes) => closed(served),
    }
}

fn server_error(error: AttachError) -> ServerError {
    match error {
        AttachError::Misfit(misfit) => ServerError::Options(misfit.to_string()),
        AttachError::Agent(error) => startup::with_option_names(error.into()).into(),
    }
}

fn settings(flags: AttachFlags) -> Result<Settings, String> {
    let mut config = NodeConfig::new(flags.node_id, flags.advertise, flags.coordinators, flags.data_dir);
    (config.zone, config.rack, config.capacity, config.gossip) =
        (flags.zone, flags.rack, flags.capacity, None);
    // In shared storage, a node's directory has nothing that could be lost.
    config.accept_data_loss = flags.accept_data_loss || flags.storage == AttachedStorage::Shared;
    Settings::new(config, flags.labels, flags.security.into_config()?)
}

/// The handler's steps only wait, so a limit would let slow ones delay the others. It signals each new report, so the periodic
/// check of all shards only repeats reports.
fn options() -> HandlerOptions {
    let unlimited = Semaphore::MAX_PERMITS;
    HandlerOptions {
        max_duties: unlimited,
        max_long_duties: unlimited,
        look_ms: 500,
        ..HandlerOptions::default()
    }
}
