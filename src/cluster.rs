//! The embedded API: runs a control node in the caller's process, and registers that process as a data node.
//!
//! ```text
//!   your process
//!   +---------------------------------------------------------+
//!   | Cluster --- requests ---> API ---> replicated state     |  listen_addr: clients, other Clusters
//!   |    |                       ^                            |  + 1000: Raft
//!   |    '-- agent: registers, --'                            |
//!   |        heartbeats, assignments ---> your ShardHandler   |
//!   +---------------------------------------------------------+
//! ```
//!
//! In the diagram, the *agent* is the task that acts as the data node. It passes the node's assignments to your `ShardHandler`,
//! the trait through which your code stores shards. Raft listens on the port of `listen_addr` plus 1000.
//!
//! [`Cluster::new`] validates the configuration and binds the address. Nothing runs before [`Cluster::start`]. The Cluster sends
//! its requests in-process to the local control node's API, which forwards them to the leader if necessary. Requests take this
//! path even if the local control node is a Raft learner, since a learner also has a copy of the replicated state. One process
//! may hold several Clusters.
//!
//! This process holds copies of the collection `default` only, and a method that names no collection means that one. Nodes,
//! migrations, health and shard ids cover all collections. [`Cluster::create_collection`] needs other data nodes that support
//! collections, such as `vector-node`.
//!
//! Because the Cluster calls the HTTP API in memory, none of the API's logic is duplicated.
//!
//! Invariants: everything that [`Cluster::start`] started ends when you call [`Cluster::stop`] or drop the Cluster. A fatal error
//! in the control node ends that Cluster, never the process. The Cluster's methods then return [`ClusterError::Failed`].
//!
//! Caveats: the Cluster's tasks run on the async runtime that called `start`. If that runtime shuts down before the Cluster is
//! stopped, the control node ends as if it had crashed. The node's files are designed to survive a crash. Only a Cluster created
//! by [`Cluster::secure`] has TLS and role-based access control. Any other serves the private network, and refuses public
//! addresses other than those of its seeds and members ([`ClusterConfig::insecure_listen`]).

mod collections;
mod config;
mod data_node;
mod error;
mod live;
mod local;
mod seeds;
mod stable;
mod types;
mod watch;

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use http::Method;
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::ids::{MigrationId, ShardId};
use ruvector_cluster_protocol::wire::{
    Health, MigrateRequest, Migration, Phase, Plan, RebalanceRequest, Shard as ShardView,
};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::config::SecurityOptions;
use crate::engine::metadata::Metadata;
use config::Checked;
pub use config::ClusterConfig;
pub use error::{ClusterError, Result};
use live::Live;
pub use types::{Node, NodeId, Shard};
pub use watch::ClusterWatch;

/// The page size of list requests.
const PAGE: u64 = 1_000;
/// The long-poll timeout while waiting for a migration. The request is repeated until the migration ends.
const MIGRATION_WAIT_MS: u64 = 10_000;

/// An in-process control node that also registers the process as a data node. See the [module docs](self).
pub struct Cluster {
    checked: Arc<Checked>,
    stage: Mutex<Stage>,
    live: RwLock<Option<Arc<Live>>>,
    /// The state of the latest run, which routes keys even after a stop.
    routing: RwLock<Option<tokio::sync::watch::Receiver<Arc<Metadata>>>>,
}

enum Stage {
    /// Not running. Before the first start, this holds the bound listener.
    Idle(Option<TcpListener>),
    /// The start is in progress, or its future was dropped.
    Starting(live::Task),
    Running(live::Task),
}

impl Stage {
    /// Returns the task, if one may be running.
    fn task(&mut self) -> Option<&mut live::Task> {
        match self {
            Self::Idle(_) => None,
            Self::Starting(task) | Self::Running(task) => Some(task),
        }
    }
}

#[derive(Deserialize)]
struct NodePage {
    nodes: Vec<ruvector_cluster_protocol::wire::Node>,
    next_cursor: Option<String>,
}

impl Cluster {
    /// Validates `config` and binds its address. Starts nothing and writes nothing to disk.
    ///
    /// # Errors
    /// [`ClusterError::Config`] with the invalid field and its valid values. [`ClusterError::Listen`] if the address is in use.
    pub async fn new(config: ClusterConfig) -> Result<Self> {
        Self::with(config, None).await
    }

    /// Like [`Cluster::new`], with TLS, tokens and roles (docs/operating/security.md). Each process has the security directory
    /// or a control node's certificate, and therefore all permissions.
    ///
    /// # Errors
    /// The same as for `new`. Also [`ClusterError::Config`] if a file of `security` is unusable.
    pub async fn secure(config: ClusterConfig, security: SecurityOptions) -> Result<Self> {
        Self::with(config, Some(security)).await
    }

    async fn with(config: ClusterConfig, security: Option<SecurityOptions>) -> Result<Self> {
        let (mut checked, listener) = Checked::of(config).await?;
        checked.security = security;
        checked.open_security()?;
        Ok(Self {
            checked: Arc::new(checked),
            stage: Mutex::new(Stage::Idle(Some(listener))),
            live: RwLock::new(None),
            routing: RwLock::default(),
        })
    }

    /// Starts the control node and begins to register this process as a data node. Use [`wait_for_stable`](Self::wait_for_stable)
    /// to wait until the cluster is ready. Does nothing if the Cluster is running, and restarts it if it has failed.
    ///
    /// # Errors
    /// [`ClusterError::Config`] if the seeds belong to different clusters, or to a different cluster than this node's data.
    /// [`ClusterError::DataDir`] or [`ClusterError::Start`] if the files are unusable or a port is in use. After an error nothing
    /// is running, and `start` may be called again.
    pub async fn start(&self) -> Result<()> {
        let mut stage = self.stage.lock().await;
        match &mut *stage {
            Stage::Running(task) if task.is_running() => return Ok(()),
            Stage::Starting(_) | Stage::Running(_) => self.end(&mut stage).await,
            Stage::Idle(_) => {}
        }
        let Stage::Idle(held) = &mut *stage else { return Ok(()) };
        let seed_cluster_id = seeds::greet_all(&self.checked).await?;
        let listener = match held.take() {
            Some(listener) => listener,
            None => self.checked.listen().await?,
        };
        let (task, starting) = Live::start(self.checked.clone(), listener, seed_cluster_id);
        // If this future is dropped, the task stops by itself, and the next `start` or `stop` waits for that.
        *stage = Stage::Starting(task);
        match starting.await.unwrap_or(Err(ClusterError::NotRunning)) {
            Ok((live, stop_guard)) => {
                if let Stage::Starting(task) = std::mem::replace(&mut *stage, Stage::Idle(None)) {
                    *stage = Stage::Running(task);
                }
                *self.routing.write().unwrap_or_else(PoisonError::into_inner) = Some(live.state.clone());
                *self.live.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(live));
                stop_guard.disarm();
                Ok(())
            }
            Err(error) => {
                self.end(&mut stage).await;
                Err(error)
            }
        }
    }

    /// Stops the task, and waits until the address and the directory are released.
    async fn end(&self, stage: &mut Stage) {
        if let Some(task) = stage.task() {
            task.stop().await;
        }
        let had_started = self.live.write().unwrap_or_else(PoisonError::into_inner).take().is_some();
        if had_started {
            live::wait_until_unlocked(&self.checked.server.data_dir).await;
        }
        *stage = Stage::Idle(None);
    }

    /// Stops the node. Sends no more assignments to the [`ShardHandler`](ruvector_cluster_data_node::handler::ShardHandler), transfers
    /// leadership, finishes requests and closes the files. The address and the directory are free once it returns. Stopping a
    /// Cluster that is not running is not an error. A dropped Cluster stops in the background.
    ///
    /// # Errors
    /// [`ClusterError::Failed`] if the node had already failed.
    pub async fn stop(&self) -> Result<()> {
        let mut stage = self.stage.lock().await;
        let failed = self.live().err().filter(|error| matches!(error, ClusterError::Failed(_)));
        self.end(&mut stage).await;
        failed.map_or(Ok(()), Err)
    }

    /// Waits until the cluster is stable: it has a leader, all voters have caught up, this process is registered and alive, no
    /// shard of `default` is unassigned and no migration is active. Waits at most [`ClusterConfig::stable_timeout`].
    ///
    /// # Errors
    /// [`ClusterError::NotStable`] with the unmet conditions. [`ClusterError::Registration`], immediately, if this process was
    /// rejected as a data node.
    pub async fn wait_for_stable(&self) -> Result<()> {
        stable::wait(&*self.live()?, self.checked.stable_timeout).await
    }

    /// Returns all registered data nodes, sorted by name.
    ///
    /// # Errors
    /// See [`ClusterError`].
    pub async fn nodes(&self) -> Result<Vec<Node>> {
        let live = self.live()?;
        let (mut nodes, mut cursor) = (Vec::new(), String::new());
        loop {
            let call = Call::get("/v1/nodes").query("limit", PAGE).query("cursor", &cursor);
            let page: NodePage = live.request(call).await?;
            let known = live.state.borrow().clone();
            nodes.extend(join_all(page.nodes.into_iter().map(|row| types::node(row, known.clone()))).await);
            match page.next_cursor {
                Some(next) => cursor = next,
                None => return Ok(nodes),
            }
        }
    }

    /// Returns the number of registered data nodes, alive or not, from the local state. Returns 0 if the Cluster is not running.
    pub async fn node_count(&self) -> usize {
        self.live().map_or(0, |live| live.state.borrow().num_nodes())
    }

    /// Returns whether this process is the Raft leader. The result may be stale if another node has just taken over.
    pub async fn is_leader(&self) -> bool {
        self.live().is_ok_and(|live| live.leadership.borrow().mine.is_some())
    }

    /// Computes the shard of `key` in the collection `default`, without I/O. The result changes only when this node applies a
    /// split of that shard.
    ///
    /// # Errors
    /// [`ClusterError::NotFounded`] until this node knows the cluster's number of shards.
    pub fn get_shard_for_key(&self, key: &str) -> Result<ShardId> {
        let routing = self.routing.read().unwrap_or_else(PoisonError::into_inner);
        let shard = routing.as_ref().and_then(|state| state.borrow().shard_of_key(key));
        shard.map_or_else(|| self.live().and(Err(ClusterError::NotFounded)), Ok)
    }

    /// Returns the nodes with a full copy of `shard`, primary first. Empty while the shard is unassigned. The read is
    /// linearizable.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] with 404 if there is no such shard.
    pub async fn get_shard_nodes(&self, shard: ShardId) -> Result<Vec<Node>> {
        let live = self.live()?;
        let row: ShardView = live.request(Call::get(format!("/v1/shards/{shard}"))).await?;
        let node = async |id: ruvector_cluster_protocol::ids::NodeId| {
            let row = live.request(Call::get(format!("/v1/nodes/{id}"))).await?;
            let known = live.state.borrow().clone();
            Ok::<_, ClusterError>(types::node(row, known).await)
        };
        try_join_all(row.primary.into_iter().chain(row.replicas).map(node)).await
    }

    /// Returns one shard.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] with 404 if there is no such shard.
    pub async fn shard(&self, shard: ShardId) -> Result<Shard> {
        let row: ShardView = self.live()?.request(Call::get(format!("/v1/shards/{shard}"))).await?;
        Ok(types::shard(row))
    }

    /// Makes `target` the primary of `shard`, copying the data if necessary, and waits until that is done. The shard keeps
    /// serving requests. The migration continues if the future is dropped. A stalled phase is aborted after the policy's
    /// `phase_timeout_ms`.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] with the reason if the move is not possible, or [`ClusterError::MigrationAborted`].
    pub async fn migrate_shard(&self, shard: ShardId, target: &NodeId) -> Result<()> {
        let migration = self.begin_migration(shard, target).await?;
        self.wait_for_migration(migration).await
    }

    /// Like [`migrate_shard`](Self::migrate_shard), but returns as soon as the migration is committed. If another process has
    /// just requested the same move, returns that migration.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] with the reason if the move is not possible.
    pub async fn begin_migration(&self, shard: ShardId, target: &NodeId) -> Result<MigrationId> {
        let to = ruvector_cluster_protocol::ids::NodeId::new(target)
            .map_err(|error| ClusterError::Config { field: "target", why: error.to_string() })?;
        let request = MigrateRequest { shard, to, from: None, if_epoch: None };
        let call = Call::write(Method::POST, "/v1/migrations", &request)?;
        let result = self.live()?.request::<Migration>(call).await;
        if matches!(result, Err(ClusterError::Refused(_)))
            && let Some(same) = self.same_migration(shard, target).await?
        {
            return Ok(same);
        }
        Ok(result?.id)
    }

    /// Returns the shard's latest migration if it goes to `target`, and is either in flight or has made `target` the primary.
    async fn same_migration(&self, shard: ShardId, target: &NodeId) -> Result<Option<MigrationId>> {
        #[derive(Deserialize)]
        struct Listed {
            migrations: Vec<Migration>,
        }
        let call = Call::get("/v1/migrations").query("shard", shard).query("limit", 1_000);
        let listed: Listed = self.live()?.request(call).await?;
        let last = listed.migrations.into_iter().next_back();
        let Some(last) = last.filter(|last| last.to.as_ref().is_some_and(|to| *target == *to)) else {
            return Ok(None);
        };
        let is_same = match last.phase {
            Phase::Aborted => false,
            Phase::Done => self.shard(shard).await?.primary == *target,
            _ => true,
        };
        Ok(is_same.then_some(last.id))
    }

    /// Waits until a migration ends.
    ///
    /// # Errors
    /// [`ClusterError::MigrationAborted`], or [`ClusterError::Refused`] with 404 if there is no such migration.
    pub async fn wait_for_migration(&self, id: MigrationId) -> Result<()> {
        let live = self.live()?;
        loop {
            let call = Call::get(format!("/v1/migrations/{id}")).query("wait_ms", MIGRATION_WAIT_MS);
            let migration: Migration = live.request(call.within(MIGRATION_WAIT_MS + 2_000, 60_000)).await?;
            match migration.phase {
                Phase::Done => return Ok(()),
                Phase::Aborted => {
                    let why = migration.error.unwrap_or_else(|| "it was cancelled".to_owned());
                    return Err(ClusterError::MigrationAborted { id, why });
                }
                Phase::Queued | Phase::Preparing | Phase::Copying | Phase::Admitting | Phase::HandingOver => {
                }
            }
        }
    }

    /// Plans a balanced placement and starts as many moves as the migration limits allow. The rest follow automatically. Returns
    /// once the moves are committed, without waiting for them to finish.
    ///
    /// # Errors
    /// See [`ClusterError`].
    pub async fn rebalance(&self) -> Result<()> {
        self.plan(RebalanceRequest::default()).await.map(drop)
    }

    /// Like [`rebalance`](Self::rebalance), with the options in `request`. Returns the plan, with a reason for each move. With
    /// `dry_run`, starts nothing.
    ///
    /// # Errors
    /// See [`ClusterError`].
    pub async fn plan(&self, request: RebalanceRequest) -> Result<Plan> {
        self.live()?.request(Call::write(Method::POST, "/v1/rebalance", &request)?).await
    }

    /// Returns the cluster's health, with the reasons for any problem.
    ///
    /// # Errors
    /// See [`ClusterError`]. A missing leader is not an error: the status is then unavailable.
    pub async fn health(&self) -> Result<Health> {
        // A control node waits some seconds for a leader before it reports that there is none.
        self.live()?.request(Call::get("/v1/health").within(7_000, 15_000)).await
    }

    /// Watches all future changes of shards, nodes and migrations, in order and without gaps. A change of a named
    /// collection, or of one of its shards, arrives as `WatchChange::Other`.
    ///
    /// # Errors
    /// [`ClusterError::NotRunning`], [`ClusterError::NotFounded`].
    pub fn watch(&self) -> Result<ClusterWatch> {
        ClusterWatch::new(self.live()?)
    }

    /// Returns the underlying client, which covers the whole API. It tries this process's control node first, then the others.
    ///
    /// # Errors
    /// [`ClusterError::NotRunning`].
    pub fn client(&self) -> Result<ControlClient> {
        Ok(self.live()?.control.clone())
    }

    /// Returns the `host:port` at which others reach this process.
    pub fn advertised(&self) -> &str {
        self.checked.advertised()
    }

    fn live(&self) -> Result<Arc<Live>> {
        let live = self.live.read().unwrap_or_else(PoisonError::into_inner).clone();
        let live = live.ok_or(ClusterError::NotRunning)?;
        match live.failure() {
            Some(failure) => Err(failure),
            None => Ok(live),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(task) = self.stage.get_mut().task() {
            task.begin_stop();
        }
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("node_id", &self.checked.server.node_id)
            .field("advertised", &self.advertised())
            .field("running", &self.live().is_ok())
            .finish_non_exhaustive()
    }
}

/// Converts a duration to whole milliseconds.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
