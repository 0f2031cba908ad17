//! A data node's simulated disk. It outlives the node's process, but unsynced writes survive a crash only in part.
//!
//! Actions are written in groups that share one sync. A group is invisible while it is *in flight*, and becomes durable and
//! visible when its sync completes. If the process crashes in between, a random prefix of the group takes effect.
//!
//! Each process has a *life* number. When a new life begins, the previous one's in-flight groups are resolved, and its workers
//! can no longer change anything. [`MemoryStore`] holds the content, and the disk follows the contract of `ReplicaStore`.

mod collections;
mod copy;
mod halves;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_data_node::copies::{CopySize, DiskAge};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::memory::{MemoryCopy, MemoryStore};
use ruvector_cluster_data_node::replica::store::{ReplicaStore, StoreAction, StoreResult, StoreState};
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};

use ruvector_cluster_witness::SharedRng;

pub(crate) use collections::StoredCollection;
pub(crate) use copy::{DiskCopy, OpenDisk};
pub(crate) use halves::Stall;

/// Identifies the process that has opened the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Life(u64);

/// Counts of disk events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Groups that became durable.
    pub syncs: u64,
    /// Groups that were in flight at a crash.
    pub cut: u64,
    /// How many of those took effect only in part.
    pub torn: u64,
    /// Groups that failed.
    pub failed: u64,
    /// Attempts that found the disk full.
    pub full: u64,
    /// Number of wipes.
    pub wipes: u64,
}

/// One data node's disk. Clones share it.
#[derive(Clone)]
pub struct DataDisk {
    state: Arc<Mutex<State>>,
    rng: SharedRng,
}

struct State {
    store_id: String,
    generation: u64,
    cluster_id: Option<String>,
    age: DiskAge,
    life: u64,
    copies: BTreeMap<ShardId, Slot>,
    collections: BTreeMap<CollectionId, StoredCollection>,
    is_full: bool,
    fail_next: u32,
    stall: Option<Stall>,
    sync_us: (u64, u64),
    counts: DiskCounts,
}

#[derive(Default)]
struct Slot {
    content: MemoryStore,
    cuts: Cuts,
    /// The cuts that a create in flight persists.
    cuts_of_new_copy: Cuts,
    /// Replaced together with the copy, so that a division detects that.
    identity: Arc<()>,
    /// A damaged copy fails every action until it is created again.
    damage: Option<Damage>,
    in_flight: Vec<StoreAction>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Damage {
    /// The damage is permanent.
    Lasting,
    /// The damage lasts until the next process opens the disk. Only the sync failed, and previously synced data is intact.
    UntilOpened,
}

impl DataDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new(rng: SharedRng) -> Self {
        let state = State {
            store_id: fresh_store_id(&rng),
            generation: 0,
            cluster_id: None,
            age: DiskAge::default(),
            life: 0,
            copies: BTreeMap::new(),
            collections: BTreeMap::new(),
            is_full: false,
            fail_next: 0,
            stall: None,
            sync_us: (100, 2_000),
            counts: DiskCounts::default(),
        };
        Self { state: Arc::new(Mutex::new(state)), rng }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the data directory's random id.
    #[must_use]
    pub fn store_id(&self) -> String {
        self.state().store_id.clone()
    }

    /// Sets the minimum and maximum duration of a sync, in microseconds.
    pub fn set_sync_us(&self, sync_us: (u64, u64)) {
        self.state().sync_us = sync_us;
    }

    /// Marks the disk as full or not. Groups that are already in flight still complete.
    pub fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Makes the next `groups` groups fail. Each damages its copy.
    pub fn fail_next(&self, groups: u32) {
        self.state().fail_next = groups;
    }

    /// Whether the next group fails.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.state().fail_next > 0
    }

    /// Simulates a power loss or a kill: a random prefix of each in-flight group takes effect. The process must already be
    /// stopped.
    pub fn crash(&self) {
        let mut state = self.state();
        state.life += 1;
        let State { copies, counts, .. } = &mut *state;
        for slot in copies.values_mut().filter(|slot| !slot.in_flight.is_empty()) {
            let actions = std::mem::take(&mut slot.in_flight);
            let happened = slot.apply_prefix(&actions, &self.rng);
            counts.cut += 1;
            counts.torn += u64::from(happened > 0 && happened < actions.len());
        }
    }

    /// Erases everything and assigns a new store id. The process must already be stopped.
    pub fn wipe(&self) {
        let store_id = fresh_store_id(&self.rng);
        let mut state = self.state();
        state.life += 1;
        state.store_id = store_id;
        state.generation = 0;
        state.cluster_id = None;
        state.age = DiskAge::default();
        state.copies.clear();
        state.collections.clear();
        state.fail_next = 0;
        state.counts.wipes += 1;
    }

    /// Returns the durable content by shard, without damaged copies.
    #[must_use]
    pub fn copies(&self) -> BTreeMap<ShardId, MemoryCopy> {
        let state = self.state();
        let readable = state.copies.iter().filter(|(_, slot)| slot.damage.is_none());
        readable.filter_map(|(shard, slot)| Some((*shard, slot.content.copy()?))).collect()
    }

    /// Returns the counts of disk events.
    #[must_use]
    pub fn counts(&self) -> DiskCounts {
        self.state().counts
    }

    /// Opens the disk for a new process, after resolving what the previous one left in flight.
    fn open(&self) -> Life {
        self.crash();
        let mut state = self.state();
        for slot in state.copies.values_mut().filter(|slot| slot.damage == Some(Damage::UntilOpened)) {
            slot.damage = None;
        }
        Life(state.life)
    }

    fn generation(&self) -> u64 {
        self.state().generation
    }

    /// Persists a generation, which takes one sync.
    async fn save_generation(&self, life: Life, generation: u64) {
        tokio::time::sleep(self.sync_time()).await;
        let mut state = self.state();
        if state.life == life.0 {
            state.generation = state.generation.max(generation);
        }
    }

    /// Returns the cluster that the copies belong to, or `None` if there is no copy, not even a damaged one.
    fn cluster_id(&self) -> Option<String> {
        let state = self.state();
        let holds_copies = state.copies.values().any(Slot::is_held);
        state.cluster_id.clone().filter(|_| holds_copies)
    }

    /// Persists a cluster id, which takes one sync.
    async fn save_cluster_id(&self, life: Life, cluster_id: &str) {
        tokio::time::sleep(self.sync_time()).await;
        let mut state = self.state();
        if state.life == life.0 {
            state.cluster_id = Some(cluster_id.to_owned());
        }
    }

    /// Returns the last saved disk age.
    #[must_use]
    pub fn age(&self) -> DiskAge {
        self.state().age.clone()
    }

    /// Persists a disk age, which takes one sync. Returns whether it was saved.
    async fn save_age(&self, life: Life, age: DiskAge) -> bool {
        tokio::time::sleep(self.sync_time()).await;
        let mut state = self.state();
        let is_saved = state.life == life.0 && !state.is_full;
        if is_saved {
            state.age = age;
        }
        is_saved
    }

    /// Returns the shards that have a slot on the disk.
    fn shards(&self) -> Vec<ShardId> {
        self.state().copies.keys().copied().collect()
    }

    /// Returns the state to open a replica with, or `None` if there is no readable copy.
    fn found(&self, shard: ShardId) -> Option<StoreState> {
        self.readable(shard, |content| content.state().ok().flatten())
    }

    /// Returns the last write of `key`, or `None` if there is no readable copy.
    fn read(&self, shard: ShardId, key: &Key) -> Option<Write> {
        self.readable(shard, |content| content.read_keys(std::slice::from_ref(key)).ok()?.pop())
    }

    /// Returns a copy's number of keys and their size.
    fn size(&self, shard: ShardId) -> Option<CopySize> {
        let copy = self.readable(shard, MemoryStore::copy)?;
        let bytes: usize = copy.writes.values().map(Write::size_bytes).sum();
        Some(CopySize { vectors: copy.writes.len() as u64, bytes: bytes as u64 })
    }

    fn readable<T>(&self, shard: ShardId, read: impl FnOnce(&MemoryStore) -> Option<T>) -> Option<T> {
        let state = self.state();
        read(&state.copies.get(&shard).filter(|slot| slot.damage.is_none())?.content)
    }

    /// Draws the duration of a sync.
    fn sync_time(&self) -> Duration {
        let (low, high) = self.state().sync_us;
        Duration::from_micros(self.rng.between(low, high))
    }

    /// Puts a group in flight. Returns false if the disk is full.
    fn begin(&self, life: Life, shard: ShardId, group: &[StoreAction]) -> bool {
        let mut state = self.state();
        if state.is_full && group.iter().any(needs_space) {
            state.counts.full += 1;
            return false;
        }
        if state.life == life.0 {
            state.copies.entry(shard).or_default().in_flight = group.to_vec();
        }
        true
    }

    /// Completes the in-flight group, and returns each action's result. Returns `None` if the process has ended meanwhile.
    fn finish(&self, life: Life, shard: ShardId) -> Option<Vec<StoreResult>> {
        let mut state = self.state();
        if state.life != life.0 {
            return None;
        }
        let State { copies, counts, fail_next, .. } = &mut *state;
        let slot = copies.entry(shard).or_default();
        let actions = std::mem::take(&mut slot.in_flight);
        if *fail_next > 0 && !actions.is_empty() {
            *fail_next -= 1;
            counts.failed += 1;
            slot.apply_prefix(&actions, &self.rng);
            let lasts = self.rng.per_mille(500);
            slot.damage = Some(if lasts { Damage::Lasting } else { Damage::UntilOpened });
            return Some(vec![StoreResult::Failed; actions.len()]);
        }
        counts.syncs += 1;
        Some(actions.iter().map(|action| slot.apply(action)).collect())
    }
}

impl Slot {
    fn is_held(&self) -> bool {
        self.damage.is_some() || matches!(self.content.state(), Ok(Some(_)))
    }

    fn is_readable(&self) -> bool {
        self.damage.is_none() && self.is_held()
    }

    fn apply(&mut self, action: &StoreAction) -> StoreResult {
        if matches!(action, StoreAction::Create | StoreAction::Delete) {
            self.damage = None;
        }
        if *action == StoreAction::Create {
            (self.cuts, self.identity) = (self.cuts_of_new_copy.clone(), Arc::default());
        }
        if self.damage.is_some() {
            return StoreResult::Failed;
        }
        self.content.carry_out(action).unwrap_or(StoreResult::Failed)
    }

    /// Applies a random prefix of `actions`, and returns its length.
    fn apply_prefix(&mut self, actions: &[StoreAction], rng: &SharedRng) -> usize {
        let count = usize::try_from(rng.between(0, actions.len() as u64)).unwrap_or(0);
        for action in &actions[..count] {
            self.apply(action);
        }
        count
    }
}

/// Whether an action needs free space.
fn needs_space(action: &StoreAction) -> bool {
    match action {
        StoreAction::ReadKeys(_) | StoreAction::ReadChunk { .. } | StoreAction::Delete => false,
        StoreAction::Create
        | StoreAction::Adopt(_)
        | StoreAction::Append(_)
        | StoreAction::Align(_)
        | StoreAction::BeginFill { .. }
        | StoreAction::FillRange { .. }
        | StoreAction::EndFill => true,
    }
}

fn fresh_store_id(rng: &SharedRng) -> String {
    format!("{:016x}", rng.bits())
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::{Epoch, Position};

    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn append(n: u64) -> StoreAction {
        let position = Position { epoch: Epoch(1), n };
        let value = Some(format!("{n}").into());
        StoreAction::Append(vec![Write { position, key: format!("k{n}").as_str().into(), value }.into()])
    }

    fn at(disk: &DataDisk) -> Option<u64> {
        Some(disk.copies().get(&SHARD)?.state.tail.last().n)
    }

    fn done(disk: &DataDisk, life: Life, group: &[StoreAction]) -> Vec<StoreResult> {
        assert!(disk.begin(life, SHARD, group));
        disk.finish(life, SHARD).unwrap()
    }

    #[test]
    fn crash_keeps_a_prefix_of_the_in_flight_group() {
        let mut left = std::collections::BTreeSet::new();
        for seed in 0..64 {
            let disk = DataDisk::new(SharedRng::new(seed));
            let life = disk.open();
            assert_eq!(
                done(&disk, life, &[StoreAction::Create, append(1)]),
                [StoreResult::Done, StoreResult::Done]
            );
            assert!(disk.begin(life, SHARD, &[append(2), append(3)]));
            assert_eq!(at(&disk), Some(1), "what is in flight is not seen");
            disk.crash();
            left.insert(at(&disk).unwrap());
            assert!(disk.finish(life, SHARD).is_none(), "the dead change nothing");
        }
        assert_eq!(left.into_iter().collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn damaged_copy_fails_until_recreated() {
        let disk = DataDisk::new(SharedRng::new(1));
        let life = disk.open();
        done(&disk, life, &[StoreAction::Create, append(1)]);
        disk.fail_next(1);
        assert_eq!(done(&disk, life, &[append(2)]), [StoreResult::Failed]);
        assert_eq!(done(&disk, life, &[append(3)]), [StoreResult::Failed]);
        assert_eq!((disk.found(SHARD), at(&disk)), (None, None));
        assert_eq!(
            done(&disk, life, &[StoreAction::Create, append(1)]),
            [StoreResult::Done, StoreResult::Done]
        );
        assert_eq!(at(&disk), Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_id_is_reported_only_while_copies_exist() {
        let disk = DataDisk::new(SharedRng::new(1));
        let life = disk.open();
        disk.save_cluster_id(life, "c1").await;
        assert_eq!(disk.cluster_id(), None, "the node may join another one");
        done(&disk, life, &[StoreAction::Create]);
        let next = disk.open();
        disk.save_cluster_id(life, "c2").await;
        assert_eq!(disk.cluster_id().as_deref(), Some("c1"), "the dead change nothing");
        disk.fail_next(1);
        done(&disk, next, &[append(1)]);
        assert_eq!(disk.cluster_id().as_deref(), Some("c1"), "a copy that can't be read is one");
        done(&disk, next, &[StoreAction::Delete]);
        assert_eq!(disk.cluster_id(), None);
        done(&disk, next, &[StoreAction::Create]);
        disk.wipe();
        let last = disk.open();
        done(&disk, last, &[StoreAction::Create]);
        assert_eq!(disk.cluster_id(), None, "it is another disk");
    }

    #[test]
    fn full_disk_still_reads_and_wipe_changes_the_store_id() {
        let disk = DataDisk::new(SharedRng::new(1));
        let life = disk.open();
        done(&disk, life, &[StoreAction::Create, append(1)]);
        disk.set_full(true);
        assert!(!disk.begin(life, SHARD, &[append(2)]));
        let read = done(&disk, life, &[StoreAction::ReadKeys(vec!["k1".into()])]);
        assert!(matches!(&read[..], [StoreResult::Writes(writes)] if writes.len() == 1));
        let before = disk.store_id();
        disk.wipe();
        assert_ne!(disk.store_id(), before);
        assert_eq!(at(&disk), None);
        assert!(disk.finish(life, SHARD).is_none());
    }
}
