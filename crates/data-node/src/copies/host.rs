//! Connects a data node's copies to its `Agent`, the component that talks to the control nodes. Through the trait [`ShardHost`],
//! the agent delivers assignments to the copies, and collects their state for heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use ruvector_cluster_protocol::ids::{Incarnation, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{BlockedCompaction, CopyFault, SplitReport};
use ruvector_cluster_protocol::wire::{Checkpoints, HeldShard, NodeAddr, Report, ReportResult, Trouble};
use tokio::sync::oneshot;

use super::failing::Failing;
use super::handle::CopyHandle;
use super::store::{CopySize, CopyStore, DiskAge, NodeStore};
use super::task_input::TaskInput;
use super::{Copies, unpoison};
use crate::agent::SplitsByShard;
use crate::agent::{AssignmentUpdate, HostError, OUTCOME_UNKNOWN, ShardHost};
use crate::replica::ReportId;
use crate::replica::event::ReportOutcome;

/// The counts of served requests as of a heartbeat, used to compute rates.
#[derive(Default)]
pub(super) struct Counted {
    at_ms: u64,
    /// By shard.
    reads_and_writes: BTreeMap<ShardId, (u64, u64)>,
}

impl Counted {
    pub(super) fn forget(&mut self, shards: &BTreeSet<ShardId>) {
        self.reads_and_writes.retain(|shard, _| !shards.contains(shard));
    }
}

/// Inputs to several tasks that are sent together, each with an acknowledgement.
pub(super) struct Round<S> {
    inputs: Vec<(Arc<CopyHandle<S>>, TaskInput)>,
    acknowledged: Vec<(ShardId, oneshot::Receiver<()>)>,
}

impl<S: CopyStore> Round<S> {
    pub(super) fn new() -> Self {
        Self { inputs: Vec::new(), acknowledged: Vec::new() }
    }

    pub(super) fn add(
        &mut self,
        shard: ShardId,
        handle: Arc<CopyHandle<S>>,
        input: impl FnOnce(oneshot::Sender<()>) -> TaskInput,
    ) {
        let (done, acknowledge) = oneshot::channel();
        self.inputs.push((handle, input(done)));
        self.acknowledged.push((shard, acknowledge));
    }

    /// Sends all inputs, and returns once every task has processed its input.
    ///
    /// # Errors
    /// The shards whose tasks have ended.
    pub(super) async fn send(self) -> Result<(), Vec<ShardId>> {
        for (handle, input) in self.inputs {
            handle.send(input).await;
        }
        let mut ended = Vec::new();
        for (shard, done) in self.acknowledged {
            if done.await.is_err() {
                ended.push(shard);
            }
        }
        if ended.is_empty() { Ok(()) } else { Err(ended) }
    }
}

impl<N: NodeStore> Copies<N> {
    /// Of the compactions that lack disk space, returns the one that needs the least.
    fn blocked_compaction(&self) -> Option<BlockedCompaction> {
        let due = self
            .all()
            .into_iter()
            .filter_map(|(shard, handle)| Some((handle.store.compaction_bytes()?, shard)));
        let free = self.store.free_bytes()?;
        let (needed, shard) = due.filter(|(needed, _)| *needed > free).min()?;
        Some(BlockedCompaction::new(shard, needed))
    }

    async fn revoke_lease(&self) {
        let mut round = Round::new();
        for (shard, handle) in self.all() {
            round.add(shard, handle, TaskInput::LeaseLost);
        }
        if let Err(ended) = round.send().await {
            // A task that has exited serves nothing anyway.
            tracing::error!(node = %self.parts.node, ?ended, "the tasks of some shards have exited");
        }
    }
}

#[async_trait]
impl<N: NodeStore> ShardHost for Copies<N> {
    fn generation(&self) -> u64 {
        self.store.generation()
    }

    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        self.links.generation.fetch_max(generation, Ordering::AcqRel);
        self.store.save_generation(generation).await
    }

    fn cluster_id(&self) -> Option<String> {
        self.store.cluster_id()
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        self.store.save_cluster_id(cluster_id).await
    }

    async fn finish(&self, _is_followed: bool) {
        let mut round = Round::new();
        for (shard, handle) in self.all() {
            round.add(shard, handle, TaskInput::Finish);
        }
        if let Err(ended) = round.send().await {
            tracing::error!(node = %self.parts.node, ?ended, "the tasks of some shards have exited");
        }
    }

    async fn pause(&self) {
        // A slow cut holds the lock, and the copies must not serve meanwhile.
        self.revoke_lease().await;
        // No cut is made from here on, so the next session reports the final cuts of the copies.
        *self.splits.assignments.lock().await = Default::default();
        // That cut may have delivered assignments, whose reports also end with this session.
        self.revoke_lease().await;
    }

    async fn check_copies(&self, checkpoints: &Checkpoints) {
        let (age, remembered) = (self.store.age(), checkpoints.stored_incarnation);
        self.incarnation_to_reach.store(remembered.0, Ordering::Relaxed);
        let mut round = Round::new();
        let _assignments = self.splits.assignments.lock().await;
        for checkpoint in &checkpoints.shards {
            if self.can_split()
                && let Err(error) = self.start(checkpoint.shard).await
            {
                tracing::error!(%error, "cannot open a shard that an undivided copy may contain");
            }
            let Some(handle) = self.get(checkpoint.shard) else { continue };
            // Mark the shard as assigned, so that its task is notified if the first assignments no longer include it.
            unpoison(&self.assigned).insert(checkpoint.shard);
            let is_set_back = age.as_ref().is_some_and(|age| age.is_set_back(checkpoint.shard, remembered));
            let position = (!is_set_back).then_some(checkpoint.position);
            round.add(checkpoint.shard, handle, |done| TaskInput::Checkpoint(position, done));
        }
        if let Err(ended) = round.send().await {
            tracing::error!(node = %self.parts.node, ?ended, "the tasks of some shards have exited");
        }
    }

    async fn store_incarnation(&self, incarnation: Incarnation) -> Result<bool, HostError> {
        let Some(stored) = self.store.age() else { return Ok(false) };
        let remembered = Incarnation(self.incarnation_to_reach.load(Ordering::Relaxed));
        let all = self.all();
        let recovered =
            all.iter().filter(|(_, handle)| !handle.published.may_be_set_back.load(Ordering::Acquire));
        let recovered: BTreeSet<ShardId> = recovered.map(|(shard, _)| *shard).collect();
        // A copy below its checkpoint counts too. If a newer incarnation were stored here, the up-to-date disk would look like
        // the older one.
        let is_set_back = recovered.len() < all.len();
        let age = if is_set_back {
            DiskAge { incarnation: stored.incarnation, set_back_from: remembered, recovered }
        } else {
            DiskAge { incarnation, ..DiskAge::default() }
        };
        if age != stored {
            self.store.save_age(age).await?;
        }
        Ok(!is_set_back)
    }

    async fn begin(&self, incarnation: Incarnation) {
        tracing::info!(node = %self.parts.node, %incarnation, "session started");
    }

    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError> {
        self.install_with_splits(update, &SplitsByShard::default()).await
    }

    fn split_report(&self) -> Option<SplitReport> {
        self.can_split().then(|| self.report_splits())
    }

    async fn install_with_splits(
        &self,
        update: &AssignmentUpdate,
        splits: &SplitsByShard,
    ) -> Result<(), HostError> {
        let copies = update.all.values().flat_map(|assignment| &assignment.copies);
        let addresses: BTreeMap<_, _> = copies.map(|copy| (&copy.node, &copy.addr)).collect();
        self.suspects()
            .set_addresses(addresses.into_iter().map(|(node, addr)| (node.clone(), addr.clone())).collect());
        let mut assignments = self.splits.assignments.lock().await;
        assignments.update(update, splits);
        let mut round = Round::new();
        // This includes shards of an earlier session, which the update doesn't list. A shard is removed from the list only once
        // its task has processed the change, since the agent may drop this future at any await.
        let left: Vec<ShardId> = {
            let mut assigned = unpoison(&self.assigned);
            assigned.extend(update.all.keys());
            assigned.iter().filter(|shard| !update.all.contains_key(shard)).copied().collect()
        };
        for (shard, handle) in left.into_iter().filter_map(|shard| Some((shard, self.get(shard)?))) {
            round.add(shard, handle, TaskInput::Unassigned);
        }
        self.deliver(&mut assignments, round).await?;
        self.splits.changed.notify_one();
        *unpoison(&self.assigned) = update.all.keys().copied().collect();
        Ok(())
    }

    fn held(&self) -> Vec<HeldShard> {
        let now_ms = self.parts.clock.boot_ms();
        let mut counted = unpoison(&self.counted);
        let passed_ms = now_ms.saturating_sub(counted.at_ms).max(1);
        let mut held = Vec::new();
        for (shard, handle) in self.all() {
            let status = handle.published.status();
            // The size of a copy that can't be opened yet is unknown.
            let size = handle.store.size().or_else(|| status.filling.then(CopySize::default));
            let Some(size) = size.filter(|_| status.held) else { continue };
            let reads = handle.published.reads.load(Ordering::Relaxed);
            let writes = handle.published.writes.load(Ordering::Relaxed);
            let before = counted.reads_and_writes.insert(shard, (reads, writes)).unwrap_or((reads, writes));
            // A request per millisecond is a million thousandths per second.
            let rate = |now: u64, then: u64| {
                Thousandths(now.saturating_sub(then).saturating_mul(1_000_000) / passed_ms)
            };
            held.push(HeldShard {
                id: shard,
                epoch: status.position.epoch,
                position: status.position.n,
                size_bytes: size.bytes,
                vectors: size.vectors,
                reads_per_s: rate(reads, before.0),
                writes_per_s: rate(writes, before.1),
                filling: status.filling,
                begins: status.begins || unpoison(&self.splits.held_back).contains_key(&shard),
            });
        }
        counted.at_ms = now_ms;
        held
    }

    fn disk_free_bytes(&self) -> Option<u64> {
        self.store.free_bytes()
    }

    fn trouble(&self) -> Trouble {
        // Poll every store, since one without requests has not reported its state recently.
        let failing = |handle: Arc<CopyHandle<N::Copy>>| {
            handle.health.set_store_failing(handle.store.failing());
            handle.health.failing_copy()
        };
        let stall = self.parts.lease.disk().stall().map(|detail| Failing::new(CopyFault::Stalled, detail));
        let fault = |(shard, handle): (ShardId, Arc<CopyHandle<N::Copy>>)| {
            let stalled = stall.as_ref().filter(|_| handle.published.status().role.is_some());
            stalled
                .map(|stall| stall.of(shard))
                .or_else(|| failing(handle))
                .or_else(|| self.overdue_cut(shard))
        };
        let mut trouble = Trouble::from_failing(self.all().into_iter().filter_map(fault).collect());
        trouble.blocked_compaction = self.blocked_compaction();
        trouble.suspected = self.suspects().reports();
        trouble
    }

    fn is_fenced_by_copies(&self) -> bool {
        true
    }

    fn enforces_min_in_sync(&self) -> bool {
        true
    }

    fn obeys_shard_minimums(&self) -> bool {
        true
    }

    fn on_suspected(&self, nodes: &[NodeAddr]) {
        self.suspects().on_leader_suspects(nodes);
    }

    async fn reported(&self, tag: u64, report: &Report, result: &ReportResult) {
        let code = || result.code.clone().unwrap_or_else(|| "refused".to_owned());
        let outcome = match code() {
            _ if result.accepted => ReportOutcome::Accepted,
            code if code == OUTCOME_UNKNOWN => ReportOutcome::Unknown,
            code => ReportOutcome::Refused(code),
        };
        if let Some(handle) = self.get(report.shard) {
            handle.reported(ReportId(tag), outcome);
        }
    }
}
