//! Passes inputs to the task that runs one copy. The rest of the data node holds a handle to the task, and uses the handle to
//! send client requests and other inputs.

use std::sync::Arc;

use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::CopyFault;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::failing::Failing;
use super::health::Health;
use super::links::Links;
use super::pacing::Pacer;
use super::published::Published;
use super::store::CopyStore;
use super::task::CopyTask;
use super::task_input::TaskInput;
use super::worker::{self, MonitoredStore};
use crate::replica::event::{Refusal, ReportOutcome};
use crate::replica::fencing::Confirmation;
use crate::replica::input::{Input, Operation};
use crate::replica::output::Reply;
use crate::replica::partitioning::Partitioning;
use crate::replica::{Limits, Replica, ReportId};

/// The capacity of a task's request queue. The replica has its own bounded queue in addition.
const MAX_QUEUED: usize = 4_096;
/// How long a request waits for a primary that can't serve yet, in milliseconds. It is shorter than a request's timeout, so that
/// the sender can route the request again, perhaps to the next primary.
const HOLD_MS: u64 = 2_000;

/// The task of one copy, and its store.
pub(super) struct CopyHandle<S> {
    pub(super) store: Arc<S>,
    pub(super) published: Arc<Published>,
    pub(super) health: Arc<Health>,
    pub(super) pacer: Arc<Pacer>,
    pub(super) changes: watch::Sender<()>,
    requests: mpsc::Sender<TaskInput>,
    /// Results of the replica's own outputs, which the task processes first.
    completions: mpsc::UnboundedSender<TaskInput>,
}

impl<S: CopyStore> CopyHandle<S> {
    /// Starts the tasks of `shard` over its opened store. `found_under` is the incarnation on the node's disk.
    pub(super) async fn start(
        links: Arc<Links>,
        idle_permits: Arc<Semaphore>,
        shard: ShardId,
        store: S,
        found_under: Incarnation,
        partitioning: Option<Partitioning>,
    ) -> Self {
        let parts = links.parts.clone();
        // The assignments of other shards wait for this call. On a stalled disk, the store's task completes it.
        let (found, failing) = match parts.lease.disk().unless_stalled(store.found()).await {
            Some(Ok(found)) => (Ok(found), None),
            Some(Err(error)) => (Err(error), store.failing()),
            None => (Ok(None), Some(Failing::new(CopyFault::Stalled, "the copy is not open yet"))),
        };
        let is_unread = failing.is_some();
        let found = found.unwrap_or_else(|error| {
            if !is_unread {
                tracing::error!(%shard, %error, "cannot open the copy, treating it as lost");
            }
            None
        });
        let limits = Limits { hold_ms: HOLD_MS, ..Limits::default() };
        let replica = Replica::new(parts.node.clone(), shard, limits, found).partitioned(partitioning);
        let replica = if is_unread { replica.unread() } else { replica };
        let mut replica = replica.fenced_by_copies(parts.clock.boot_ms(), found_under);
        replica.handle(parts.clock.boot_ms(), Input::CutsFound(store.cuts()));
        let store = Arc::new(store);
        let (requests, queued) = mpsc::channel(MAX_QUEUED);
        let (completions, completed) = mpsc::unbounded_channel();
        let (actions, to_store) = mpsc::unbounded_channel();
        let (changes, changed) = watch::channel(());
        let health = Health::new(shard, parts.lease.clone(), completions.clone());
        if is_unread {
            health.set_stuck(failing);
        }
        let monitored = MonitoredStore { store: store.clone(), health: health.clone() };
        let task = CopyTask::new(links.clone(), shard, replica, store.clone(), actions, completions.clone());
        let published = task.published();
        let pacer = Pacer::new(links.clone(), published.clone());
        let guard = (links.deletions.clone(), pacer.clone(), shard);
        let storing =
            worker::run(monitored.clone(), guard, is_unread, to_store, completions.clone(), changes.clone());
        parts.spawn.spawn(&format!("shard {shard}'s store"), Box::pin(storing));
        let maintaining = worker::maintain(monitored, parts.clock.clone(), idle_permits, changed);
        parts.spawn.spawn(&format!("shard {shard}'s maintenance"), Box::pin(maintaining));
        parts.spawn.spawn(&format!("shard {shard}"), Box::pin(task.run(queued, completed)));
        Self { store, published, health, pacer, changes, requests, completions }
    }

    /// Checks the store's health after a client's read failed, and triggers its recovery.
    pub(super) fn check_store(&self) {
        let failing = self.store.failing();
        if failing.is_some() {
            self.health.set_store_failing(failing);
            self.changes.send_replace(());
        }
    }

    /// Waits for a read of the store, unless the copy steps back first. The read may hang, and another copy can serve it.
    pub(super) async fn unless_stepping_back<T>(&self, read: impl Future<Output = Option<T>>) -> Option<T> {
        let stepped_back =
            async { drop(self.published.steps_back.subscribe().wait_for(|steps_back| *steps_back).await) };
        tokio::select! {
            biased;
            body = read => body,
            () = stepped_back => None,
        }
    }

    /// Passes the outcome of a report on to the task, ahead of requests.
    pub(super) fn reported(&self, report: ReportId, outcome: ReportOutcome) {
        if self.completions.send(TaskInput::Reported(report, outcome)).is_err() {
            tracing::debug!("the shard's task has exited");
        }
    }

    /// Queues `input`, waiting for capacity. If the task has exited, `input` is dropped together with its response channel.
    pub(super) async fn send(&self, input: TaskInput) {
        if self.requests.send(input).await.is_err() {
            tracing::debug!("the shard's task has exited");
        }
    }

    /// Queues a client's operation. It is refused if the queue is full.
    pub(super) fn request(&self, epoch: Option<Epoch>, operation: Operation) -> PendingReply {
        let (reply, answered) = oneshot::channel();
        let queued = self.requests.try_send(TaskInput::Client { epoch, operation, reply });
        PendingReply(queued.is_ok().then_some(answered))
    }

    /// Asks the copy to confirm the epoch of the primary `from`, ahead of requests. `named` is this node's incarnation as the primary
    /// knows it.
    pub(super) fn confirm(
        &self,
        from: (NodeId, Incarnation),
        named: Incarnation,
        epoch: Epoch,
    ) -> oneshot::Receiver<Confirmation> {
        let (answer, answered) = oneshot::channel();
        if self.completions.send(TaskInput::Confirm { from, named, epoch, answer }).is_err() {
            tracing::debug!("the shard's task has exited");
        }
        answered
    }

    /// Returns [`Replica::stale_read_version`].
    pub(super) async fn stale_read_version(&self) -> Option<(Epoch, u64)> {
        let (answer, answered) = oneshot::channel();
        self.send(TaskInput::StaleReadVersion(answer)).await;
        answered.await.ok().flatten()
    }

    /// Waits until a read may start. `epoch` is the client's.
    pub(super) async fn start_read(&self, epoch: Option<Epoch>, clock: &dyn Clock) -> Reply {
        match self.published.read_permit().and_then(|permit| permit.starts(epoch, clock.boot_ms())) {
            Some(epoch) => Reply::ReadAt { epoch },
            None => self.request(epoch, Operation::Read).receive().await,
        }
    }

    /// Whether the result of a read under `epoch` may be returned to the client.
    pub(super) async fn confirms_read(&self, epoch: Epoch, clock: &dyn Clock) -> bool {
        if self.published.read_permit().is_some_and(|permit| permit.confirms(epoch, clock.boot_ms())) {
            return true;
        }
        let (answer, answered) = oneshot::channel();
        self.send(TaskInput::ConfirmRead { epoch, answer }).await;
        answered.await.unwrap_or(false)
    }
}

/// The pending reply to a client's operation; `None` if the queue was full. Dropping this counts as a client disconnect.
pub(super) struct PendingReply(Option<oneshot::Receiver<Reply>>);

impl PendingReply {
    pub(super) async fn receive(self) -> Reply {
        let Some(answered) = self.0 else { return Reply::Refused(Refusal::Unavailable) };
        // The task exits only with the node, and it is then unknown how far the operation got.
        answered.await.unwrap_or(Reply::Refused(Refusal::OutcomeUnknown))
    }
}
