//! Assembles a control node from its storage, Raft node, state machine, coordinator and API.
//!
//! All external dependencies are passed in through [`Parts`], so tests and simulations can supply their own disk, transport and
//! clock. [`run`] returns on shutdown or after a fatal error.

mod bootstrap;
mod clock_watch;
mod error;
mod event_log;
mod forwarding;
mod host;
mod members;
mod parts;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::FutureExt;
use futures::future::{OptionFuture, join3};
use ruvector_cluster_process::serving::{self, Bounds, Classes, Tls};
use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::gossip::Gossip;
use ruvector_cluster_raft::{FatalError, Node, NodeConfig};
use ruvector_cluster_security::Gate;
use ruvector_cluster_storage::Storage;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::api::{self, App, Limits, Setup};
use crate::config::Config;
use crate::driver::Coordinator;
use crate::engine::metadata::{COMMAND_VERSION, Metadata, Settings};
use crate::gossip;
use crate::metrics::Metrics;
use crate::security::enforcement::{self, Marker};
use crate::security::{Security, handshakes, sync};
use crate::state_machine::{self, LogClock, Machine};
pub(crate) use error::ServerError;
use forwarding::Forwarding;
pub(crate) use host::Queue;
use host::{ControlNode, Requests};
pub use parts::Parts;
pub(crate) use parts::transport;

/// How long a stopping node waits for requests to finish.
const FINISH_WAIT: Duration = Duration::from_secs(10);

/// How long a starting member waits for contact with its leader before it accepts clients. This covers many elections.
const LEADER_WAIT: Duration = Duration::from_secs(1);
/// The listen backlog.
const BACKLOG: u32 = 1_024;
/// The maximum number of client connections. Clients may use half of them for watches and long polls.
const MAX_CONNECTIONS: usize = 40_000;
/// The maximum number of concurrent requests on one HTTP/2 connection. The client queues any further ones.
const MAX_STREAMS: u32 = 200;
/// The file descriptors reserved for peers, the log, the row store and outgoing requests.
const OWN_DESCRIPTORS: usize = 1_024;

/// A running control node without a client listener. Send requests to its `router`.
pub struct Running {
    /// The Raft node.
    pub node: Node,
    /// The client API.
    pub router: Router,
    /// The latest published replicated state.
    pub state: watch::Receiver<Arc<Metadata>>,
    ending: CancellationToken,
    forwarding: Arc<Forwarding>,
    clients: Handle,
    classes: Arc<Classes>,
    security: Option<Arc<Security>>,
    tasks: Vec<(JoinHandle<()>, &'static str)>,
}

/// Starts a control node. It advertises `client_addr` for its client API, unless the configuration overrides that. With
/// `security`, the transport in `parts` must admit only control nodes, as that of [`Parts::new`] does.
///
/// # Errors
/// `ServerError`, in which case nothing is left running. It also fails if `security` is missing, and the cluster enforces it or
/// `config` asks for it.
pub async fn start(
    config: &Config,
    security: Option<Arc<Security>>,
    client_addr: SocketAddr,
    parts: Parts,
) -> Result<Running, ServerError> {
    start_queued(config, security, client_addr, parts, None).await
}

/// Like `start`. Each request first waits in `simulated`, as it would for the threads of an overloaded node.
pub(crate) async fn start_queued(
    config: &Config,
    security: Option<Arc<Security>>,
    client_addr: SocketAddr,
    parts: Parts,
    simulated: Option<Queue>,
) -> Result<Running, ServerError> {
    let setup = setup(config, security.as_deref(), &parts.gate)?;
    let (state_machine, state, changes) = Machine::new(parts.observer.clone());
    let log_clock = Arc::new(LogClock::new(parts.clock.clone(), state.clone()));
    let clock: Arc<dyn Clock> = log_clock.clone();
    let node_config = node_config(config, client_addr, &parts, log_clock.clone(), state.clone())?;
    let storage = Storage::open(parts.disk, parts.rows, parts.open).await?;
    let marker = open_marker(&storage, security.as_deref()).await?;
    let metrics = metrics_of(&storage);
    let forwarding = Arc::new(Forwarding::new(parts.clients.clone()));
    let node =
        Node::start(node_config, storage, Box::new(state_machine), parts.transport, forwarding.clone())
            .await?;
    metrics.observe_start(node.loaded_state());
    check_enforcement(&node, security.as_deref(), &state).await?;
    let ending = CancellationToken::new();
    let requests = Requests::new(parts.clients.clone(), simulated.clone());
    let host =
        ControlNode { node: node.clone(), clock: log_clock.clone(), security: security.clone(), requests };
    let (coordinator, coordinating) =
        Coordinator::hosted(Arc::new(host), state.clone(), clock.clone(), ending.clone());
    let first = security.as_deref().filter(|_| marker.is_set).map(Security::first_tokens);
    let bootstrapping =
        bootstrap::run(node.clone(), state.clone(), config.settings.clone(), first, ending.clone());
    let logging = event_log::run(node.clone(), state.clone(), metrics.clone(), ending.clone());
    let following = members::follow(parts.gate.clone(), config.seeds.clone(), node.clone(), state.clone());
    let mut tasks = vec![
        (node.spawn(logging), "event log"),
        (node.spawn(coordinating), "coordinator"),
        (node.spawn(bootstrapping), "bootstrap"),
        (node.spawn(upgrade::run(node.clone(), state.clone(), ending.clone())), "upgrade"),
        (node.spawn(clock_watch::run(node.clone(), log_clock, ending.clone())), "log clock"),
        (node.spawn(ending.clone().run_until_cancelled_owned(following).map(drop)), "members"),
    ];
    if let Some(security) = &security {
        let enforcing = enforcement::begin(security.clone(), marker, node.clone(), state.clone());
        tasks.push((node.spawn(ending.clone().run_until_cancelled_owned(enforcing).map(drop)), "security"));
    }
    let credentials = security.as_ref().map(|security| security.credentials().clone());
    let gossip = parts.gossip.map(|reach| gossip::start(config, &node, reach, parts.gate, credentials));
    let sightings = gossip.as_ref().map(Gossip::sightings);
    if let Some(gossip) = gossip {
        let relaying = gossip::pass_on(gossip, node.clone(), coordinator.clone(), ending.clone());
        tasks.push((node.spawn(relaying), "gossip"));
    }
    let wakeups = start_wakeups(&node, parts.clients.as_ref(), &state, &ending, &mut tasks);
    let app = App::new(
        node.clone(),
        state.clone(),
        wakeups,
        changes,
        coordinator,
        sightings,
        metrics,
        clock,
        ending.clone(),
        Limits::new(max_connections()),
        parts.request_seed,
        setup,
        security.clone(),
    );
    let classes = app.limits.classes.clone();
    let router = api::router(app, config.allowed_origins.clone());
    let router = simulated.into_iter().fold(router, host::behind);
    forwarding.set(Some(router.clone()));
    let clients = parts.clients.unwrap_or_else(Handle::current);
    Ok(Running { node, router, state, ending, forwarding, clients, classes, security, tasks })
}

/// Starts the task that wakes waiting requests. It runs on the `clients`' runtime if they have one, and is else added to `tasks`.
fn start_wakeups(
    node: &Node,
    clients: Option<&Handle>,
    state: &watch::Receiver<Arc<Metadata>>,
    ending: &CancellationToken,
    tasks: &mut Vec<(JoinHandle<()>, &'static str)>,
) -> watch::Receiver<()> {
    let (wakeups, notifying) = api::wakeups(state.clone(), ending.clone());
    match clients {
        Some(clients) => drop(clients.spawn(notifying)),
        None => tasks.push((node.spawn(notifying), "change notifications")),
    }
    wakeups
}

/// Stops the node if its security options don't fit its cluster.
async fn check_enforcement(
    node: &Node,
    security: Option<&Security>,
    state: &watch::Receiver<Arc<Metadata>>,
) -> Result<(), ServerError> {
    let state = state.borrow().clone();
    let mut checked = enforcement::check(security, &state);
    if checked.is_ok() && security.is_some_and(Security::has_certificates) {
        let members: Vec<String> = node.members().into_iter().map(|member| member.info.name).collect();
        checked = enforcement::check_ids(&state, &members);
    }
    if checked.is_err() {
        node.shutdown().await;
    }
    checked.map_err(|error| ServerError::Setup(error.into()))
}

/// Fails rather than run without the security that the operator has configured.
fn setup(config: &Config, security: Option<&Security>, gate: &Gate) -> Result<Setup, ServerError> {
    if config.security.is_some() && security.is_none() {
        return Err(ServerError::Setup("security is configured, but its files were not opened".into()));
    }
    Ok(Setup {
        data_dir: config.data_dir.clone(),
        settings: format!("{config:#?}"),
        is_upgrade_manual: config.is_upgrade_manual,
        replace_voter_after_ms: config.replace_voter_after_ms,
        gate: gate.clone(),
    })
}

fn metrics_of(storage: &Storage) -> Arc<Metrics> {
    let metrics = Metrics::default();
    let seconds = metrics.work.sync_seconds.clone();
    storage.wal.observe_syncs(move |took| seconds.observe(took.as_secs_f64()));
    Arc::new(metrics)
}

/// Opens the enforcement marker. Fails before the node listens if the marker is set and `security` is missing.
async fn open_marker(storage: &Storage, security: Option<&Security>) -> Result<Marker, ServerError> {
    let error = match Marker::open(storage, security).await {
        Ok(marker) if marker.is_set && security.is_none() => {
            ServerError::Setup(enforcement::required().into())
        }
        Ok(marker) => return Ok(marker),
        Err(error) => error.into(),
    };
    if let Err(error) = storage.wal.close().await {
        tracing::warn!(%error, "failed to close the write-ahead log");
    }
    Err(error)
}

impl Running {
    /// Stops everything immediately, as a crash would, and releases its resources.
    pub fn abort(&self) {
        self.node.abort();
        self.forwarding.set(None);
    }

    /// Returns a token that is cancelled when the node stops serving requests.
    pub fn ending(&self) -> CancellationToken {
        self.ending.clone()
    }

    /// Ends watches and long polls. Other requests may finish.
    fn begin_shutdown(&self) {
        self.node.announce_stop();
        self.ending.cancel();
    }

    /// Shuts down the remaining parts: gracefully, or immediately after a failure of Raft or the disk.
    async fn end(mut self, fatal: Option<FatalError>) -> Result<(), ServerError> {
        match fatal {
            Some(_) => self.forwarding.set(None),
            None => self.forwarding.finish().await,
        }
        for (task, name) in std::mem::take(&mut self.tasks) {
            if let Err(error) = task.await {
                tracing::warn!(%error, "the {name} task failed");
            }
        }
        match &fatal {
            Some(FatalError::Core(_) | FatalError::Diverged(_) | FatalError::Storage(_)) => self.node.abort(),
            // A refused node's disk works. An abort would log the writes that it interrupts as disk errors.
            Some(FatalError::Refused(_)) | None => self.node.shutdown().await,
        }
        fatal.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Serves clients on `listener` until `shutdown`. Then transfers leadership, finishes requests and shuts down. The data
    /// directory is unlocked when this returns.
    ///
    /// # Errors
    /// [`ServerError`] after a fatal error, or if the listener fails.
    pub async fn serve(self, listener: TcpListener, shutdown: CancellationToken) -> Result<(), ServerError> {
        let node = self.node.clone();
        let scheme = if self.security.is_some() { "https:" } else { "http:" };
        let url = node.info().client_url.replacen("http:", scheme, 1);
        tracing::info!(node = node.name(), %url, peers = %node.peer_addr(), tls = self.security.is_some(), "listening");
        let serving = CancellationToken::new();
        let tls = self.security.as_ref().map(|security| Tls::ForClients(security.credentials().clone()));
        let maintenance = OptionFuture::from(self.security.clone().map(|security| {
            let syncing = sync::run(security.clone(), node.clone(), self.state.clone());
            join3(security.clone().follow_files(), handshakes::run(security, node.clone()), syncing)
        }));
        let bounds = Bounds { classes: self.classes.clone(), streams: MAX_STREAMS };
        let accepting = serving::serve_with(listener, self.router.clone(), bounds, tls, serving.clone());
        let server = self.clients.spawn(accepting);
        let fatal = tokio::select! {
            // A failure must be returned even if the caller has already reacted to it with a shutdown.
            biased;
            error = node.fatal() => Some(error),
            Some(_) = maintenance => None,
            () = shutdown.cancelled() => None,
        };
        if fatal.is_none() {
            tracing::info!(node = node.name(), "stopping: handing leadership over, finishing requests");
            transfer_leadership(&node).await;
        }
        self.begin_shutdown();
        serving.cancel();
        let served = finish(server).await;
        self.end(fatal).await?;
        served
    }

    /// Transfers leadership and shuts down. The data directory is unlocked when this returns.
    pub async fn stop(self) {
        transfer_leadership(&self.node).await;
        self.begin_shutdown();
        if let Err(error) = self.end(None).await {
            tracing::warn!(%error, "shutdown failed");
        }
    }
}

/// Aborts the node, so that dropping it or its runtime leaves no task that holds its files.
impl Drop for Running {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Runs a control node on a bound client socket until `shutdown`, then transfers leadership and finishes requests. Starts
/// listening and calls `listening` once the node can serve.
///
/// # Errors
/// `ServerError` if the node fails to start, or after a fatal error.
pub async fn run(
    config: Config,
    security: Option<Arc<Security>>,
    socket: TcpSocket,
    parts: Parts,
    listening: impl FnOnce(SocketAddr) -> std::io::Result<()>,
    shutdown: CancellationToken,
) -> Result<(), ServerError> {
    let bound = socket.local_addr().map_err(ServerError::Serve)?;
    let running = start(&config, security, bound, parts).await?;
    tokio::select! {
        () = wait_for_leader(&running.node) => {}
        () = shutdown.cancelled() => {}
    }
    let listener = {
        let _there = running.clients.enter();
        socket.listen(BACKLOG).map_err(ServerError::Serve)?
    };
    listening(bound).map_err(ServerError::Serve)?;
    running.serve(listener, shutdown).await
}

/// Waits briefly for contact with the leader. Until then it is better to refuse connections than to hold requests, since clients
/// can try another node immediately.
async fn wait_for_leader(node: &Node) {
    let has_others = node.members().len() > 1;
    if has_others && tokio::time::timeout(LEADER_WAIT, node.hears_leader()).await.is_err() {
        tracing::info!(node = node.name(), "no contact with a leader yet");
    }
}

/// Returns the limit on client connections: the file descriptor limit minus the process's reserve, but at least half of that
/// limit.
fn max_connections() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let descriptors = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    descriptors.saturating_sub(OWN_DESCRIPTORS).max(descriptors / 2).min(MAX_CONNECTIONS)
}

async fn finish(mut server: JoinHandle<()>) -> Result<(), ServerError> {
    match tokio::time::timeout(FINISH_WAIT, &mut server).await {
        Ok(ended) => ended.map_err(|error| ServerError::Setup(error.into())),
        Err(_) => {
            tracing::warn!("some requests did not finish in {} s; dropping them", FINISH_WAIT.as_secs());
            server.abort();
            Ok(())
        }
    }
}

async fn transfer_leadership(node: &Node) {
    let leads = node.leads();
    let alone = node.members().len() < 2;
    if leads
        && !alone
        && let Err(error) = node.transfer(None).await
    {
        tracing::info!(%error, "leadership transfer failed; stopping anyway");
    }
}

fn node_config(
    config: &Config,
    bound: SocketAddr,
    parts: &Parts,
    clock: Arc<LogClock>,
    state: watch::Receiver<Arc<Metadata>>,
) -> Result<NodeConfig, ServerError> {
    let settings = state_machine::encode(&config.settings).map_err(|e| ServerError::Setup(e.into()))?;
    let published = state.clone();
    let zones_in_maintenance = move || -> BTreeSet<String> {
        let state = Arc::clone(&published.borrow());
        state.zones_with_turn().into_iter().map(str::to_owned).collect()
    };
    Ok(NodeConfig {
        name: config.node_id.as_str().to_owned(),
        client_url: config.client_url(bound),
        peer_url: config.peer_url(),
        zone: config.zone.clone(),
        zones_in_maintenance: Arc::new(zones_in_maintenance),
        listen_peer: config.peer_listen,
        seeds: config.seeds.clone(),
        bootstrap_expect: config.bootstrap_expect,
        bootstrap_settings: settings,
        settings_diff: Arc::new(settings_diff),
        command_version: COMMAND_VERSION,
        version_in_force: Arc::new(move || state.borrow().command_version()),
        holds_version: config.is_upgrade_manual,
        max_voters: config.max_voters,
        is_learner_only: config.is_learner_only,
        replace_voter_after_ms: config.replace_voter_after_ms,
        timing: config.timing,
        compaction: parts.compaction,
        wall_clock: Arc::new(move || clock.stamp()),
        seed: parts.seed,
    })
}

/// Describes the settings in which two bootstrapping nodes differ, with both values.
fn settings_diff(mine: &[u8], theirs: &[u8]) -> Vec<String> {
    let (Ok(mine), Ok(theirs)) =
        (state_machine::decode::<Settings>(mine), state_machine::decode::<Settings>(theirs))
    else {
        return vec!["cannot decode the bootstrap settings: run the same version everywhere".to_owned()];
    };
    let rows = [
        ("--num-shards", u64::from(mine.num_shards), u64::from(theirs.num_shards)),
        ("--replication-factor", u64::from(mine.replication_factor), u64::from(theirs.replication_factor)),
        ("--failure-timeout (ms)", mine.failure_timeout_ms, theirs.failure_timeout_ms),
        ("lease (ms)", mine.lease_ms, theirs.lease_ms),
        ("--heartbeat-interval (ms)", mine.heartbeat_interval_ms, theirs.heartbeat_interval_ms),
    ];
    let differing = rows.iter().filter(|(_, mine, theirs)| mine != theirs);
    differing.map(|(name, mine, theirs)| format!("{name}: {mine} here, {theirs} there")).collect()
}
