//! Assembles a data node at startup. This module opens the node's directory, security state and copies, and connects these parts.

use std::sync::{Arc, Mutex, OnceLock};

use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::control::{ControlClient, ControlOptions, Http};
use ruvector_cluster_protocol::metrics::latencies;
use ruvector_cluster_protocol::origin::host_of;
use ruvector_cluster_protocol::router::Router;
use ruvector_cluster_security::{SecurityError, redact};
use tokio_util::sync::CancellationToken;

use super::host::NodeHost;
use super::starting::open_copies;
use super::{DataDir, DataNode, Inner, NodeConfig, NodeError, NodeTask, ShardStore, raise_open_files};
use crate::agent::{Agent, AgentConfig, HostError, LeaseWatch, Outbox, Reporter};
use crate::audience::NodeAudience;
use crate::control_thread::ControlThread;
use crate::copies::{Parts, TokioSpawn};
use crate::gateway::Gateway;
use crate::gateway::fence::Scope;
use crate::gateway::server_state::ServerState;
use crate::index_transfer::IndexTransfers;
use crate::integrity::Integrity;
use crate::peers::Peers;
use crate::peers::reachability::Reachability;
use crate::security::{NodeSecurity, SecurityConfig};
use crate::storage::collections::Collections;
use crate::storage::node_store::{Directory, NodeCopies};

/// Why [`DataNode::open_secure`] has failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// An error that can also occur without security.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// An access file, a key or a certificate can't be used.
    #[error(transparent)]
    Security(#[from] SecurityError),
}

ruvector_cluster_protocol::debug_with_causes!(OpenError);

impl<S: ShardStore> DataNode<S> {
    /// Opens the node's directory and its copies, and starts following the shard map. The node serves nothing until
    /// [`NodeTask::run`] is called.
    ///
    /// # Errors
    /// [`NodeError`], whose message suggests a fix.
    pub async fn open(config: NodeConfig, options: S::Options) -> Result<(Self, NodeTask<S>), NodeError> {
        Self::open_under(control_client(&config)?, config, options).await
    }

    /// Like [`DataNode::open`], but uses the caller's control client. Meant for tests over another transport.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn open_under(
        control: ControlClient,
        config: NodeConfig,
        options: S::Options,
    ) -> Result<(Self, NodeTask<S>), NodeError> {
        let dir = open_dir(&config, S::layout(&options)).await?;
        NodeSecurity::check_open(&config.data_dir)
            .map_err(|error| NodeError::Copies(HostError(error.to_string())))?;
        Self::assemble(Arc::new(dir), control, None, config, options).await
    }

    /// Like [`DataNode::open`], for a secure cluster. On the node's first start, waits until the cluster accepts it. A node that
    /// has neither an access file nor certificates, and has never joined, runs without security. If `config.coordinators` is
    /// empty, the access file's are used.
    ///
    /// Serve it with [`DataNode::credentials`], and pass each request to [`DataNode::receive`].
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open_secure(
        mut config: NodeConfig,
        security: SecurityConfig,
        options: S::Options,
    ) -> Result<(Self, NodeTask<S>), OpenError> {
        let dir = open_dir(&config, S::layout(&options)).await?;
        let security = NodeSecurity::open(security, &config.node_id, &config.data_dir, &config.coordinators)?;
        let control = match &security {
            Some(security) => {
                let control = security.control();
                config.coordinators = (0..control.coordinators()).map(|at| control.url_of(at)).collect();
                dir.cluster_id().iter().for_each(|cluster_id| control.rebind(cluster_id));
                security.join().await;
                control.clone()
            }
            None => control_client(&config)?,
        };
        Ok(Self::assemble(Arc::new(dir), control, security.map(Arc::new), config, options).await?)
    }

    async fn assemble(
        dir: Arc<DataDir>,
        control: ControlClient,
        security: Option<Arc<NodeSecurity>>,
        config: NodeConfig,
        options: S::Options,
    ) -> Result<(Self, NodeTask<S>), NodeError> {
        raise_open_files();
        let store_id = dir.identity().store_id;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let lease = LeaseWatch::new(clock.clone());
        let (reporter, outbox) = Outbox::new();
        let peers = bind_clients(&dir, &control, &S::layout(&options), security.as_deref())?;
        let parts = parts_of(&config, &clock, &lease, reporter, &peers);
        let directory = Directory::load(dir.clone(), options.clone()).await.map_err(NodeError::Copies)?;
        let copies = open_copies(parts, directory, &control).await.map_err(NodeError::Copies)?;
        send_forks(&peers, &copies);
        let stop = CancellationToken::new();
        let router = Router::start(control.clone(), stop.clone());
        peers.follow(router.cache().clone());
        let (node_id, reachability, server_state) =
            (config.node_id.clone(), Reachability::default(), ServerState::default());
        // Use separate connections, so that replication messages never queue behind client requests.
        let for_clients = peers.for_clients(reachability.clone()).map_err(NodeError::Http)?;
        let gateway = Gateway::new(
            node_id.clone(),
            router.clone(),
            copies.clone(),
            lease.clone(),
            for_clients,
            server_state.clone(),
            reachability.clone(),
        );
        let gateway = gateway.map_err(no_threads)?;
        let for_agent = Arc::new(NodeHost {
            dir,
            integrity: Integrity::new(&node_id, &copies, &peers, router.cache()),
            indexes: IndexTransfers::new(&node_id, &copies, &peers, router.cache()),
            copies: copies.clone(),
            peers: peers.clone(),
            reachability,
            server_state: server_state.clone(),
            class_usage: OnceLock::new(),
        });
        let audience = Arc::new(open_audience(&config).await);
        let gossip = config.gossip_config(&store_id, audience.gate.clone());
        let settings = redact(&format!("{config:#?}")).into_owned();
        let host = host_of(&format!("http://{}", config.addr)).unwrap_or_default();
        let agent_config = AgentConfig::new(node_id.clone(), config.registration(store_id));
        let agent =
            Agent::new(agent_config, control.clone(), for_agent.clone(), clock, lease.clone(), outbox)
                .remembering_in(for_agent.dir.path())
                .with_collections(Collections::host(&copies, &lease));
        let inner = Inner::<S> {
            node_id,
            host,
            copies,
            gateway,
            router,
            control: control.clone(),
            peers,
            security,
            audience,
            for_agent,
            lease,
            readiness: Mutex::default(),
            write_seconds: latencies(),
            settings,
            store_options: Arc::new(options),
        };
        let node =
            Self { options: inner.store_options.clone(), inner: Arc::new(inner), scope: Scope::default() };
        Ok((node.clone(), NodeTask { node, agent, server_state, control, gossip, stop }))
    }
}

/// Opens the directory on another thread, so that the caller can give up a start on a hung disk.
async fn open_dir(config: &NodeConfig, layout: String) -> Result<DataDir, NodeError> {
    let (path, node) = (config.data_dir.clone(), config.node_id.clone());
    let opened = tokio::task::spawn_blocking(move || DataDir::open(&path, &node, &layout)).await;
    Ok(opened.map_err(|error| NodeError::Copies(HostError(error.to_string())))??)
}

fn send_forks<S: ShardStore>(peers: &Peers, copies: &Arc<NodeCopies<S>>) {
    // The copies own a clone of `peers`.
    let copies = Arc::downgrade(copies);
    peers.send_forks(move |shard, epoch| {
        let store = copies.upgrade().and_then(|copies| copies.store(shard));
        store.map(|store| store.inner().forks_in(epoch)).unwrap_or_default()
    });
}

async fn open_audience(config: &NodeConfig) -> NodeAudience {
    if config.insecure_listen {
        NodeAudience::anyone()
    } else {
        NodeAudience::inherited(&config.data_dir).await
    }
}

fn parts_of(
    config: &NodeConfig,
    clock: &Arc<dyn Clock>,
    lease: &LeaseWatch,
    reporter: Reporter,
    peers: &Peers,
) -> Parts {
    Parts {
        node: config.node_id.clone(),
        clock: clock.clone(),
        lease: lease.clone(),
        reporter,
        messenger: Arc::new(peers.clone()),
        spawn: Arc::new(TokioSpawn),
    }
}

/// Creates the client for other data nodes. Binds it and `control` to the directory's cluster, if the node has joined one.
fn bind_clients(
    dir: &DataDir,
    control: &ControlClient,
    layout: &str,
    security: Option<&NodeSecurity>,
) -> Result<Peers, NodeError> {
    let peers = Peers::new(layout).map_err(NodeError::Http)?.secured(security.map(NodeSecurity::credentials));
    if let Some(cluster_id) = dir.cluster_id() {
        control.rebind(&cluster_id);
        peers.set_cluster(&cluster_id);
    }
    Ok(peers)
}

/// Creates the client of a node without security.
pub(super) fn control_client(config: &NodeConfig) -> Result<ControlClient, NodeError> {
    let options = ControlOptions::new(config.coordinators.clone());
    let transport = ControlThread::new(Http::new(options.attempt_timeout_ms)?);
    Ok(ControlClient::over(options, Arc::new(transport))?)
}

fn no_threads(error: std::io::Error) -> NodeError {
    NodeError::Copies(HostError(format!("cannot start the read and search threads: {error}")))
}
