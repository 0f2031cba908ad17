//! Connects a `ShardHandler` to the data node's `Agent`. A data node implements the trait `ShardHandler` if it does its own
//! replication. The agent talks to the control nodes. Through the trait [`ShardHost`], the agent passes assignments to the
//! handler, and lists the node's copies for heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use ruvector_cluster_protocol::control::Backoff;
use ruvector_cluster_protocol::ids::{Incarnation, ShardId};
use ruvector_cluster_protocol::wire::{
    Assignment, CopyFault, FailingCopy, HeldShard, Report, ReportResult, Role, ServingReport, Trouble,
};
use tokio::time::{Duration, Instant};

use super::HandlerHost;
use super::shard::Refused;
use crate::agent::{AssignmentUpdate, HostError, ShardHost};
use crate::copies::Failing;

impl HandlerHost {
    /// Has the handler install an assignment. A task that the assignment no longer requires is cancelled first. A new task starts
    /// afterwards.
    ///
    /// If the handler has a temporary disk fault, the assignment is retried later ([`HandlerHost::retry_refused`]), and other
    /// shards don't wait for it. The shard is not served in the meantime.
    async fn install_shard(
        &self,
        assignment: Arc<Assignment>,
        mut backoff: Backoff,
    ) -> Result<(), HostError> {
        let (id, now) = (assignment.shard, Instant::now());
        {
            let mut state = self.state();
            let due = self.due(state.incarnation, &assignment);
            let shard = state.shards.entry(id).or_default();
            shard.is_assigned = true;
            shard.suspend(due.as_ref(), now);
        }
        if let Err(error) = self.handler.assigned(&assignment).await {
            let Some(failing) = Failing::told_by(&error.0) else { return Err(error) };
            let retry_at = Instant::now() + Duration::from_millis(backoff.next_ms());
            if let Some(shard) = self.state().shards.get_mut(&id) {
                shard.refused = Some(Refused { assignment, failing, retry_at, backoff });
            }
            self.lease.renew_soon();
            return Ok(());
        }
        if let Some(shard) = self.state().shards.get_mut(&id) {
            shard.in_force = Some(assignment);
        }
        self.reconcile(id);
        Ok(())
    }

    /// Retries the assignments that the handler refused, once their backoff has elapsed.
    pub(super) async fn retry_refused(&self) {
        let now = Instant::now();
        let take_due = || {
            let mut state = self.state();
            let refused = state.shards.values_mut().filter_map(|shard| {
                let refused = shard.refused.take_if(|refused| refused.retry_at <= now)?;
                Some((refused.assignment, refused.backoff))
            });
            refused.collect::<Vec<_>>()
        };
        if !self.state().shards.values().any(|shard| shard.refused.is_some()) {
            return;
        }
        // Don't retry while newer assignments are being installed.
        let _installing = self.installing.lock().await;
        for (assignment, backoff) in take_due() {
            let shard = assignment.shard;
            match self.install_shard(assignment.clone(), backoff.clone()).await {
                Ok(()) => self.lease.renew_soon(),
                Err(error) => {
                    // This is not a temporary disk fault. Log it, and retry at the maximum interval.
                    tracing::error!(node = %self.node, %shard, %error, "cannot install the assignment");
                    let failing = Failing::new(CopyFault::Store, error.0);
                    let retry_at = now + Duration::from_millis(self.options.max_retry_ms);
                    if let Some(shard) = self.state().shards.get_mut(&shard) {
                        shard.refused = Some(Refused { assignment, failing, retry_at, backoff });
                    }
                }
            }
        }
    }

    async fn uninstall_shard(&self, id: ShardId) -> Result<(), HostError> {
        let now = Instant::now();
        if let Some(shard) = self.state().shards.get_mut(&id) {
            shard.suspend(None, now);
        }
        self.handler.unassigned(id).await?;
        if let Some(shard) = self.state().shards.get_mut(&id) {
            shard.is_assigned = false;
        }
        self.reconcile(id);
        Ok(())
    }
}

impl HandlerHost {
    /// Takes even the handler's first empty list to mean that it holds no copy.
    pub(crate) fn never_infer_copies(&self) {
        self.lists_copies.store(true, Ordering::Relaxed);
    }

    /// Infers the copies of a handler that lists none: those that are committed as in sync and whose assignment is installed,
    /// unless the handler reports them as lost. The coordinator keeps the copy that a new primary replaces until the new one is
    /// listed.
    fn assumed_copies(&self) -> Vec<HeldShard> {
        let in_force: Vec<Arc<Assignment>> = {
            let state = self.state();
            state.shards.values().filter_map(|shard| shard.in_force.clone()).collect()
        };
        let has_copy = |assignment: &&Arc<Assignment>| {
            let needs_copy = matches!(assignment.role, Role::Primary | Role::Replica);
            needs_copy && !assignment.founding && assignment.in_sync.contains(&self.node)
        };
        // Called without the lock, since it is the handler's code.
        let is_there = |assignment: &&Arc<Assignment>| !self.handler.standing(assignment).lost;
        let copies = in_force.iter().filter(has_copy).filter(is_there);
        copies.map(|assignment| HeldShard { id: assignment.shard, ..HeldShard::default() }).collect()
    }
}

#[async_trait]
impl ShardHost for HandlerHost {
    fn generation(&self) -> u64 {
        self.handler.generation().max(self.generation.load(Ordering::SeqCst))
    }

    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        self.handler.save_generation(generation).await?;
        self.generation.fetch_max(generation, Ordering::SeqCst);
        Ok(())
    }

    fn cluster_id(&self) -> Option<String> {
        self.handler.cluster_id()
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        self.handler.save_cluster_id(cluster_id).await
    }

    async fn pause(&self) {
        let now = Instant::now();
        {
            let mut state = self.state();
            state.incarnation = Incarnation(0);
            state.shards.values_mut().for_each(|shard| shard.end_session(now));
        }
        self.handler.session_ended().await;
    }

    async fn begin(&self, incarnation: Incarnation) {
        self.state().incarnation = incarnation;
    }

    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError> {
        let _installing = self.installing.lock().await;
        if self.state().incarnation == Incarnation(0) {
            // The node stops: the session has ended, and the handler does nothing more.
            return Ok(());
        }
        // This includes shards of an earlier session, which the update doesn't list. A shard counts as assigned until the handler
        // has processed the change, since the agent may drop this future at any await.
        let left: Vec<ShardId> = {
            let state = self.state();
            let assigned = state.shards.iter().filter(|(_, shard)| shard.is_assigned).map(|(id, _)| *id);
            assigned.filter(|id| !update.all.contains_key(id)).collect()
        };
        let changed = update.changed.iter().filter_map(|id| update.all.get(id)).cloned();
        let changed: Vec<Arc<Assignment>> = changed.map(Arc::new).collect();
        let at_once = self.options.max_installs.max(1);
        let taken = futures::stream::iter(left.into_iter().map(|id| self.uninstall_shard(id)));
        taken.buffer_unordered(at_once).try_collect::<()>().await?;
        let backoff = || Backoff::new(self.options.retry_ms, self.options.max_retry_ms);
        let put = changed.into_iter().map(|assignment| self.install_shard(assignment, backoff()));
        let put = futures::stream::iter(put);
        put.buffer_unordered(at_once).try_collect::<()>().await
    }

    fn held(&self) -> Vec<HeldShard> {
        let listed = self.handler.held();
        if !listed.is_empty() {
            self.lists_copies.store(true, Ordering::Relaxed);
        }
        if self.lists_copies.load(Ordering::Relaxed) { listed } else { self.assumed_copies() }
    }

    fn disk_free_bytes(&self) -> Option<u64> {
        self.handler.disk_free_bytes()
    }

    /// Returns the copies that the handler reports as failing, and the shards whose assignment it refused.
    fn trouble(&self) -> Trouble {
        let mut failing: BTreeMap<ShardId, FailingCopy> =
            self.handler.failing().into_iter().map(|copy| (copy.shard, copy)).collect();
        for (shard, held) in &self.state().shards {
            if let Some(Refused { failing: why, .. }) = &held.refused {
                failing.entry(*shard).or_insert_with(|| why.of(*shard));
            }
        }
        Trouble::from_failing(failing.into_values().collect())
    }

    fn serving(&self) -> Option<ServingReport> {
        self.handler.serving()
    }

    async fn reported(&self, tag: u64, report: &Report, result: &ReportResult) {
        if !result.accepted {
            tracing::debug!(node = %self.node, shard = %report.shard, code = ?result.code, "the control nodes rejected a report");
        }
        self.note_answered(tag, report);
        self.reconcile(report.shard);
    }
}
