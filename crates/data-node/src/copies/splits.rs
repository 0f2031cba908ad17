//! Delivers assignments to a node's copies, and makes the cuts that they wait for ([`crate::replica::cutting`]).
//!
//! One task, the *splitter*, divides one copy at a time, since the halves take as much space as the copy. It builds the halves
//! without a lock, so a slow split does not delay assignments. Only the cut itself excludes their delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::fail_point;
use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, HalvesReport, Role, SplitReport};
use ruvector_cluster_protocol::wire::{CopyFault, FailingCopy};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::Failing;
use super::host::Round;
use super::task_input::{CutStep, TaskInput};
use super::{Copies, CopyStore, Halves, Idle, NodeStore, unpoison};
use crate::agent::{AssignmentUpdate, HostError, SplitsByShard};
use crate::replica::cutting::{Local, Obstacle, obstacle};
use crate::replica::partitioning::CutRule;

/// The pause between two steps while the halves make no progress, or are ready.
const POLL: Duration = Duration::from_millis(25);
/// How often the splitter checks again after an error, or while it waits.
const RETRY: Duration = Duration::from_secs(1);

/// A copy counts as failing once its assignment has waited this long. Closing a copy takes at most 3 s.
const OVERDUE_MS: u64 = 4_000;

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default)]
pub(super) struct Splits {
    /// Locked to deliver assignments, to start a shard's task, and to make a cut.
    pub(super) assignments: tokio::sync::Mutex<Assignments>,
    pub(super) changed: Arc<Notify>,
    /// The shards whose assignment is not in effect yet, and since when.
    pub(super) held_back: Mutex<BTreeMap<ShardId, u64>>,
    progress: Mutex<Option<HalvesReport>>,
    /// The shards whose stores the splitter may be using.
    in_use: Mutex<BTreeSet<ShardId>>,
}

/// The assignments of the current session.
#[derive(Default)]
pub(super) struct Assignments {
    all: Arc<BTreeMap<ShardId, Assignment>>,
    splits: SplitsByShard,
    /// The shards whose assignment has to be delivered.
    pending: BTreeSet<ShardId>,
    /// When each committed cut last failed, by its new shard. Failed cuts take turns, after all others.
    failed_ms: BTreeMap<ShardId, u64>,
}

impl Assignments {
    pub(super) fn update(&mut self, update: &AssignmentUpdate, splits: &SplitsByShard) {
        (self.all, self.splits) = (update.all.clone(), splits.clone());
        self.pending.extend(&update.changed);
    }

    fn pending(&self) -> impl Iterator<Item = (&Assignment, Cuts)> {
        let cuts = |shard| self.splits.get(shard).map(|splits| splits.cuts.clone()).unwrap_or_default();
        self.pending.iter().filter_map(move |shard| Some((self.all.get(shard)?, cuts(shard))))
    }
}

/// The division of one copy.
#[derive(Clone, Copy)]
struct Job {
    from: ShardId,
    into: ShardId,
    rule: CutRule,
    /// The cut, once it is committed, and the epoch of an assignment that waits for it.
    cut: Option<(Cut, Epoch)>,
}

/// The halves that the splitter is building.
struct Division {
    into: ShardId,
    rule: CutRule,
    halves: Box<dyn Halves>,
    rows_left: u64,
}

impl<N: NodeStore> Copies<N> {
    pub(super) fn can_split(&self) -> bool {
        self.store.can_split()
    }

    fn local(&self, shard: ShardId) -> Local {
        self.get(shard).map(|handle| unpoison(&handle.published.local).clone()).unwrap_or_default()
    }

    pub(super) fn report_splits(&self) -> SplitReport {
        let all = self.all().into_iter().map(|(shard, handle)| (shard, handle.store.cuts()));
        let mut report = SplitReport::default();
        report.cuts = all.filter(|(_, cuts)| !cuts.is_empty()).collect();
        report.dominant = self.report_partitions();
        report.halves.clone_from(&unpoison(&self.splits.progress));
        report
    }

    /// Reports a shard whose cut is slow or fails, so that another copy takes over as primary.
    pub(super) fn overdue_cut(&self, shard: ShardId) -> Option<FailingCopy> {
        let since_ms = *unpoison(&self.splits.held_back).get(&shard)?;
        let error = unpoison(&self.splits.progress).as_ref().and_then(|progress| progress.error.clone());
        let cause = CopyFault::Store;
        let failing = Failing::new(
            cause,
            format!(
                "the copy is not split yet: {}",
                error.as_deref().unwrap_or("the node is building its halves")
            ),
        );
        (self.parts.clock.boot_ms() >= since_ms.saturating_add(OVERDUE_MS)).then(|| FailingCopy {
            shard,
            cause,
            detail: failing.detail().to_owned(),
        })
    }

    /// Sends `round`, together with the pending assignments that nothing holds back.
    pub(super) async fn deliver(
        &self,
        assignments: &mut Assignments,
        mut round: Round<N::Copy>,
    ) -> Result<(), HostError> {
        let mut held_back = BTreeSet::new();
        for (assignment, cuts) in assignments.pending().collect::<Vec<_>>() {
            let (shard, epoch) = (assignment.shard, assignment.epoch);
            let handle = self.start(shard).await?;
            // A store that opens later may turn out to lack a cut.
            let is_unread = !cuts.is_empty() && self.local(shard) == Local::Unread;
            let obstacle = obstacle(shard, &cuts, |shard| self.local(shard));
            if let Some(Obstacle::Cut(cut)) = obstacle
                && let Some(outdated) = self.get(cut.from).filter(|_| epoch.0 > cut.epoch.0 + 1)
            {
                outdated.send(TaskInput::Cut(CutStep::Close(cut, epoch, None))).await;
            }
            let waits = obstacle.is_some() || (!cuts.is_empty() && self.store.allow_cuts().await.is_err());
            if !waits {
                round
                    .add(shard, handle, |done| TaskInput::Assigned(Box::new(assignment.clone()), cuts, done));
            }
            held_back.extend((waits || is_unread).then_some(shard));
        }
        round
            .send()
            .await
            .map_err(|shards| HostError(format!("the tasks of shards {shards:?} have exited")))?;
        let (mut since, now_ms) = (unpoison(&self.splits.held_back), self.parts.clock.boot_ms());
        *since =
            held_back.iter().map(|shard| (*shard, since.get(shard).copied().unwrap_or(now_ms))).collect();
        assignments.pending = held_back;
        Ok(())
    }

    /// Returns what to divide next. Committed cuts come first: the one whose halves exist, and then those of primaries.
    fn next_job(&self, assignments: &Assignments, current: Option<ShardId>) -> Option<Job> {
        let cuts = assignments.pending().filter_map(|(assignment, cuts)| {
            match obstacle(assignment.shard, &cuts, |shard| self.local(shard))? {
                Obstacle::Cut(cut) => Some((assignment, cut)),
                Obstacle::Unread => None,
            }
        });
        if let Some((assignment, cut)) = cuts.min_by_key(|(assignment, cut)| {
            (
                Some(cut.into) != current,
                assignments.failed_ms.get(&cut.into),
                assignment.role != Role::Primary,
            )
        }) {
            return Some(Job {
                from: cut.from,
                into: cut.into,
                rule: CutRule::of(cut),
                cut: Some((cut, assignment.epoch)),
            });
        }
        assignments.splits.values().find_map(|splits| {
            let (from, into) = (splits.shard, splits.dividing?);
            let separator = self.partitioning(from).map(|partitioning| partitioning.separator);
            let job = Job { from, into, rule: CutRule { separator, spread: splits.spread }, cut: None };
            (self.local(job.from) == Local::Copy(splits.cuts.clone())).then_some(job)
        })
    }

    /// Starts the splitter, which ends once the copies are dropped.
    pub(super) fn start_splitter(self: &Arc<Self>) {
        let (copies, changed) = (Arc::downgrade(self), self.splits.changed.clone());
        let splitter = async move {
            let (mut division, mut pause) = (None, RETRY);
            loop {
                timeout(pause, changed.notified()).await.ok();
                let Some(copies) = copies.upgrade() else { return };
                pause = copies.split_step(&mut division).await;
            }
        };
        if self.can_split() {
            self.parts.spawn.spawn("splitter", Box::pin(splitter));
        }
    }

    /// Does one step of the splitter, and returns how long to pause.
    async fn split_step(&self, division: &mut Option<Division>) -> Duration {
        let job = {
            let mut assignments = self.splits.assignments.lock().await;
            if let Err(error) = self.deliver(&mut assignments, Round::new()).await {
                tracing::error!(%error, "cannot deliver the assignments that waited for a cut");
            }
            let job = self.next_job(&assignments, division.as_ref().map(|division| division.into));
            unpoison(&self.splits.in_use).extend(job.iter().flat_map(|job| [job.from, job.into]));
            job
        };
        let wanted = job.map(|job| (job.into, job.rule));
        if let Some(ended) = division.take_if(|division| wanted != Some((division.into, division.rule))) {
            self.set_progress(None);
            ended.halves.release().await;
            self.stop_if_unused(ended.into).await;
        }
        *unpoison(&self.splits.in_use) = job.iter().flat_map(|job| [job.from, job.into]).collect();
        let Some(job) = job else {
            self.set_progress(None);
            return RETRY;
        };
        let stepped = self.advance_job(job, division).await.map_err(|error| with_causes(&*error));
        let mut report = HalvesReport::default();
        (report.into, report.error) = (job.into, stepped.clone().err());
        if stepped.is_err() {
            if let Some(failed) = division.take() {
                failed.halves.release().await;
            }
            self.stop_if_unused(job.into).await;
            self.splits
                .assignments
                .lock()
                .await
                .failed_ms
                .extend(job.cut.map(|_| (job.into, self.parts.clock.boot_ms())));
        }
        report.rows_left = division.as_ref().map_or(1, |division| division.rows_left);
        self.set_progress(Some(report));
        stepped.unwrap_or(RETRY)
    }

    /// Ends the tasks of `shards`, and returns their stores. Does nothing, and returns `None`, while one of them is assigned or
    /// being split.
    pub(crate) async fn remove(&self, shards: &BTreeSet<ShardId>) -> Option<Vec<Arc<N::Copy>>> {
        let assignments = self.splits.assignments.lock().await;
        if shards.iter().any(|shard| assignments.all.contains_key(shard))
            || !unpoison(&self.splits.in_use).is_disjoint(shards)
        {
            return None;
        }
        unpoison(&self.assigned).retain(|shard| !shards.contains(shard));
        unpoison(&self.counted).forget(shards);
        let mut all = unpoison(&self.all);
        Some(shards.iter().filter_map(|shard| Some(all.remove(shard)?.store.clone())).collect())
    }

    /// Ends the tasks of a shard whose split did not happen.
    async fn stop_if_unused(&self, shard: ShardId) {
        let _assignments = self.splits.assignments.lock().await;
        let Some(handle) = self.get(shard).filter(|_| !unpoison(&self.assigned).contains(&shard)) else {
            return;
        };
        if handle.published.status().epoch == Epoch(0) && matches!(handle.store.found().await, Ok(None)) {
            unpoison(&self.all).remove(&shard);
        }
    }

    /// Publishes the progress. Sends a heartbeat at once if the halves have become ready, or have failed.
    fn set_progress(&self, report: Option<HalvesReport>) {
        let mut progress = unpoison(&self.splits.progress);
        if let Some(new) = report.as_ref().filter(|new| progress.as_ref() != Some(new)) {
            if let Some(error) = &new.error {
                tracing::warn!(into = %new.into, error, "cannot split a copy, retrying");
            }
            if new.rows_left == 0 || new.error.is_some() {
                self.parts.lease.renew_soon();
            }
        }
        *progress = report;
    }

    async fn advance_job(&self, job: Job, division: &mut Option<Division>) -> Result<Duration, Error> {
        let division = match division {
            Some(division) => division,
            None => division.insert(self.divide(job).await?),
        };
        if fail_point::pass("split", "advance") == fail_point::Go::Without {
            return Ok(POLL);
        }
        if let Some((cut, assigned)) = job.cut.filter(|_| division.rows_left == 0) {
            // Freeing the undivided data would compete with the halves' first writes for the disk.
            return self.cut(cut, assigned, &mut *division.halves).await.map(|()| POLL * 4);
        }
        let (begun_ms, before) = (self.parts.clock.boot_ms(), division.rows_left);
        division.rows_left =
            division.halves.advance(if job.cut.is_some() { Idle::No } else { Idle::Yes }).await?;
        Ok(match job.cut {
            Some(_) => Duration::ZERO,
            None if division.rows_left == before => POLL,
            // Requests get at least half of the time, unless the steps are slow because the node is busy.
            None => Duration::from_millis(self.parts.clock.boot_ms().saturating_sub(begun_ms))
                .clamp(POLL / 5, POLL),
        })
    }

    async fn divide(&self, Job { from, into, rule, .. }: Job) -> Result<Division, Error> {
        let (whole, split_off) = {
            let _assignments = self.splits.assignments.lock().await;
            (self.start(from).await?, self.start(into).await?)
        };
        self.store.allow_cuts().await?;
        let (whole, split_off) = (whole.store.clone(), split_off.store.clone());
        let halves = if rule == CutRule::default() {
            self.store.divide(whole, split_off).await?
        } else {
            let store = self.store.partition_store().ok_or("this node does not support partitions")?;
            store.divide_by(whole, split_off, rule).await?
        };
        fail_point::pass("split", "dividing");
        Ok(Division { into, rule, halves, rows_left: u64::MAX })
    }

    /// Closes the copy and makes the cut. Does nothing more if the copy is not closed in time, or the cut is no longer assigned.
    async fn cut(&self, cut: Cut, assigned: Epoch, halves: &mut dyn Halves) -> Result<(), Error> {
        let (whole, split_off) = self.get(cut.from).zip(self.get(cut.into)).ok_or("a shard has no task")?;
        let is_next = |assignments: &Assignments| {
            self.next_job(assignments, Some(cut.into))
                .and_then(|job| job.cut)
                .is_some_and(|(next, _)| next == cut)
        };
        let (begun_ms, (done, closed)) = (self.parts.clock.boot_ms(), oneshot::channel());
        {
            let assignments = self.splits.assignments.lock().await;
            if !is_next(&assignments) {
                return Ok(());
            }
            whole.send(TaskInput::Cut(CutStep::Close(cut, assigned, Some(done)))).await;
        }
        let Ok(Ok(())) = timeout(RETRY * 5, closed).await else { return Ok(()) };
        let mut assignments = self.splits.assignments.lock().await;
        if !is_next(&assignments) {
            return Ok(());
        }
        let closed_ms = self.parts.clock.boot_ms();
        fail_point::pass("split", "closed");
        halves.cut(cut).await?;
        fail_point::pass("split", "cut");
        let (done, made) = oneshot::channel();
        whole.send(TaskInput::Cut(CutStep::Made(cut, done))).await;
        let inheritance = made.await?;
        if let Ok(Some(state)) = split_off.store.found().await {
            let (done, inherited) = oneshot::channel();
            split_off.send(TaskInput::Cut(CutStep::Inherit(Box::new((inheritance, state)), done))).await;
            inherited.await?;
        }
        self.deliver(&mut assignments, Round::new()).await?;
        let (closing_ms, cutting_ms) =
            (closed_ms.saturating_sub(begun_ms), self.parts.clock.boot_ms().saturating_sub(closed_ms));
        tracing::info!(shard = %cut.from, into = %cut.into, closing_ms, cutting_ms, "split a copy");
        Ok(())
    }
}
