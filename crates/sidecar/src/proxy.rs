//! Runs `ruvector-sidecar proxy`: forwards each HTTP request to the attached server of its shard (docs/reference/proxy.md).
//!
//! `target` finds a request's shard and servers, `message` buffers the request, and `forward` makes one `attempt` after another
//! until a server takes it. `retry` decides which may be repeated, and refused requests wait at their shard's `gate`. Each of the
//! `servers` has a `record`, which puts failing copies last. `response` watches the body to its end, and `budget` bounds all that is
//! in flight. The proxy follows the map like any client. It is no data node, and stores nothing.
//!
//! Invariants:
//! - A request that may have changed something is never repeated.
//! - Requests go only to addresses in the map, and never with the proxy's token.

mod attempt;
mod budget;
mod connection;
mod forward;
mod gate;
mod message;
mod probes;
mod record;
mod report;
mod response;
mod retry;
mod servers;
pub(crate) mod source;
mod stopping;
mod target;
#[cfg(test)]
mod tests;
mod upkeep;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use ruvector_cluster_data_node::node::{NodeError, raise_open_files};
use ruvector_cluster_process::data_node::{serve, serve_without_classes};
use ruvector_cluster_process::supervisor;
use ruvector_cluster_protocol::clock::SystemClock;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::router::Router;
use ruvector_cluster_protocol::unstable::{AttachedStorage, MapLease};
use ruvector_cluster_security::{
    Access, Audience, CertificateFiles, Credentials, Expected, NodeKind, now_ms,
};
use ruvector_cluster_server::startup::{self, ServerError};
use serde::Deserialize;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::command_line::ProxyFlags;
use forward::{Options, Proxy};
use source::Selector;
use target::{Followed, Targets};

/// How often the kind of storage is read until it is known, and from then on. It changes only if all servers are replaced.
const LEARN_EVERY: Duration = Duration::from_millis(250);
const CONFIRM_EVERY: Duration = Duration::from_secs(5);

/// The field of `GET /v1/nodes/{id}` that matters here.
#[derive(Deserialize)]
struct Node {
    attached: Option<String>,
}

pub(crate) async fn run(flags: ProxyFlags, shutdown: CancellationToken) -> Result<(), ServerError> {
    let audience = if flags.insecure_listen { Audience::Anyone } else { Audience::Loopback };
    audience.check_listener(flags.listen).map_err(|why| ServerError::Options(format!("--listen {why}")))?;
    let certificates = flags.certificates.files().map_err(ServerError::Options)?;
    let control = match &certificates {
        Some(files) => certified_client(files, &flags.coordinators)?,
        None => control_client(&flags).map_err(ServerError::Options)?,
    };
    // A data certificate may not read a node's details. A cluster that accepts one has the storage in its map.
    let reader = certificates.is_none().then_some(&control);
    let selector = flags.key.map(Selector::Key).or(flags.shard.map(Selector::Shard));
    let selector = selector.ok_or_else(|| ServerError::Options("pass --key or --shard".to_owned()))?;
    raise_open_files();
    let listener = startup::listen(flags.listen)?;
    let probe_listener = flags.probe_listen.map(startup::listen).transpose()?;
    // The requests in progress need the map during the shutdown too.
    let router = Router::start(control.clone(), CancellationToken::new());
    let mut targets = Targets::new(selector, flags.zone);
    if let Some(name) = flags.collection {
        let lease = MapLease::start(control.clone(), router.clone(), Arc::new(SystemClock));
        targets.followed = Some(Followed { name, lease });
    }
    let options = Options {
        timeout: flags.timeout,
        max_body_bytes: flags.max_body,
        audience,
        allowed_origins: flags.allow_origin.unwrap_or_default(),
    };
    let proxy = Arc::new(Proxy::new(router, targets, options));
    tracing::info!(addr = listener.local_addr().ok().map(tracing::field::display), "listening");
    supervisor::notify_ready();

    let closing = CancellationToken::new();
    let requests = serve_without_classes(listener, forward::routes(proxy.clone()), closing.clone());
    let probes = probes::routes(proxy.clone(), shutdown.clone());
    let probes = probe_listener.map(|listener| serve(listener, probes, CancellationToken::new()));
    let deadline = async {
        shutdown.cancelled().await;
        stopping::stop(&proxy, &closing).await;
    };
    let served = tokio::select! {
        served = requests => served,
        Some(served) = OptionFuture::from(probes) => served,
        () = deadline => Ok(()),
        why = follow_collection(reader, &proxy) => return Err(ServerError::Options(why)),
        never = upkeep::run(&proxy, &control) => match never {},
    };
    served.map_err(|error| NodeError::Serving(error).into())
}

fn control_client(flags: &ProxyFlags) -> Result<ControlClient, String> {
    let Some(file) = &flags.access else {
        return ControlClient::new(ControlOptions::new(flags.coordinators.clone()))
            .map_err(|error| error.to_string());
    };
    let access = Access::read(file).map_err(|error| format!("--access: {error}"))?;
    let credentials = Credentials::of_client(&access).map_err(|error| format!("--access: {error}"))?;
    let coordinators = if flags.coordinators.is_empty() { access.urls } else { flags.coordinators.clone() };
    ControlClient::secure(ControlOptions::new(coordinators), &credentials).map_err(|error| error.to_string())
}

/// Creates a client that presents a data certificate of any id, and reloads its files as long as the process runs.
fn certified_client(files: &CertificateFiles, coordinators: &[String]) -> Result<ControlClient, ServerError> {
    let external = files.read(Expected::Kind(NodeKind::Data), now_ms()).map_err(ServerError::Certificates)?;
    let credentials = Credentials::of_external(external);
    tokio::spawn(files.clone().follow(credentials.clone()));
    ControlClient::secure(ControlOptions::new(coordinators.to_vec()), &credentials)
        .map_err(|error| ServerError::Options(error.to_string()))
}

/// Returns only if `--collection` is unusable, with the reason. `reader` is a client that has a reader's permissions.
async fn follow_collection(reader: Option<&ControlClient>, proxy: &Proxy) -> String {
    match (&proxy.targets.followed, reader) {
        (Some(followed), _) => followed.watch(proxy.router.cache()).await,
        (None, Some(control)) => match follow_storage(control, proxy).await {},
        (None, None) => std::future::pending().await,
    }
}

/// Tells the proxy whether `default` is read-only, which a map of 0.1.17 doesn't say.
async fn follow_storage(control: &ControlClient, proxy: &Proxy) -> Infallible {
    let mut pause = LEARN_EVERY;
    loop {
        if let Some(server) = server_of_unknown_storage(&proxy.router) {
            let call = Call::get(format!("/v1/nodes/{server}")).query("consistency", "stale");
            match control.send::<Node>(&call.within(1_000, 2_000)).await {
                Ok(answered) => {
                    let storage = answered.body.attached.as_deref();
                    proxy.targets.set_read_only(storage == Some(AttachedStorage::ReadOnly.as_str()));
                    pause = CONFIRM_EVERY;
                }
                Err(_) => control.prefer(control.preferred() + 1),
            }
        }
        sleep(pause).await;
    }
}

/// Returns a server of `default`, unless the map has its storage.
fn server_of_unknown_storage(router: &Router) -> Option<NodeId> {
    let map = router.cache().get()?;
    if map.storage_of(CollectionId::DEFAULT).is_some() {
        return None;
    }
    map.shards().find_map(|shard| Some(shard.primary()?.id.clone()))
}
