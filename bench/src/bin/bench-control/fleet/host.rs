//! The copies of a simulated data node. They store nothing, but report what serving copies would, and do what the data node
//! contract asks of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use ruvector_cluster_data_node::agent::{AssignmentUpdate, HostError, LeaseWatch, Reporter, ShardHost};
use ruvector_cluster_protocol::ids::{CollectionId, Incarnation, NodeId, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{
    Assignment, CollectionDisk, CopyInfo, HeldShard, InSyncMember, InSyncProposal, IndexBacklog,
    MemoryReport, NodeAddr, Phase, Report, ReportResult, Role, SearchTime, SplitReport, SuspectedNode,
    Symptom, Trouble,
};
use tokio::time::Instant;

use super::tally::Tally;

/// How long a new copy takes to fill.
pub(super) const TRANSFER: Duration = Duration::from_secs(1);
/// In each second, one shard in this many serves searches and writes. The shards take turns, so the load is even.
const BUSY_EVERY: u64 = 10;
/// A real node reports a silent peer for this long.
const REPORTED_FOR: Duration = Duration::from_secs(10);
/// The pause before a rejected report is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(super) struct Host {
    this: Weak<Self>,
    id: NodeId,
    reporter: Reporter,
    pub(super) lease: LeaseWatch,
    tally: Arc<Tally>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    incarnation: Incarnation,
    assignments: Arc<BTreeMap<ShardId, Assignment>>,
    copies: BTreeMap<ShardId, StoredCopy>,
    /// The peers that this node's replication finds silent.
    silent: BTreeSet<NodeId>,
    /// Its reports about them, and since when it sends those.
    suspected: Option<(Instant, Vec<SuspectedNode>)>,
}

#[derive(Default)]
struct StoredCopy {
    held: HeldShard,
    is_primary: bool,
    is_handing_over: bool,
    /// When a new copy is complete.
    filled_at: Option<Instant>,
    /// The last report, which is not repeated.
    reported: Option<Box<Report>>,
}

impl Host {
    pub(super) fn new(id: NodeId, reporter: Reporter, lease: LeaseWatch, tally: Arc<Tally>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            id,
            reporter,
            lease,
            tally,
            state: Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the shards of which the node is the primary, and whose in-sync sets need no change.
    pub(super) fn settled_primaries(&self) -> usize {
        let state = self.state();
        let is_settled = |one: &&Assignment| one.role == Role::Primary && state.in_sync_set(one).is_none();
        state.assignments.values().filter(is_settled).count()
    }

    /// Makes the node notice that those of `lost` with which it replicates are silent.
    pub(super) fn notice_silence(&self, lost: &BTreeSet<NodeId>) {
        let mut state = self.state();
        let assignments = state.assignments.clone();
        let mut peers = BTreeMap::new();
        for one in assignments.values() {
            let is_peer = |copy: &&CopyInfo| one.role == Role::Primary || copy.role == Role::Primary;
            let silent = one.copies.iter().filter(is_peer).filter(|copy| lost.contains(&copy.node));
            peers.extend(silent.map(|copy| (copy.node.clone(), copy.addr.clone())));
        }
        state.silent.extend(peers.keys().cloned());
        let report = |(node, addr)| SuspectedNode::new(NodeAddr { node, addr }, Symptom::Silent);
        state.suspected = Some((Instant::now(), peers.into_iter().map(report).collect()));
        assignments.values().for_each(|one| self.act_on(&mut state, one));
        ruvector_cluster_data_node::unstable::renew_soon(&self.lease);
    }

    /// Updates the copy, and sends the report that its assignment asks for.
    fn act_on(&self, state: &mut State, one: &Assignment) {
        let in_sync_set = state.in_sync_set(one);
        let copy = state.copies.entry(one.shard).or_default();
        let phase = one.migration.as_ref().map(|migration| migration.phase);
        if copy.is_primary && one.role != Role::Primary && !copy.is_handing_over {
            let mut lost = self.tally.lost_primaries.lock().unwrap_or_else(PoisonError::into_inner);
            lost.push((self.id.clone(), one.shard));
        }
        copy.is_primary = one.role == Role::Primary;
        copy.is_handing_over = phase == Some(Phase::HandingOver);
        copy.held =
            HeldShard { id: one.shard, epoch: one.epoch, size_bytes: 10 << 20, vectors: 5_000, ..copy.held };
        let mut report = Report::new(one.shard, one.epoch);
        report.migration = one.migration.as_ref().map(|migration| migration.id);
        report.phase = phase;
        let target = one.migration.as_ref().and_then(|migration| migration.target.as_ref());
        let is_target = target.is_some_and(|target| target.node == self.id);
        match (one.role, phase) {
            (Role::Retiring, _) => report.retired = true,
            (Role::Primary, Some(Phase::Preparing | Phase::HandingOver)) => report.done = true,
            (Role::Primary, _) if in_sync_set.is_some() => report.in_sync_set = in_sync_set,
            (_, Some(Phase::Preparing)) if is_target => report.done = true,
            (_, Some(Phase::Copying)) if is_target && self.is_filled(copy) => report.done = true,
            _ => {
                copy.reported = None;
                return;
            }
        }
        if copy.reported.as_deref() != Some(&report) {
            copy.reported = Some(Box::new(report.clone()));
            if !self.reporter.send(state.incarnation, 0, report) {
                self.act_later(one.shard, RETRY_AFTER);
            }
        }
        if one.role == Role::Retiring {
            state.copies.remove(&one.shard);
        }
    }

    /// Returns whether the copy's transfer has ended. The first call starts it.
    fn is_filled(&self, copy: &mut StoredCopy) -> bool {
        let filled_at = copy.filled_at.get_or_insert_with(|| {
            self.act_later(copy.held.id, TRANSFER);
            Instant::now() + TRANSFER - Duration::from_millis(1)
        });
        *filled_at <= Instant::now()
    }

    fn act_later(&self, shard: ShardId, delay: Duration) {
        let this = self.this.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let Some(this) = this.upgrade() else { return };
            let mut state = this.state();
            let Some(one) = state.assignments.get(&shard).cloned() else { return };
            state.copies.entry(shard).and_modify(|copy| copy.reported = None);
            this.act_on(&mut state, &one);
        });
    }

    /// Returns a test for the shards that serve requests in this second.
    fn busy_now(&self) -> impl Fn(ShardId) -> bool {
        let is_serving = self.tally.is_serving.load(Relaxed);
        let second = self.tally.age().as_secs();
        move |shard| is_serving && (u64::from(shard.0) + second).is_multiple_of(BUSY_EVERY)
    }
}

impl State {
    /// Returns the in-sync set that a primary proposes, if it differs. A copy catches up at once.
    fn in_sync_set(&self, one: &Assignment) -> Option<InSyncProposal> {
        let admitted = one.migration.as_ref().filter(|migration| migration.phase == Phase::Admitting);
        let admitted = admitted.and_then(|migration| migration.target.as_ref());
        let is_member = |copy: &&CopyInfo| {
            let is_full = copy.role != Role::Learner
                || one.in_sync.contains(&copy.node)
                || admitted.is_some_and(|target| target.node == copy.node);
            copy.role == Role::Primary || (is_full && !copy.down && !self.silent.contains(&copy.node))
        };
        let members = || one.copies.iter().filter(is_member);
        let is_same =
            members().count() == one.in_sync.len() && members().all(|it| one.in_sync.contains(&it.node));
        if one.role != Role::Primary || (is_same && !one.founding) {
            return None;
        }
        let member =
            |copy: &CopyInfo| InSyncMember { node: copy.node.clone(), incarnation: copy.incarnation };
        Some(InSyncProposal { if_version: one.in_sync_version, members: members().map(member).collect() })
    }
}

#[async_trait]
impl ShardHost for Host {
    fn generation(&self) -> u64 {
        1
    }

    async fn save_generation(&self, _generation: u64) -> Result<(), HostError> {
        Ok(())
    }

    async fn pause(&self) {}

    async fn store_incarnation(&self, _incarnation: Incarnation) -> Result<bool, HostError> {
        Ok(true)
    }

    async fn begin(&self, incarnation: Incarnation) {
        self.state().incarnation = incarnation;
    }

    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError> {
        self.tally.wait_to_install(update.changed.len()).await;
        self.tally.note_activity();
        let mut state = self.state();
        state.assignments = update.all.clone();
        update.changed.iter().for_each(|shard| self.act_on(&mut state, &update.all[shard]));
        Ok(())
    }

    fn split_report(&self) -> Option<SplitReport> {
        Some(SplitReport::default())
    }

    fn held(&self) -> Vec<HeldShard> {
        let is_busy = self.busy_now();
        let second = self.tally.age().as_secs();
        let describe = |copy: &mut StoredCopy| {
            if !is_busy(copy.held.id) {
                return copy.held;
            }
            copy.held.position = second;
            let rate = Thousandths(if copy.is_primary { 5_000 } else { 0 });
            HeldShard { reads_per_s: rate, writes_per_s: rate, ..copy.held }
        };
        self.state().copies.values_mut().map(describe).collect()
    }

    fn search_times(&self) -> Option<Vec<SearchTime>> {
        let is_busy = self.busy_now();
        let state = self.state();
        let searched = state.copies.values().filter(|copy| copy.is_primary && is_busy(copy.held.id));
        Some(searched.map(|copy| SearchTime::new(copy.held.id, Thousandths(5_000), 5_000)).collect())
    }

    fn index_backlogs(&self) -> Option<Vec<IndexBacklog>> {
        Some(Vec::new())
    }

    fn index_sizes(&self) -> Vec<(ShardId, u64)> {
        self.state().copies.values().map(|copy| (copy.held.id, (1 << 20) + copy.held.position)).collect()
    }

    fn disk_free_bytes(&self) -> Option<u64> {
        Some(3 << 40)
    }

    fn disk_total_bytes(&self) -> Option<u64> {
        Some(4 << 40)
    }

    fn disk_ratios(&self, _held: &[HeldShard]) -> Vec<CollectionDisk> {
        vec![CollectionDisk::new(CollectionId::DEFAULT, Thousandths(1_100))]
    }

    fn memory(&self, _held: &[HeldShard]) -> Option<MemoryReport> {
        let mut memory = MemoryReport::new(200 << 30, 256 << 30);
        memory.holds_copies = true;
        Some(memory)
    }

    fn enforces_min_in_sync(&self) -> bool {
        true
    }

    fn is_fenced_by_copies(&self) -> bool {
        true
    }

    fn trouble(&self) -> Trouble {
        let mut trouble = Trouble::default();
        if let Some((since, suspected)) = &self.state().suspected
            && since.elapsed() < REPORTED_FOR
        {
            trouble.suspected.clone_from(suspected);
        }
        trouble
    }

    async fn reported(&self, _tag: u64, report: &Report, result: &ReportResult) {
        if !result.accepted {
            self.act_later(report.shard, RETRY_AFTER);
        } else if report.phase == Some(Phase::Admitting) {
            self.tally.transfers.add(1);
        }
    }
}
