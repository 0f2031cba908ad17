//! Sends the calls of all copies to other data nodes. Each call passes through the node's failure detector, [`Suspects`].
//!
//! To serve reads, a primary asks the shard's other copies to confirm its epoch. These requests are batched: all requests to the
//! same node share one message, whatever their shard. One such message is in flight per node, and the requests that arrive
//! meanwhile share the next one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::sync::{Notify, Semaphore, mpsc};

use super::deletions::Deletions;
use super::fills::Fills;
use super::outside::{Addressee, ConfirmCall};
use super::pacing::MAX_PACED;
use super::suspects::Suspects;
use super::task_input::TaskInput;
use super::{Parts, unpoison};
use crate::replica::fencing::{ConfirmationRequest, ConfirmationResult};
use crate::replica::input::Input;
use crate::replica::wire::{Answer, Request};

/// The timeout of a message with requests for confirmation. A primary drops a silent copy after the same time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// What the requests in one message have in common: the receiver, its address, its incarnation, and the sender's incarnation.
type Route = (NodeId, String, Incarnation, Incarnation);

/// The requests that wait for the next message on one route. A shard's new request replaces one of an earlier epoch.
struct Batch {
    requests: BTreeMap<ShardId, (ConfirmationRequest, mpsc::UnboundedSender<TaskInput>)>,
    /// The earliest due time of the requests.
    due_ms: u64,
    /// Notified when `due_ms` becomes earlier.
    sooner: Arc<Notify>,
}

/// The node's connections to other data nodes.
pub(super) struct Links {
    pub(super) parts: Arc<Parts>,
    pub(super) suspects: Suspects,
    pub(super) deletions: Arc<Deletions>,
    pub(super) fills: Fills,
    /// The permits to create or delete a copy.
    pub(super) pacing: Arc<Semaphore>,
    /// The cluster's generation, as persisted.
    pub(super) generation: AtomicU64,
    /// A route has an entry while its task runs.
    batches: Mutex<BTreeMap<Route, Batch>>,
}

impl Links {
    pub(super) fn new(parts: Arc<Parts>, generation: u64) -> Arc<Self> {
        let (suspects, generation) = (Suspects::new(parts.clone()), AtomicU64::new(generation));
        let (deletions, fills, batches) = Default::default();
        parts.lease.slow_peers().is_supported = true;
        let pacing = Arc::new(Semaphore::new(MAX_PACED));
        Arc::new(Self { parts, suspects, deletions, fills, pacing, generation, batches })
    }

    /// Whether the sender of a call has seen the latest restore that this node knows of. A primary from before a restore must not
    /// change a copy whose position the restored cluster relies on.
    pub(super) fn is_current(&self, to: Addressee) -> bool {
        to.generation >= self.generation.load(Ordering::Acquire)
    }

    fn addressee(&self, incarnation: Incarnation) -> Addressee {
        Addressee { incarnation, generation: self.generation.load(Ordering::Acquire), cut: Epoch(0) }
    }

    /// Sends a replication message, and returns the response. `incarnation` is the receiver's, as assigned.
    pub(super) async fn message(
        &self,
        (to, incarnation): (&NodeAddr, Option<Incarnation>),
        (shard, cut): (ShardId, Epoch),
        request: Request,
    ) -> Option<Answer> {
        let addressee = incarnation.map(|incarnation| Addressee { cut, ..self.addressee(incarnation) });
        let call = self.parts.messenger.message(to, addressee, shard, &self.parts.node, request);
        self.suspects.watch(to, call, Option::is_some).await
    }

    /// Measures the round trip to a node, with a request that confirms no shard.
    pub(super) async fn probe_round_trip(self: Arc<Self>, to: NodeAddr) {
        let Parts { node, clock, lease, messenger, .. } = &*self.parts;
        let (incarnation, addressee) = (lease.incarnation(), self.addressee(Incarnation(0)));
        let call = ConfirmCall { from: node.clone(), incarnation, to: addressee, shards: Vec::new() };
        let sent_ms = clock.boot_ms();
        if let Ok(Some(_)) = tokio::time::timeout(CONFIRM_TIMEOUT, messenger.confirm(&to, call)).await {
            let now_ms = clock.boot_ms();
            lease.slow_peers().on_round_trip(&to.node, now_ms.saturating_sub(sent_ms), now_ms);
        }
    }

    /// Queues a request for confirmation. Its result is sent to `task`.
    pub(super) fn confirm(
        self: &Arc<Self>,
        shard: ShardId,
        request: ConfirmationRequest,
        task: mpsc::UnboundedSender<TaskInput>,
    ) {
        let to = request.to.clone();
        let route = (to.node, to.addr, request.to_incarnation, request.from_incarnation);
        let mut batches = unpoison(&self.batches);
        let is_new = !batches.contains_key(&route);
        let empty = || Batch { requests: BTreeMap::new(), due_ms: u64::MAX, sooner: Arc::default() };
        let batch = batches.entry(route.clone()).or_insert_with(empty);
        if request.due_ms < batch.due_ms {
            batch.due_ms = request.due_ms;
            batch.sooner.notify_one();
        }
        batch.requests.insert(shard, (request, task));
        drop(batches);
        if is_new {
            self.parts.spawn.spawn("confirmations", Box::pin(self.clone().send_batches(route)));
        }
    }

    /// Sends the route's requests when they are due, until none is left.
    async fn send_batches(self: Arc<Self>, route: Route) {
        loop {
            let now_ms = self.parts.clock.boot_ms();
            let due = {
                let mut batches = unpoison(&self.batches);
                let Some(batch) = batches.get_mut(&route).filter(|batch| !batch.requests.is_empty()) else {
                    batches.remove(&route);
                    return;
                };
                if now_ms < batch.due_ms {
                    Err((Duration::from_millis(batch.due_ms - now_ms), batch.sooner.clone()))
                } else {
                    batch.due_ms = u64::MAX;
                    Ok(std::mem::take(&mut batch.requests))
                }
            };
            match due {
                Ok(requests) => self.send_batch(&route, requests).await,
                Err((wait, sooner)) => drop(tokio::time::timeout(wait, sooner.notified()).await),
            }
        }
    }

    async fn send_batch(
        &self,
        (node, addr, to_incarnation, incarnation): &Route,
        requests: BTreeMap<ShardId, (ConfirmationRequest, mpsc::UnboundedSender<TaskInput>)>,
    ) {
        let to = NodeAddr { node: node.clone(), addr: addr.clone() };
        let call = ConfirmCall {
            from: self.parts.node.clone(),
            incarnation: *incarnation,
            to: self.addressee(*to_incarnation),
            shards: requests.iter().map(|(shard, (request, _))| (*shard, request.epoch)).collect(),
        };
        let sent_ms = self.parts.clock.boot_ms();
        let sending = async {
            let sending = tokio::time::timeout(CONFIRM_TIMEOUT, self.parts.messenger.confirm(&to, call));
            sending.await.ok().flatten()
        };
        let response = self.suspects.watch(&to, sending, Option::is_some).await;
        let count = requests.len();
        for (index, (request, task)) in requests.into_values().enumerate() {
            let result = match &response {
                Some(all) if all.len() == count => {
                    ConfirmationResult::Response { sent_ms, confirmation: all[index] }
                }
                Some(_) | None => ConfirmationResult::Failed,
            };
            if task.send(TaskInput::Replica(Input::Confirmed { call: request.call, result })).is_err() {
                tracing::trace!("a confirmation arrived after the shard's task exited");
            }
        }
    }
}
