//! Makes calls into openraft safe to cancel.
//!
//! openraft runs its main loop, the *core*, in a task. If a call finds that the core has stopped, openraft awaits that task's
//! join handle, to learn why the core stopped. If the first call that awaits the handle is cancelled, the next call panics
//! ("RaftCore should have already quit"), and the process exits without logging why the core stopped. Calls can be cancelled at
//! any time: by a client disconnect, a deadline, or an abort of the node.
//!
//! So if the caller drops a call while the core is stopping, this module lets the call continue in the background. The call ends
//! at the latest when the core has stopped. While the core runs normally, a dropped call is cancelled as usual.
//!
//! Invariant: once openraft is running, only this module calls into openraft. Other modules may read openraft's metrics, because
//! reading them never awaits the join handle.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError};
use openraft::metrics::{RaftServerMetrics, Wait};
use openraft::raft::linearizable_read::Linearizer;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, ClientWriteResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{WatchReceiverOf, WriteResponderOf};
use openraft::{ChangeMembers, Raft, RaftMetrics, ReadPolicy};
use ruvector_cluster_storage::SnapshotFile;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::machine_store::MachineStore;
use crate::types::{Command, CommittedLeaderId, Peer, TypeConfig, Vote};

type Snapshot = openraft::Snapshot<CommittedLeaderId, u64, Peer, SnapshotFile>;
type RaftResult<T, E> = Result<T, RaftError<TypeConfig, E>>;

/// How long the core may take to finish one pass of its loop, and to publish its metrics.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// A running openraft instance. Clones are handles to the same instance.
#[derive(Clone)]
pub(crate) struct Consensus {
    raft: Raft<TypeConfig, MachineStore>,
    /// Set to true before the core is shut down or aborted.
    stopping: watch::Receiver<bool>,
    /// The runtime on which dropped calls continue.
    runtime: Handle,
}

/// A call in flight.
struct Call<'a, T: Send + 'static> {
    consensus: &'a Consensus,
    future: Option<BoxFuture<'static, T>>,
}

impl<T: Send + 'static> Future for Call<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Some(call) = &mut self.future else { return Poll::Pending };
        let polled = call.poll_unpin(context);
        if polled.is_ready() {
            self.future = None;
        }
        polled
    }
}

impl<T: Send + 'static> Drop for Call<'_, T> {
    fn drop(&mut self) {
        if let Some(call) = self.future.take()
            && self.consensus.is_stopping()
        {
            self.consensus.runtime.spawn(call.map(drop));
        }
    }
}

impl Consensus {
    /// Must be called inside a tokio runtime.
    pub(crate) fn new(raft: Raft<TypeConfig, MachineStore>, stopping: watch::Receiver<bool>) -> Self {
        Self { raft, stopping, runtime: Handle::current() }
    }

    fn is_stopping(&self) -> bool {
        let mut metrics = self.raft.metrics();
        *self.stopping.borrow()
            || metrics.borrow_and_update().running_state.is_err()
            // A core that panics drops the sender.
            || matches!(metrics.changed().now_or_never(), Some(Err(_)))
    }

    fn call<T, F>(&self, call: impl FnOnce(Raft<TypeConfig, MachineStore>) -> F) -> Call<'_, T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        Call { consensus: self, future: Some(call(self.raft.clone()).boxed()) }
    }

    pub(crate) fn metrics(&self) -> WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>> {
        self.raft.metrics()
    }

    pub(crate) fn server_metrics(&self) -> WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>> {
        self.raft.server_metrics()
    }

    /// Returns a handle that waits for a condition on the metrics.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> Wait<TypeConfig> {
        self.raft.wait(timeout)
    }

    /// Shuts the core down and waits until it has stopped.
    pub(crate) async fn shutdown(&self) {
        // The error is ignored: an aborted core has stopped, too.
        drop(self.call(|raft| async move { raft.shutdown().await }).await);
    }

    /// Proposes a command, fenced by `term` if given. The responder receives the outcome.
    pub(crate) async fn write(
        &self,
        command: Command,
        responder: WriteResponderOf<TypeConfig>,
        term: Option<u64>,
    ) -> Result<(), Fatal<TypeConfig>> {
        self.call(|raft| async move {
            let request = raft.write(command).responder(responder);
            match term {
                Some(term) => request.with_leader(term).await,
                None => request.await,
            }
        })
        .await
    }

    pub(crate) async fn get_read_linearizer(
        &self,
        policy: ReadPolicy,
    ) -> RaftResult<Linearizer<TypeConfig>, LinearizableReadError<TypeConfig>> {
        self.call(|raft| async move { raft.get_read_linearizer(policy).await }).await
    }

    pub(crate) async fn initialize(
        &self,
        members: BTreeMap<u64, Peer>,
    ) -> RaftResult<(), InitializeError<TypeConfig>> {
        self.call(|raft| async move { raft.initialize(members).await }).await
    }

    /// Changes the membership. Removed voters remain as learners if `keep_as_learner` is set. Returns once the metrics show the
    /// change, since callers read the members from them, and the core publishes them after it has responded.
    pub(crate) async fn change_membership(
        &self,
        change: ChangeMembers<u64, Peer>,
        keep_as_learner: bool,
    ) -> RaftResult<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>> {
        let response =
            self.call(|raft| async move { raft.change_membership(change, keep_as_learner).await }).await?;
        let changed = Some(response.log_id);
        let is_shown = move |metrics: &RaftMetrics<_>| *metrics.membership_config.log_id() >= changed;
        // The change is committed, even if the core stops or hangs before it publishes.
        drop(self.wait(Some(PUBLISH_TIMEOUT)).metrics(is_shown, "the membership is published").await);
        Ok(response)
    }

    /// Starts a leadership transfer.
    pub(crate) async fn transfer_leader(&self, to: u64) -> Result<(), Fatal<TypeConfig>> {
        self.call(|raft| async move { raft.trigger().transfer_leader(to).await }).await
    }

    pub(crate) async fn append_entries(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.call(|raft| async move { raft.append_entries(request).await }).await
    }

    /// Appends a stream of requests. The response stream ends after the first unsuccessful response.
    pub(crate) fn stream_append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, Fatal<TypeConfig>>> {
        let responses = self.raft.stream_append(requests).boxed();
        let each = async |(consensus, responses): (Self, BoxStream<'static, _>)| {
            let (response, responses) = consensus.call(|_| responses.into_future()).await;
            Some((response?, (consensus, responses)))
        };
        futures::stream::unfold((self.clone(), responses), each).boxed()
    }

    pub(crate) async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.call(|raft| async move { raft.vote(request).await }).await
    }

    pub(crate) async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.call(|raft| async move { raft.pre_vote(request).await }).await
    }

    pub(crate) async fn handle_transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.call(|raft| async move { raft.handle_transfer_leader(request).await }).await
    }

    /// Returns the last index of the log, including all proposals sent so far. The metrics may not show those yet.
    pub(crate) async fn last_log_index(&self) -> Result<Option<u64>, Fatal<TypeConfig>> {
        self.call(|raft| async move {
            raft.with_raft_state(|state| state.log_ids.last().map(|last| last.index())).await
        })
        .await
    }

    /// Installs the leader's snapshot, unless the log already has its entries.
    ///
    /// openraft's alpha mishandles matching entries that it doesn't know to be committed. A snapshot that ends among them moves
    /// the log's progress backwards, they may be applied ahead of it, and a former leader panics on their purged proposals. So
    /// this first sends the core the heartbeat that the snapshot implies, which commits those entries.
    pub(crate) async fn install_full_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        let last = snapshot.meta.last_log_id;
        let logged = self.call(|raft| async move {
            raft.with_raft_state(move |state| state.log_ids.get(last?.index())).await
        });
        // A conflicting heartbeat would truncate less of the log than the installation has to.
        let prev_log_id = logged.await?.filter(|logged| Some(*logged) == last);
        let heartbeat = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: last };
        // The next call also reports a higher vote or a stopped core.
        drop(self.append_entries(heartbeat).await);
        self.call(|raft| async move { raft.install_full_snapshot(vote, snapshot).await }).await
    }
}

#[cfg(test)]
mod tests;
