//! Runs replication for all copies on a data node. This module provides the tasks, queues, timers and I/O.
//!
//! This module makes no decisions. Each copy, including a primary, has a state machine that makes the decisions: a
//! [`Replica`](crate::replica::Replica), which takes inputs and returns outputs. [`Copies`] holds all copies of a node, and runs
//! a task for each copy. The task feeds inputs to the copy's state machine, and executes the outputs. An output is an operation
//! on the copy's storage (a *store action*), a message to another copy, a report to the control plane, or a response.
//!
//! All dependencies are injected ([`Parts`] and a [`NodeStore`]), so that the same code runs on a real data node and in a
//! simulation with an in-memory disk. The node supplies the transport between data nodes. The node passes messages from other
//! nodes to [`Copies::message`] and [`Copies::confirm`], and client requests to [`Copies::write`] and [`Copies::read_with`]. The
//! [`Agent`](crate::agent::Agent), which talks to the control nodes, delivers assignments through the trait
//! [`ShardHost`](crate::agent::ShardHost).
//!
//! Invariants:
//! 1. A state machine receives inputs one at a time, in arrival order. As an exception, the results of earlier outputs take
//!    priority over incoming requests. Store actions are executed in the order in which the state machine returns them.
//! 2. Before each input that may start a request, the state machine is told when the node's lease expires.
//! 3. New assignments are acknowledged to the `Agent` once every state machine has applied the assignment for its shard. From
//!    then on nothing is served under older assignments.
//! 4. When the node's registration with the control plane (its *session*) ends, some reports to the control plane may still be in
//!    flight. The outcome of each counts as unknown. A result that arrives later for such a report is ignored.
//! 5. The result of a client's read is returned only if the state machine confirms that the copy may still serve as primary. This
//!    check comes after the data was read.
//! 6. Every state machine follows the [fencing rules](crate::replica::fencing), so the control plane may replace a shard's
//!    primary at any time.
//!
//! Caveat: a client counts as disconnected when the future of its request is dropped. The copy's task notices the disconnect only
//! at the next tick of its timer.
//!
//! To keep simulations deterministic, this module uses only the injected runtime and clock, draws no random numbers, and never
//! iterates in hash order.

mod blocking;
mod deletions;
mod failing;
mod fills;
mod handle;
mod health;
mod host;
mod links;
mod outcome;
mod outside;
mod pacing;
pub(crate) mod partitions;
mod published;
mod splits;
mod store;
mod suspects;
mod task;
mod task_input;
#[cfg(test)]
pub(crate) mod tests;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::OptionFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use tokio::sync::{Semaphore, oneshot};

use crate::agent::{HostError, LeaseWatch, Reporter};
use crate::replica::Status;
use crate::replica::event::Refusal;
use crate::replica::fencing::Confirmation;
use crate::replica::input::{ClientWrite, Input, Operation};
use crate::replica::output::Reply;
use crate::replica::wire::{Answer, Request, Write};
pub use blocking::{Blocking, BlockingStore};
pub(crate) use deletions::{Deletion, Reason};
pub use failing::Failing;
use handle::{CopyHandle, PendingReply};
use links::Links;
pub use outcome::Outcome;
pub use outside::{Addressee, ConfirmCall, Messenger, Spawn, TokioSpawn};
pub use store::{Carried, CopySize, CopyStore, DiskAge, Halves, Idle, NodeStore, PutOff, group_of};
pub(crate) use suspects::Suspects;
use task_input::{Message, TaskInput};

/// The maximum attempts of a read. An attempt fails if the primary loses its authority between reading and responding.
const MAX_READ_TRIES: usize = 3;

/// The environment that all copies of a node share.
pub struct Parts {
    /// The node.
    pub node: NodeId,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The node's lease.
    pub lease: LeaseWatch,
    /// The queue for reports.
    pub reporter: Reporter,
    /// The transport to other data nodes.
    pub messenger: Arc<dyn Messenger>,
    /// The runtime for tasks.
    pub spawn: Arc<dyn Spawn>,
}

/// The copies of a node.
pub struct Copies<N: NodeStore> {
    parts: Arc<Parts>,
    links: Arc<Links>,
    /// Limits how many idle copies run their maintenance at a time.
    idle_permits: Arc<Semaphore>,
    store: N,
    /// One handle for each shard that is or was assigned, or has a copy.
    all: Mutex<BTreeMap<ShardId, Arc<CopyHandle<N::Copy>>>>,
    assigned: Mutex<BTreeSet<ShardId>>,
    splits: splits::Splits,
    /// The counts of served requests as of the last heartbeat.
    counted: Mutex<host::Counted>,
    /// The incarnation that the control cluster knew to be on this disk at the last registration.
    incarnation_to_reach: AtomicU64,
}

impl<N: NodeStore> Copies<N> {
    /// Opens all copies in `store`.
    ///
    /// # Errors
    /// If the copies can't be listed or opened.
    pub async fn open(parts: Parts, store: N) -> Result<Arc<Self>, HostError> {
        Self::open_counting(parts, store, &AtomicU64::new(0)).await
    }

    /// Like [`Copies::open`], and counts each copy in `opened` once it is open.
    pub(crate) async fn open_counting(
        parts: Parts,
        store: N,
        opened: &AtomicU64,
    ) -> Result<Arc<Self>, HostError> {
        let found = store.shards().await?;
        let parts = Arc::new(parts);
        let copies = Arc::new(Self {
            links: Links::new(parts.clone(), store.generation()),
            idle_permits: Arc::new(Semaphore::new(worker::MAX_IDLE_MAINTENANCE)),
            parts,
            store,
            all: Mutex::default(),
            assigned: Mutex::default(),
            splits: splits::Splits::default(),
            counted: Mutex::default(),
            incarnation_to_reach: AtomicU64::new(0),
        });
        let opening = stream::iter(BTreeSet::from_iter(found)).map(|shard| copies.start(shard));
        let mut opening = opening.buffer_unordered(copies.store.concurrent_opens().get());
        while opening.try_next().await?.is_some() {
            opened.fetch_add(1, Ordering::Relaxed);
        }
        drop(opening);
        copies.start_splitter();
        Ok(copies)
    }

    /// Returns the status of each replica as of its last input, ordered by shard.
    pub fn statuses(&self) -> Vec<(ShardId, Status)> {
        self.all().into_iter().map(|(shard, handle)| (shard, handle.published.status())).collect()
    }

    /// Returns the size of the copy of `shard`, or `None` if there is no readable copy.
    pub fn size(&self, shard: ShardId) -> Option<CopySize> {
        self.get(shard)?.store.size()
    }

    /// Closes all copies. Their tasks keep running until the process exits, but their store actions may fail from now on.
    pub async fn close(&self) {
        let close = |(_, store): (ShardId, Arc<N::Copy>)| async move { store.close().await };
        stream::iter(self.stores()).for_each_concurrent(self.store.concurrent_opens().get(), close).await;
    }

    /// Handles a message from the node of another copy, and returns the response.
    pub async fn message(
        &self,
        to: Option<Addressee>,
        shard: ShardId,
        from: NodeId,
        request: Request,
    ) -> Answer {
        self.links.suspects.on_message(&from);
        let Some(handle) = self.get(shard) else {
            return Answer::NoCopy;
        };
        handle.pacer.on_message();
        let (answer, answered) = oneshot::channel();
        handle.send(TaskInput::Message(Message { from, to, request, answer })).await;
        answered.await.unwrap_or(Answer::NoCopy)
    }

    /// Handles another node's request to confirm the epochs of its primaries. Returns one response per shard, in order.
    pub async fn confirm(&self, call: ConfirmCall) -> Vec<Confirmation> {
        self.links.suspects.on_message(&call.from);
        let is_current = self.links.is_current(call.to);
        let ask = |&(shard, epoch): &(ShardId, Epoch)| {
            let handle = self.get(shard).filter(|_| is_current)?;
            Some(handle.confirm((call.from.clone(), call.incarnation), call.to.incarnation, epoch))
        };
        let pending: Vec<_> = call.shards.iter().map(ask).collect();
        let mut confirmations = Vec::with_capacity(pending.len());
        for response in pending {
            let confirmation = OptionFuture::from(response).await.and_then(Result::ok);
            confirmations.push(confirmation.unwrap_or(Confirmation::Refused));
        }
        confirmations
    }

    pub(crate) fn node_store(&self) -> &N {
        &self.store
    }

    pub(crate) fn store(&self, shard: ShardId) -> Option<Arc<N::Copy>> {
        Some(self.get(shard)?.store.clone())
    }

    /// Returns the store of each shard, ordered by shard.
    pub(crate) fn stores(&self) -> Vec<(ShardId, Arc<N::Copy>)> {
        unpoison(&self.all).iter().map(|(shard, handle)| (*shard, handle.store.clone())).collect()
    }

    /// Wakes the maintenance of a store that has changed without an action.
    pub(crate) fn maintain_soon(&self, shard: ShardId) {
        if let Some(handle) = self.get(shard) {
            handle.changes.send_replace(());
        }
    }

    /// Makes the copy's state machine check whether the store has lost the copy.
    pub(crate) async fn check_copy(&self, shard: ShardId) {
        if let Some(handle) = self.get(shard) {
            handle.send(TaskInput::Replica(Input::CheckCopy)).await;
        }
    }

    /// Makes each later deletion of a copy wait until the receiver has approved it.
    pub(crate) fn guard_deletions(&self) -> tokio::sync::mpsc::UnboundedReceiver<Deletion> {
        self.links.deletions.subscribe()
    }

    pub(crate) fn fills(&self) -> &fills::Fills {
        &self.links.fills
    }

    pub(crate) fn status(&self, shard: ShardId) -> Option<Status> {
        Some(self.get(shard)?.published.status())
    }

    /// Returns the node's failure detector.
    pub(crate) fn suspects(&self) -> &Suspects {
        &self.links.suspects
    }

    /// Applies `writes` in order, if this node is primary. Their positions are ignored. Each write succeeds or fails
    /// independently. `epoch` is the epoch that the request was routed by.
    pub async fn write(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        writes: Vec<Write>,
    ) -> Vec<Outcome<Position>> {
        let unconditional = |write: Write| ClientWrite::new(write.key, write.value);
        self.submit_writes(shard, epoch, writes.into_iter().map(unconditional).collect()).await
    }

    /// Like [`Copies::write`], for writes that may have a condition. A write whose condition fails is done, with the position
    /// (0, 0).
    pub(crate) async fn submit_writes(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        writes: Vec<ClientWrite>,
    ) -> Vec<Outcome<Position>> {
        let Some(handle) = self.get(shard) else { return vec![Outcome::nowhere(); writes.len()] };
        let has_conditions = writes.iter().any(ClientWrite::is_conditional);
        let replies: Vec<PendingReply> =
            writes.into_iter().map(|write| handle.request(epoch, Operation::Write(write))).collect();
        let mut outcomes = Vec::with_capacity(replies.len());
        for reply in replies {
            outcomes.push(Outcome::of_write(reply.receive().await));
        }
        // The reason may be a failed read of stamps, which the task that executes store actions does not see.
        if has_conditions && outcomes.contains(&Outcome::Unavailable) {
            handle.check_store();
        }
        outcomes
    }

    /// Runs `read` on the store of `shard`, if this node is primary. The result is returned only if the replica confirms it.
    /// `read` returns `None` if the copy can't be read. `epoch` is the epoch that the request was routed by.
    pub async fn read_with<T, F, R>(&self, shard: ShardId, epoch: Option<Epoch>, read: F) -> Outcome<T>
    where
        F: Fn(Arc<N::Copy>) -> R,
        R: Future<Output = Option<T>>,
    {
        let Some(handle) = self.get(shard) else { return Outcome::nowhere() };
        for _ in 0..MAX_READ_TRIES {
            let led = match handle.start_read(epoch, &*self.parts.clock).await {
                Reply::ReadAt { epoch } => epoch,
                // A read changes nothing, so its outcome is never unknown.
                Reply::Refused(Refusal::OutcomeUnknown) => return Outcome::Unavailable,
                Reply::Refused(refusal) => return refusal.into(),
                Reply::Written { .. } | Reply::Repeated { .. } | Reply::ConditionFailed { .. } => {
                    debug_assert!(false, "a read got the reply to a write");
                    return Outcome::Unavailable;
                }
            };
            let Some(body) = handle.unless_stepping_back(read(handle.store.clone())).await else {
                handle.check_store();
                return Outcome::Unavailable;
            };
            if handle.confirms_read(led, &*self.parts.clock).await {
                handle.published.reads.fetch_add(1, Ordering::Relaxed);
                return Outcome::Done { epoch: led, body };
            }
        }
        Outcome::Unavailable
    }

    /// Runs `read` on the store of `shard`, if this node's copy is in sync as far as the node knows. Asks no other node, so the
    /// result may lack the latest writes, or include one that is not acknowledged yet. Returns [`Outcome::Unavailable`] at once if
    /// the copy can't serve.
    pub async fn read_stale_with<T, F, R>(&self, shard: ShardId, read: F) -> Outcome<T>
    where
        F: Fn(Arc<N::Copy>) -> R,
        R: Future<Output = Option<T>>,
    {
        let Some(handle) = self.get(shard) else { return Outcome::Unavailable };
        let mut version = handle.stale_read_version().await;
        for _ in 0..MAX_READ_TRIES {
            let Some(before @ (epoch, _)) = version else { break };
            let Some(body) = handle.unless_stepping_back(read(handle.store.clone())).await else {
                handle.check_store();
                break;
            };
            version = handle.stale_read_version().await;
            if version == Some(before) {
                handle.published.reads.fetch_add(1, Ordering::Relaxed);
                return Outcome::Done { epoch, body };
            }
        }
        Outcome::Unavailable
    }

    fn get(&self, shard: ShardId) -> Option<Arc<CopyHandle<N::Copy>>> {
        unpoison(&self.all).get(&shard).cloned()
    }

    /// Returns all handles, ordered by shard.
    fn all(&self) -> Vec<(ShardId, Arc<CopyHandle<N::Copy>>)> {
        unpoison(&self.all).iter().map(|(shard, handle)| (*shard, handle.clone())).collect()
    }

    /// Starts the task of a shard, unless it is running. After `open`, the caller must hold the lock of the assignments.
    async fn start(&self, shard: ShardId) -> Result<Arc<CopyHandle<N::Copy>>, HostError> {
        if let Some(handle) = self.get(shard) {
            return Ok(handle);
        }
        let store = self.store.open(shard).await?;
        let found_under = self.store.age().unwrap_or_default().incarnation;
        let (links, idle_permits) = (self.links.clone(), self.idle_permits.clone());
        let partitioning = self.partitioning(shard);
        let handle =
            Arc::new(CopyHandle::start(links, idle_permits, shard, store, found_under, partitioning).await);
        unpoison(&self.all).insert(shard, handle.clone());
        Ok(handle)
    }
}

fn unpoison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Every change leaves the data valid, so a panic elsewhere does no harm here.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
