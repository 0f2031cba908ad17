//! Data nodes for tests of `Copies`, with in-memory disks and an in-memory network. The test acts as the coordinator.
//! The tests of the mock coordinator use the same disks and network.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_trait::async_trait;
use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, MigrationId, NodeId, Position, Revision, ShardId};
use ruvector_cluster_protocol::wire::{
    AssignedMigration, Assignment, CopyFault, CopyInfo, MigrationKind, NodeAddr, Phase, Report, ReportResult,
    Role,
};
use tokio::time::Instant;

use crate::agent::{AssignmentUpdate, HostError, LeaseWatch, Outbox, ShardHost};
use crate::copies::{
    Addressee, Blocking, BlockingStore, ConfirmCall, Copies, CopySize, DiskAge, Failing, Messenger,
    NodeStore, Outcome, Parts, Spawn,
};
use crate::replica::fencing::Confirmation;
use crate::replica::memory::{MemoryCopy, MemoryStore};
use crate::replica::store::{ReplicaStore, StoreAction, StoreError, StoreResult, StoreState};
use crate::replica::wire::{Alignment, Answer, Chunk, LogEntry, Request, Write};
use crate::replica::writers::WriterTable;
use crate::replica::{Key, Value};

pub(super) const SHARD: ShardId = ShardId(0);
pub(super) const CONCURRENT_OPENS: usize = 4;

/// The boot clock follows the paused runtime.
pub(crate) struct TestClock(pub(crate) Instant);

impl Clock for TestClock {
    fn boot_ms(&self) -> u64 {
        1_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap()
    }
    fn wall_ms(&self) -> u64 {
        0
    }
}

/// The faults of a disk.
#[derive(Default)]
pub(super) struct Trouble {
    pub(super) is_full: AtomicBool,
    /// Attempts that found no space.
    pub(super) refused: AtomicU64,
    /// The next action panics.
    pub(super) panics: AtomicBool,
    /// Nothing can be opened.
    pub(super) is_closed: AtomicBool,
}

/// An in-memory copy on a disk with injectable faults.
pub(crate) struct TestStore {
    memory: Arc<MemoryStore>,
    trouble: Arc<Trouble>,
}

impl ReplicaStore for TestStore {
    fn state(&self) -> Result<Option<StoreState>, StoreError> {
        if self.trouble.is_closed.load(Ordering::SeqCst) {
            return Err(StoreError::Unreachable("too many open files".into()));
        }
        self.memory.state()
    }
    fn get(&self, key: &str) -> Result<Option<Value>, StoreError> {
        self.memory.get(key)
    }
    fn create(&self) -> Result<(), StoreError> {
        self.memory.create()
    }
    fn adopt(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.memory.adopt(epoch)
    }
    fn append_entries(&self, entries: &[LogEntry]) -> Result<(), StoreError> {
        self.memory.append_entries(entries)
    }
    fn align(&self, alignment: &Alignment) -> Result<(), StoreError> {
        self.memory.align(alignment)
    }
    fn begin_fill_with(&self, base: Position, writers: &WriterTable) -> Result<(), StoreError> {
        self.memory.begin_fill_with(base, writers)
    }
    fn fill_range(&self, epoch: Epoch, base: Position, chunk: &Chunk) -> Result<(), StoreError> {
        self.memory.fill_range(epoch, base, chunk)
    }
    fn end_fill(&self) -> Result<(), StoreError> {
        self.memory.end_fill()
    }
    fn read_keys(&self, keys: &[Key]) -> Result<Vec<Write>, StoreError> {
        self.memory.read_keys(keys)
    }
    fn read_chunk(
        &self,
        after: Option<&Key>,
        until: Option<&Key>,
        max_bytes: u64,
    ) -> Result<Chunk, StoreError> {
        self.memory.read_chunk(after, until, max_bytes)
    }
    fn delete(&self) -> Result<(), StoreError> {
        self.memory.delete()
    }
    fn carry_out(&self, action: &StoreAction) -> Result<StoreResult, StoreError> {
        assert!(!self.trouble.panics.swap(false, Ordering::SeqCst), "injected fault: the store panics");
        if self.trouble.is_full.load(Ordering::SeqCst) && *action != StoreAction::Delete {
            self.trouble.refused.fetch_add(1, Ordering::SeqCst);
            return Err(StoreError::Full);
        }
        self.memory.carry_out(action)
    }
}

impl BlockingStore for TestStore {
    fn size(&self) -> Option<CopySize> {
        let vectors = self.memory.copy()?.writes.len() as u64;
        Some(CopySize { vectors, bytes: 10 * vectors })
    }
    fn read_stamps(&self, keys: &[Key]) -> Option<Vec<Option<Position>>> {
        let copy = self.memory.copy()?;
        Some(keys.iter().map(|key| Some(copy.writes.get(key)?.position)).collect())
    }
    fn failing(&self) -> Option<Failing> {
        let is_closed = self.trouble.is_closed.load(Ordering::SeqCst);
        is_closed.then(|| Failing::new(CopyFault::OpenFiles, "too many open files"))
    }
}

/// A node's disk. Clones share it, so it can outlive a process.
#[derive(Clone, Default)]
pub(crate) struct TestDisk {
    pub(super) trouble: Arc<Trouble>,
    generation: Arc<AtomicU64>,
    stores: Arc<Mutex<BTreeMap<ShardId, Arc<MemoryStore>>>>,
    /// The incarnation that an earlier process stored.
    pub(super) incarnation: Option<Incarnation>,
    /// How long a copy takes to open.
    pub(super) open_time: Option<Duration>,
}

impl TestDisk {
    /// A disk with the copy that an earlier process left.
    pub(super) fn left(copy: MemoryCopy) -> Self {
        let disk = Self::default();
        disk.stores.lock().unwrap().insert(SHARD, Arc::new(Some(copy).into()));
        disk
    }
}

#[async_trait]
impl NodeStore for TestDisk {
    type Copy = Blocking<TestStore>;

    async fn shards(&self) -> Result<Vec<ShardId>, HostError> {
        Ok(self.stores.lock().unwrap().keys().copied().collect())
    }
    async fn open(&self, shard: ShardId) -> Result<Self::Copy, HostError> {
        if let Some(time) = self.open_time {
            tokio::time::sleep(time).await;
        }
        let memory = self.stores.lock().unwrap().entry(shard).or_default().clone();
        Ok(Blocking::new(TestStore { memory, trouble: self.trouble.clone() }))
    }
    fn concurrent_opens(&self) -> NonZeroUsize {
        CONCURRENT_OPENS.try_into().unwrap()
    }
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }
    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        self.generation.store(generation, Ordering::SeqCst);
        Ok(())
    }
    fn age(&self) -> Option<DiskAge> {
        self.incarnation.map(|incarnation| DiskAge { incarnation, ..DiskAge::default() })
    }
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// The nodes by address. By default, every probe succeeds, so that no node suspects another.
#[derive(Clone, Default)]
pub(crate) struct Net {
    nodes: Arc<Mutex<BTreeMap<String, Weak<Copies<TestDisk>>>>>,
    delivers_probes: bool,
    frozen: Arc<Mutex<BTreeSet<String>>>,
    /// The number of calls of any kind.
    pub(super) calls: Arc<AtomicU64>,
}

impl Net {
    /// A transport whose probes fail if their node is unreachable.
    pub(super) fn probing() -> Self {
        Self { delivers_probes: true, ..Self::default() }
    }

    /// Routes the calls to node `n` to `copies`.
    pub(crate) fn connect(&self, n: u64, copies: &Arc<Copies<TestDisk>>) {
        self.nodes.lock().unwrap().insert(format!("d{n}:1"), Arc::downgrade(copies));
    }

    /// Makes calls to node `n` fail at once.
    pub(crate) fn refuse(&self, n: u64) {
        self.nodes.lock().unwrap().remove(&format!("d{n}:1"));
    }

    /// Makes calls to node `n` hang, or lets them continue.
    pub(super) fn set_frozen(&self, n: u64, is_frozen: bool) {
        let (mut frozen, addr) = (self.frozen.lock().unwrap(), format!("d{n}:1"));
        _ = if is_frozen { frozen.insert(addr) } else { frozen.remove(&addr) };
    }

    async fn reach(&self, to: &NodeAddr) -> Option<Arc<Copies<TestDisk>>> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        while self.frozen.lock().unwrap().contains(&to.addr) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.nodes.lock().unwrap().get(&to.addr)?.upgrade()
    }
}

#[async_trait]
impl Messenger for Net {
    async fn message(
        &self,
        to: &NodeAddr,
        addressee: Option<Addressee>,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer> {
        Some(self.reach(to).await?.message(addressee, shard, from.clone(), request).await)
    }

    async fn confirm(&self, to: &NodeAddr, call: ConfirmCall) -> Option<Vec<Confirmation>> {
        Some(self.reach(to).await?.confirm(call).await)
    }

    async fn probe(&self, to: &NodeAddr) -> bool {
        !self.delivers_probes || self.reach(to).await.is_some()
    }
}

/// One node, with the parts that its agent would have.
pub(super) struct Node {
    pub(super) copies: Arc<Copies<TestDisk>>,
    pub(super) lease: LeaseWatch,
    pub(super) trouble: Arc<Trouble>,
    outbox: Outbox,
    clock: Arc<TestClock>,
    name: NodeId,
    revision: u64,
}

pub(crate) fn name(n: u64) -> NodeId {
    NodeId::new(&format!("d{n}")).unwrap()
}

impl Node {
    /// Starts node `n`, in the session of its first incarnation.
    pub(super) async fn start(n: u64, net: &Net, spawn: Arc<dyn Spawn>) -> Self {
        Self::restart(n, net, spawn, None).await
    }

    /// Starts node `n` on a disk with the copy that an earlier process left.
    pub(super) async fn restart(n: u64, net: &Net, spawn: Arc<dyn Spawn>, left: Option<MemoryCopy>) -> Self {
        Self::on(left.map(TestDisk::left).unwrap_or_default(), n, net, spawn).await
    }

    /// Starts node `n` on `disk`.
    pub(super) async fn on(disk: TestDisk, n: u64, net: &Net, spawn: Arc<dyn Spawn>) -> Self {
        let clock = Arc::new(TestClock(Instant::now()));
        let lease = LeaseWatch::new(clock.clone());
        let (reporter, outbox) = Outbox::new();
        let trouble = disk.trouble.clone();
        let parts = Parts {
            node: name(n),
            clock: clock.clone(),
            lease: lease.clone(),
            reporter,
            messenger: Arc::new(net.clone()),
            spawn,
        };
        let copies = Copies::open(parts, disk).await.unwrap();
        net.connect(n, &copies);
        let node = Self { copies, lease, trouble, outbox, clock, name: name(n), revision: 0 };
        node.begin(1).await;
        node
    }

    /// Starts the session of `incarnation`.
    pub(super) async fn begin(&self, incarnation: u64) {
        self.lease.begin(Incarnation(incarnation));
        self.copies.begin(Incarnation(incarnation)).await;
    }

    /// Ends the session.
    pub(super) async fn end(&self) {
        self.lease.reset();
        self.copies.pause().await;
    }

    /// Grants a lease from now on.
    pub(super) fn grant(&self, lease_ms: u64) {
        self.lease.granted(self.clock.boot_ms(), lease_ms, Revision(0));
    }

    /// Installs an assignment, or unassigns the shard.
    pub(super) async fn install(&mut self, assigned: Option<Assignment>) -> Result<(), HostError> {
        self.revision += 1;
        let update = AssignmentUpdate {
            revision: Revision(self.revision),
            changed: assigned.iter().map(|assignment| assignment.shard).collect(),
            all: Arc::new(assigned.into_iter().map(|assignment| (assignment.shard, assignment)).collect()),
            removed: Vec::new(),
        };
        self.copies.install(&update).await
    }

    /// Waits for the next report.
    pub(super) async fn report(&mut self) -> (Incarnation, u64, Report) {
        for _ in 0..1_000 {
            if let Some(report) = self.outbox.take() {
                return report;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{} reports nothing: {:?}", self.name, self.copies.statuses());
    }

    /// Whether there is no report now.
    pub(super) fn no_report(&mut self) -> bool {
        self.outbox.take().is_none()
    }

    /// Accepts a report, as the coordinator does.
    pub(super) async fn accept(&self, (_, tag, report): &(Incarnation, u64, Report)) {
        self.copies.reported(*tag, report, &ReportResult { accepted: true, code: None }).await;
    }

    pub(super) async fn write(&self, key: &str, epoch: Option<Epoch>) -> Outcome<Position> {
        let write = Write { position: Position::default(), key: key.into(), value: Some("v".into()) };
        self.copies.write(SHARD, epoch, vec![write]).await.pop().unwrap()
    }

    pub(super) async fn read(&self, key: &str) -> Outcome<Option<Value>> {
        let read = |store: Arc<Blocking<TestStore>>| {
            let key = key.to_owned();
            async move { store.run(move |store| store.get(&key)).await?.ok() }
        };
        self.copies.read_with(SHARD, None, read).await
    }

    /// Returns the copy on the node's disk.
    pub(super) async fn disk(&self) -> MemoryCopy {
        let store = self.copies.get(SHARD).unwrap().store.clone();
        store.run(|store| store.memory.copy()).await.unwrap().unwrap()
    }
}

/// Builds an assignment with the first node as primary. The shard is being initialized, or is open with all `nodes` in sync.
pub(super) fn assignment(of: u64, nodes: u64, epoch: u64, founding: bool) -> Assignment {
    let role = |n| if n == 1 { Role::Primary } else { Role::Replica };
    let copy = |n| CopyInfo {
        node: name(n),
        addr: format!("d{n}:1"),
        incarnation: Incarnation(1),
        role: role(n),
        down: false,
    };
    Assignment {
        shard: SHARD,
        epoch: Epoch(epoch),
        founding,
        role: role(of),
        in_sync_version: 1,
        min_in_sync: None,
        complete: None,
        in_sync: (1..=nodes).map(name).collect(),
        copies: (1..=nodes).map(copy).collect(),
        migration: None,
    }
}

/// Adds a hand-over of the primary role to the second node.
pub(super) fn handing_over(assignment: Assignment) -> Assignment {
    let at = |n| Some(NodeAddr { node: name(n), addr: format!("d{n}:1") });
    let (phase, kind) = (Phase::HandingOver, MigrationKind::Promote);
    let migration = AssignedMigration { id: MigrationId(1), phase, kind, source: at(1), target: at(2) };
    Assignment { migration: Some(migration), ..assignment }
}
