//! Starts the control node and the data node of an embedded `Cluster`. Also runs the task that later shuts down both nodes in
//! order.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::control::{Call, ControlClient, ControlError, ControlOptions, Http};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_raft::{LeadershipState, Phase};
use ruvector_cluster_security::Proof;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::config::Checked;
use super::data_node::DataNode;
use super::local::{LocalFirst, LocalRouter, RouterGuard};
use super::{ClusterError, Result};
use crate::engine::metadata::{Metadata, Settings};
use crate::server::{self, Parts, Running, ServerError};
use ruvector_cluster_protocol::causes::with_causes;

/// The handles that the methods of a running `Cluster` use.
pub(super) struct Live {
    /// This process's name, as control node and as data node.
    pub(super) name: NodeId,
    /// The bootstrap settings in this process's configuration.
    pub(super) configured: Settings,
    /// The current leadership.
    pub(super) leadership: watch::Receiver<LeadershipState>,
    /// Whether this node has discovered its cluster.
    pub(super) phase: watch::Receiver<Phase>,
    /// The latest published local state.
    pub(super) state: watch::Receiver<Arc<Metadata>>,
    /// A client that tries this process's control node first, then the others.
    pub(super) control: ControlClient,
    /// Why the data node stopped, if it failed.
    pub(super) refused: watch::Receiver<Option<String>>,
    stage: watch::Receiver<Stage>,
}

/// The task's lifecycle stage. If the runtime shuts down, the channel closes without a final value.
#[derive(Clone)]
enum Stage {
    Running,
    /// The node failed, and the remaining parts are shutting down.
    Failing(Arc<ServerError>),
    /// The address and the directory are free.
    Ended(Option<Arc<ServerError>>),
}

impl Stage {
    fn failure(&self) -> Option<ClusterError> {
        match self {
            Self::Running => None,
            Self::Failing(error) | Self::Ended(Some(error)) => Some(ClusterError::Failed(error.clone())),
            Self::Ended(None) => Some(ClusterError::NotRunning),
        }
    }
}

/// A handle to stop the task.
pub(super) struct Task {
    shutdown: CancellationToken,
    stage: watch::Receiver<Stage>,
}

/// The result of a start. Dropping it unread stops whatever was started.
pub(super) type Starting = oneshot::Receiver<Result<(Live, DropGuard)>>;

impl Task {
    /// Returns whether the task is running and has not been asked to stop.
    pub(super) fn is_running(&self) -> bool {
        let runs = matches!(*self.stage.borrow(), Stage::Running);
        runs && self.stage.has_changed().is_ok() && !self.shutdown.is_cancelled()
    }

    pub(super) fn begin_stop(&self) {
        self.shutdown.cancel();
    }

    pub(super) async fn stop(&mut self) {
        self.begin_stop();
        let ended = self.stage.wait_for(|stage| matches!(stage, Stage::Ended(_))).await;
        if ended.is_err() {
            tracing::warn!("the cluster's task was dropped because its runtime shut down");
        }
    }
}

impl Live {
    /// Spawns the task that starts all parts and later shuts them down.
    pub(super) fn start(
        checked: Arc<Checked>,
        listener: TcpListener,
        seed_cluster_id: Option<String>,
    ) -> (Task, Starting) {
        let (started, starting) = oneshot::channel();
        let (stage_tx, stage) = watch::channel(Stage::Running);
        let shutdown = CancellationToken::new();
        let (stop, seen) = (shutdown.clone(), stage.clone());
        tokio::spawn(async move {
            let failed = match begin(&checked, listener, seed_cluster_id.as_deref(), seen).await {
                Ok((live, components)) => {
                    // If nobody receives the result, its guard is dropped, which stops the node.
                    let unread = started.send(Ok((live, stop.clone().drop_guard())));
                    drop(unread);
                    run(components, &stage_tx, stop).await
                }
                Err(error) => {
                    drop(started.send(Err(error)));
                    None
                }
            };
            stage_tx.send_replace(Stage::Ended(failed));
        });
        (Task { shutdown, stage }, starting)
    }

    /// Sends a request, to this process's control node first.
    pub(super) async fn request<T: DeserializeOwned>(&self, call: Call) -> Result<T> {
        let call = call.at(0);
        Ok(self.unless_failed(self.control.send(&call)).await?.body)
    }

    /// Runs a call of `control`, unless the node fails or stops first.
    pub(super) async fn unless_failed<T>(
        &self,
        call: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T> {
        tokio::select! {
            response = call => Ok(response?),
            failure = self.failed() => Err(failure),
        }
    }

    /// Returns an error if the node has failed or stopped.
    pub(super) fn failure(&self) -> Option<ClusterError> {
        // Check for closure first: once the channel is closed, its value is final.
        let is_gone = self.stage.has_changed().is_err();
        let failure = self.stage.borrow().failure();
        failure.or_else(|| is_gone.then_some(ClusterError::NotRunning))
    }

    /// Waits until the node fails or stops.
    pub(super) async fn failed(&self) -> ClusterError {
        let mut stage = self.stage.clone();
        let failed = stage.wait_for(|stage| stage.failure().is_some()).await.ok();
        failed.and_then(|stage| stage.failure()).unwrap_or(ClusterError::NotRunning)
    }
}

/// The started parts, which `run` takes over.
struct Started {
    running: Running,
    listener: TcpListener,
    part: DataNode,
    control: ControlClient,
    refused: watch::Sender<Option<String>>,
    router: RouterGuard,
}

async fn begin(
    checked: &Checked,
    listener: TcpListener,
    seed_cluster_id: Option<&str>,
    stage: watch::Receiver<Stage>,
) -> Result<(Live, Started)> {
    let security = checked.open_security()?;
    let credentials = security.as_ref().map(|security| security.credentials().clone());
    let parts = Parts::new(&checked.server, security.as_deref()).map_err(ClusterError::Start)?;
    let part = DataNode::open(checked, parts.gate.clone(), credentials.clone())?;
    let bound = listener.local_addr().map_err(|e| ClusterError::Start(ServerError::Serve(e)))?;
    let own = checked.advertised().to_owned();
    let coordinators = std::iter::once(own.clone()).chain(checked.server.seeds.iter().cloned());
    let options = ControlOptions::new(coordinators.collect());
    let others = credentials.iter().fold(Http::new(options.attempt_timeout_ms)?, Http::secured);
    let proof = credentials.map(|_| Proof::of_control(checked.server.node_id.as_str()));
    let running = server::start(&checked.server, security, bound, parts).await;
    let running = running.map_err(|error| checked.explained(error))?;
    if let Err(error) = check_cluster_id(&running, seed_cluster_id) {
        running.stop().await;
        return Err(error);
    }
    let router = LocalRouter::of(&running);
    let held = router.until_dropped();
    let control = ControlClient::over(options, Arc::new(LocalFirst { own, router, proof, others }))?;
    let (refused_by, refused) = watch::channel(None);
    let live = Live {
        name: checked.server.node_id.clone(),
        configured: checked.server.settings.clone(),
        leadership: running.node.leadership(),
        phase: running.node.phase(),
        state: running.state.clone(),
        control: control.clone(),
        refused,
        stage,
    };
    Ok((live, Started { running, listener, part, control, refused: refused_by, router: held }))
}

/// Checks that a node with existing data belongs to the same cluster as its seeds.
fn check_cluster_id(running: &Running, seed_cluster_id: Option<&str>) -> Result<()> {
    match (running.node.cluster_id(), seed_cluster_id) {
        (Some(own), Some(seed_cluster_id)) if own != seed_cluster_id => Err(ClusterError::Config {
            field: "seeds",
            why: format!(
                "the seeds belong to cluster {seed_cluster_id}, but this node's data belongs to {own}: correct the seeds, or use another data_dir"
            ),
        }),
        _ => Ok(()),
    }
}

/// Waits up to 5 s until the control node's directory is unlocked. Its aborted tasks hold the lock until the runtime has dropped them.
pub(super) async fn wait_until_unlocked(dir: &Path) {
    for _ in 0..500 {
        let Ok(dir) = File::open(dir) else { return };
        if !matches!(dir.try_lock(), Err(TryLockError::WouldBlock)) {
            // Closing the file is not enough while a child process is being spawned.
            dir.unlock().ok();
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Serves until `shutdown` or a failure, and returns the failure if any. Stops the data node first, since its shutdown needs a
/// control node.
async fn run(
    components: Started,
    stage_tx: &watch::Sender<Stage>,
    shutdown: CancellationToken,
) -> Option<Arc<ServerError>> {
    let Started { running, listener, part, control, refused, router: _router } = components;
    let (stop_data, stop_serving) = (CancellationToken::new(), CancellationToken::new());
    let node = running.node.clone();
    let state = running.state.clone();
    let data = tokio::spawn(run_data_node(part, control, state, node.phase(), refused, stop_data.clone()));
    let mut serving = tokio::spawn(running.serve(listener, stop_serving.clone()));
    let early_exit = tokio::select! {
        biased;
        error = node.fatal() => {
            let error = Arc::new(ServerError::Fatal(error));
            tracing::error!(node = node.name(), %error, "the embedded control node stopped on a fatal error");
            stage_tx.send_replace(Stage::Failing(error));
            None
        }
        served = &mut serving => Some(served),
        () = shutdown.cancelled() => None,
    };
    stop_data.cancel();
    if let Err(error) = data.await {
        tracing::error!(node = node.name(), %error, "the data node's task failed");
    }
    stop_serving.cancel();
    let served = match early_exit {
        Some(served) => served,
        None => serving.await,
    };
    match served {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(Arc::new(error)),
        Err(error) => Some(Arc::new(ServerError::Setup(error.into()))),
    }
}

/// Runs the data node until `stopping`. Reports an earlier exit, including a panic of the handler, through `refused`.
async fn run_data_node(
    part: DataNode,
    control: ControlClient,
    mut state: watch::Receiver<Arc<Metadata>>,
    mut phase: watch::Receiver<Phase>,
    refused: watch::Sender<Option<String>>,
    stopping: CancellationToken,
) {
    // Until the cluster has admitted the control node, its name may be another process's, so the data node must not register.
    tokio::select! {
        biased;
        true = async { state.wait_for(|state| state.founded().is_some()).await.is_ok() } => {}
        true = async { phase.wait_for(|phase| *phase == Phase::Running).await.is_ok() } => {}
        () = stopping.cancelled() => return,
    }
    let why = match tokio::spawn(part.run(control, state, stopping)).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => with_causes(&error),
        Err(error) => format!("the shard handler failed: {error}"),
    };
    tracing::error!(why, "the embedded data node has stopped");
    refused.send_replace(Some(why));
}
