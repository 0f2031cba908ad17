//! Calls on openraft. One that is dropped while openraft's core ends goes on in the background.
//!
//! A call that finds openraft's core gone waits, inside openraft, for the end of the core's task, to return why it ended. Where the first
//! such wait is dropped half way, the next call panics ("RaftCore should have already quit"), which ends the process before it has logged
//! why it stops. And calls are dropped at any time: clients hang up, deadlines pass, a node is aborted.
//!
//! Invariant: nothing else calls openraft once it runs. Reading its metrics waits for no task.
//!
//! Such calls are bounded by the core's end. While the core runs and is not being stopped, a dropped call is simply dropped.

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

/// openraft, running. Clones are handles to the same one.
#[derive(Clone)]
pub(crate) struct Consensus {
    raft: Raft<TypeConfig, MachineStore>,
    /// True before the core is shut down or aborted.
    stopping: watch::Receiver<bool>,
    /// Where dropped calls go on.
    runtime: Handle,
}

/// A call under way.
struct Call<'a, T: Send + 'static> {
    consensus: &'a Consensus,
    future: Option<BoxFuture<'static, T>>,
}

impl<T: Send + 'static> Future for Call<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Some(call) = &mut self.future else { return Poll::Pending };
        let answered = call.poll_unpin(context);
        if answered.is_ready() {
            self.future = None;
        }
        answered
    }
}

impl<T: Send + 'static> Drop for Call<'_, T> {
    fn drop(&mut self) {
        if let Some(call) = self.future.take()
            && self.consensus.is_ending()
        {
            self.consensus.runtime.spawn(call.map(drop));
        }
    }
}

impl Consensus {
    /// In a runtime.
    pub(crate) fn new(raft: Raft<TypeConfig, MachineStore>, stopping: watch::Receiver<bool>) -> Self {
        Self { raft, stopping, runtime: Handle::current() }
    }

    fn is_ending(&self) -> bool {
        let mut metrics = self.raft.metrics();
        *self.stopping.borrow()
            || metrics.borrow_and_update().running_state.is_err()
            // The sender goes with a core that panicked.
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

    /// Waits on the metrics.
    pub(crate) fn wait(&self, patience: Option<Duration>) -> Wait<TypeConfig> {
        self.raft.wait(patience)
    }

    /// Ends the core, and waits until it has ended.
    pub(crate) async fn shutdown(&self) {
        // A core that was aborted has ended, too.
        drop(self.call(|raft| async move { raft.shutdown().await }).await);
    }

    /// Proposes a command, under the leadership of `term` where one is named; the responder gets the outcome.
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

    /// Voters that it removes stay as learners where `stays` is set.
    pub(crate) async fn change_membership(
        &self,
        change: ChangeMembers<u64, Peer>,
        stays: bool,
    ) -> RaftResult<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>> {
        self.call(|raft| async move { raft.change_membership(change, stays).await }).await
    }

    /// Begins to transfer leadership.
    pub(crate) async fn transfer_leader(&self, to: u64) -> Result<(), Fatal<TypeConfig>> {
        self.call(|raft| async move { raft.trigger().transfer_leader(to).await }).await
    }

    pub(crate) async fn append_entries(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.call(|raft| async move { raft.append_entries(request).await }).await
    }

    /// Ends after the first answer that is no success.
    pub(crate) fn stream_append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, Fatal<TypeConfig>>> {
        let answers = self.raft.stream_append(requests).boxed();
        let each = async |(consensus, answers): (Self, BoxStream<'static, _>)| {
            let (answer, answers) = consensus.call(|_| answers.into_future()).await;
            Some((answer?, (consensus, answers)))
        };
        futures::stream::unfold((self.clone(), answers), each).boxed()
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

    /// Installs the leader's snapshot, unless the log has its entries.
    ///
    /// openraft's alpha mishandles matching entries that it doesn't know to be committed: a snapshot that ends among them takes the
    /// log's progress back, they may be applied ahead of it, and a former leader panics over their purged proposals. So the core
    /// first gets the heartbeat that the snapshot implies, and commits them.
    pub(crate) async fn install_full_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        let last = snapshot.meta.last_log_id;
        let logged = self.call(|raft| async move {
            raft.with_raft_state(move |state| state.log_ids.get(last?.index())).await
        });
        // A heartbeat that conflicts would cut off less of the log than the installation has to.
        let prev_log_id = logged.await?.filter(|logged| Some(*logged) == last);
        let heartbeat = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: last };
        // A higher vote, or the core's end, shows in the next call too.
        drop(self.append_entries(heartbeat).await);
        self.call(|raft| async move { raft.install_full_snapshot(vote, snapshot).await }).await
    }
}

#[cfg(test)]
mod tests;
