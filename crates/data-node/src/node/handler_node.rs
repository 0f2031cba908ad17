//! Assembles a data node from a `ShardHandler` whose copies another process stores. The node has the identity, lease, restore
//! history and TLS of any other data node, and can leave and rejoin the cluster as that process comes and goes.

use std::sync::Arc;

use ruvector_cluster_protocol::clock::SystemClock;
use ruvector_cluster_protocol::ids::ShardId;
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::opening::control_client;
use super::persisting_host::PersistingHost;
use super::{DataDir, NodeConfig, OpenError};
use crate::agent::{Agent, AgentConfig, AgentError, LeaseWatch, Outbox, recall_control_nodes};
use crate::copies::TokioSpawn;
use crate::handler::{HandlerHost, HandlerOptions, ShardHandler};
use crate::security::{NodeSecurity, SecurityConfig};

/// A data node without gossip, whose handler lists all its copies.
pub struct HandlerNode {
    handled: Arc<HandlerHost>,
    agent: Mutex<Agent>,
    restart: Arc<Notify>,
    lease: LeaseWatch,
    /// Renews the certificate, also while the node is not registered.
    _renewing: Option<AbortOnDropHandle<()>>,
}

impl HandlerNode {
    /// Opens a node that registers with `kind`. On its first start in a secure cluster, waits until its key is signed.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open(
        config: NodeConfig,
        security: SecurityConfig,
        dir: Arc<DataDir>,
        kind: &str,
        handler: Arc<dyn ShardHandler>,
        options: HandlerOptions,
    ) -> Result<Self, OpenError> {
        let id = config.node_id.clone();
        let security = NodeSecurity::open(security, &id, dir.path(), &config.coordinators)?;
        let control = match &security {
            Some(security) => security.control().clone(),
            None => control_client(&config)?,
        };
        control.introduce(&id);
        recall_control_nodes(dir.path(), &control);
        if let Some(cluster_id) = dir.saved_cluster_id() {
            control.rebind(&cluster_id);
        }
        let mut renewing = None;
        if let Some(security) = security {
            security.join().await;
            renewing = Some(AbortOnDropHandle::new(tokio::spawn(async move { security.run().await })));
        }
        let (lease, (reporter, outbox)) = (LeaseWatch::new(Arc::new(SystemClock)), Outbox::new());
        let handled =
            HandlerHost::start(id.clone(), handler, lease.clone(), reporter, Arc::new(TokioSpawn), options);
        handled.never_infer_copies();
        let host = Arc::new(PersistingHost::new(handled.clone(), dir.clone()).without_disk());
        let config = AgentConfig::new(id, config.registration(dir.identity().store_id));
        let agent = Agent::new(config, control, host, Arc::new(SystemClock), lease.clone(), outbox)
            .remembering_in(dir.path())
            .of_kind(kind.to_owned());
        let restart = agent.restart_signal();
        Ok(Self { handled, agent: Mutex::new(agent), restart, lease, _renewing: renewing })
    }

    /// Like [`Agent::run`]. After `Ok`, another call registers the node again.
    ///
    /// # Errors
    /// [`AgentError`].
    pub async fn run(&self, stop: CancellationToken) -> Result<(), AgentError> {
        self.agent.lock().await.run_until(stop).await
    }

    /// Makes a running node register again without reporting a stop. It keeps its shards, at higher epochs.
    pub fn register_again(&self) {
        self.restart.notify_waiters();
    }

    /// See [`HandlerHost::nudge`].
    pub fn nudge(&self, shard: ShardId) {
        self.handled.nudge(shard);
    }

    /// Requests a heartbeat before the interval is over.
    pub fn send_heartbeat_soon(&self) {
        self.lease.renew_soon();
    }

    /// Returns the length of the last lease that was granted, or 0 before the first.
    pub fn lease_ms(&self) -> u64 {
        self.lease.length_ms()
    }
}
