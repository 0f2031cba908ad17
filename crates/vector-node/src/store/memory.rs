//! Shares a shard's [`Table`] among searches, writes and the indexer, and decides when the table's HNSW graph is saved.
//!
//! Searches share the table's lock. The indexer, which adds vectors to the graph in the background, takes the lock exclusively
//! for a few vectors at a time, and lets waiting searches run in between. Saving the graph blocks changes to the table, but not
//! searches.

pub(super) mod adoption;
mod transfer;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard};
use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::recurring::Recurring;

use super::footprint::Share;
use super::graph::Graph;
use super::index_counts::{Counts, RebuildPermit};
use super::table::Table;
use adoption::Inheritance;

/// Each thread adds up to this many vectors in one step of the indexer, which holds the lock.
const VECTORS_PER_LOCK: usize = 4;
/// A search may have to wait for a step. So a step has fewer vectors if it would take longer than this, as in a large graph.
const STEP_MS: usize = 3;
/// The size of a step in a shard that nobody queries, so that the threads wait less for each other.
const VECTORS_PER_QUIET_LOCK: usize = 32;
/// A shard counts as queried for this long after a query.
const QUERIED_MS: u64 = 10_000;
/// If the indexer had to wait for the lock, it keeps the lock as long, up to this limit. Slow scans would otherwise starve it.
const MAX_HOLD_MS: u64 = 50;
/// The indexer turns to the next shard after this many vectors.
const VECTORS_PER_TURN: usize = 256;
/// A graph is saved once it has not changed for this long, and 1 % of it is unsaved. Repairing less is faster than saving.
const QUIET_MS: u64 = 5_000;
/// A graph that keeps changing is saved at this interval, if 10 % of it is unsaved. A failed save is retried at this interval.
const SAVE_INTERVAL_MS: u64 = 300_000;

/// The part of a shard that is in memory.
pub(super) struct Memory {
    table: RwLock<Table>,
    /// `None` with `--index flat`.
    indexing: Option<Indexing>,
    footprint: Share,
    /// Indexing a half of a split admits no writes, since the undivided shard has to index them too.
    pub(super) is_half: AtomicBool,
    queried_until_ms: AtomicU64,
}

/// The state of a shard that gets an index.
pub(super) struct Indexing {
    file: PathBuf,
    threshold: usize,
    counts: Arc<Counts>,
    /// This shard's share of `counts`.
    backlog: AtomicU64,
    indexed: AtomicU64,
    to_reindex: AtomicU64,
    rebuild: Mutex<Option<RebuildPermit>>,
    /// Locked to build the index in any way. Taken before `saves` and the table.
    building: Mutex<Option<Inheritance>>,
    status: Status,
    /// Locked during a save.
    saves: Mutex<Saves>,
    failures: Recurring,
}

/// What the node may ask about an index at any time, without waiting for the table's lock.
#[derive(Default)]
struct Status {
    /// Another index is expected, so the indexer leaves this shard alone.
    is_deferred: AtomicBool,
    points: AtomicU64,
    /// The vectors that searches scan until the index has them.
    scanned: AtomicU64,
    /// See [`Inheritance::remaining`].
    to_inherit: AtomicU64,
    file_bytes: AtomicU64,
}

#[derive(Default)]
struct Saves {
    /// [`Table::graph_changes`] as of the file.
    saved_changes: u64,
    /// The last value of that count that the indexer saw, and since when it has had it.
    seen_changes: u64,
    quiet_since_ms: u64,
    attempted_ms: u64,
    has_failed: bool,
    /// The copy is closed or deleted, so its directory must not be touched.
    is_closed: bool,
}

impl Saves {
    /// Records the state of a graph with `vectors` vectors, and returns whether a save is due.
    fn is_due(&mut self, changes: u64, vectors: u64, now_ms: u64) -> bool {
        if std::mem::replace(&mut self.seen_changes, changes) != changes {
            self.quiet_since_ms = now_ms;
        }
        let unsaved = changes - self.saved_changes;
        let is_quiet = now_ms >= self.quiet_since_ms + QUIET_MS;
        let is_late = now_ms >= self.attempted_ms + SAVE_INTERVAL_MS;
        (is_quiet && (is_late || !self.has_failed) && unsaved > vectors / 100)
            || (is_late && unsaved > vectors / 10)
    }
}

/// Returns the vectors for each thread in the next step, after a step in which `vectors` took `took_ms`.
fn next_step(vectors: usize, took_ms: u64) -> usize {
    (vectors * STEP_MS / usize::try_from(took_ms).unwrap_or(usize::MAX).max(1)).clamp(1, VECTORS_PER_LOCK)
}

impl Indexing {
    pub(super) fn new(file: PathBuf, threshold: usize, counts: Arc<Counts>) -> Self {
        let saves = Mutex::new(Saves { attempted_ms: SystemClock.boot_ms(), ..Saves::default() });
        let (backlog, indexed, to_reindex, rebuild, building, status, failures) = Default::default();
        Self {
            file,
            threshold,
            counts,
            backlog,
            indexed,
            to_reindex,
            rebuild,
            building,
            status,
            saves,
            failures,
        }
    }

    fn observe(&self, table: &Table) {
        let (waiting, unlinked) = (table.backlog(self.threshold), table.unlinked_graph().map(Graph::len));
        self.status.points.store(table.len() as u64, Ordering::Relaxed);
        self.status.scanned.store((waiting + unlinked.unwrap_or(0)) as u64, Ordering::Relaxed);
        self.status.file_bytes.store(table.index_bytes(), Ordering::Relaxed);
        // Throttled writes wait until vectors are indexed, so those that the indexer leaves alone must not throttle them.
        let is_idle = unlinked.is_some() || self.status.is_deferred.load(Ordering::Relaxed);
        let backlog = if is_idle { 0 } else { waiting };
        self.publish(backlog, table.indexed(), table.to_reindex() + waiting - backlog);
    }

    fn publish(&self, backlog: usize, indexed: usize, to_reindex: usize) {
        for (own, sum, now) in [
            (&self.backlog, &self.counts.backlog, backlog),
            (&self.indexed, &self.counts.indexed, indexed),
            (&self.to_reindex, &self.counts.to_reindex, to_reindex),
        ] {
            let before = own.swap(now as u64, Ordering::Relaxed);
            sum.fetch_add((now as u64).wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for Indexing {
    fn drop(&mut self) {
        self.publish(0, 0, 0);
    }
}

impl Memory {
    pub(super) fn new(table: Table, indexing: Option<Indexing>, footprint: Share) -> Self {
        let (is_half, queried_until_ms) = Default::default();
        let memory = Self { table: RwLock::new(table), indexing, footprint, is_half, queried_until_ms };
        memory.change(|_| {});
        memory
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    /// Like [`Memory::read`], for longer than a search. Behind a plain read lock, a waiting write would block all later searches.
    pub(super) fn read_long(&self) -> RwLockUpgradableReadGuard<'_, Table> {
        self.table.upgradable_read()
    }

    /// Makes the indexer hold the lock only briefly for a while, which slows it down.
    pub(super) fn expect_queries(&self) {
        self.queried_until_ms.store(SystemClock.boot_ms() + QUERIED_MS, Ordering::Relaxed);
    }

    /// Like [`Memory::read`], after [`Memory::expect_queries`].
    pub(super) fn query(&self) -> RwLockReadGuard<'_, Table> {
        self.expect_queries();
        self.read()
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.table.write();
        let result = change(&mut table);
        self.footprint.set(table.footprint());
        if let Some(indexing) = &self.indexing {
            indexing.observe(&table);
            indexing.rebuild.lock().take_if(|_| !table.is_rebuilding());
        }
        RwLockWriteGuard::unlock_fair(table);
        result
    }

    /// Runs one turn of the indexer. Returns whether vectors were indexed.
    pub(super) fn maintain(&self) -> bool {
        let Some(indexing) = &self.indexing else { return false };
        if indexing.counts.is_paused(SystemClock.boot_ms())
            || indexing.status.is_deferred.load(Ordering::Relaxed)
        {
            return false;
        }
        // An import holds this lock.
        let Some(mut building) = indexing.building.try_lock() else { return false };
        let indexed = match *building {
            Some(_) => self.inherit_some(indexing, &mut building),
            None => self.index_some(indexing),
        };
        drop(building);
        let indexed = indexed.unwrap_or_else(|error| {
            if let Some(times) = indexing.failures.came(SystemClock.boot_ms()) {
                let file = indexing.file.display();
                tracing::error!(%file, %error, times, "cannot add a vector to the index, so searches scan it");
            }
            false
        });
        self.save_if(|saves, changes, vectors| saves.is_due(changes, vectors, SystemClock.boot_ms()));
        indexed
    }

    /// Returns the number of this shard's vectors that wait for its index. They all wait until an inheritance ends, so its
    /// remaining work is added, which shows its progress.
    pub(super) fn backlog(&self) -> u64 {
        let Some(Indexing { status, .. }) = &self.indexing else { return 0 };
        status.scanned.load(Ordering::Relaxed) + status.to_inherit.load(Ordering::Relaxed)
    }

    /// Starts a rebuild if one is due, and the node has a permit left. Only one thread maintains a shard.
    fn start_due_rebuild(&self, indexing: &Indexing) -> Result<(), StoreFault> {
        let Some(vectors) = self.read().due_rebuild() else { return Ok(()) };
        let Some(permit) = indexing.counts.permit_rebuild(vectors as u64) else { return Ok(()) };
        tracing::debug!(file = %indexing.file.display(), vectors, "rebuilding the index");
        self.change(|table| {
            *indexing.rebuild.lock() = Some(permit);
            table.start_rebuild()
        })
    }

    fn index_some(&self, indexing: &Indexing) -> Result<bool, StoreFault> {
        self.start_due_rebuild(indexing)?;
        let (mut added, is_credited) = (0, !self.is_half.load(Ordering::Relaxed));
        let mut step = VECTORS_PER_LOCK;
        while added < VECTORS_PER_TURN && self.read().can_index(indexing.threshold) {
            let asked_ms = SystemClock.boot_ms();
            if indexing.counts.is_paused(asked_ms) {
                break;
            }
            let is_queried = asked_ms < self.queried_until_ms.load(Ordering::Relaxed);
            let threads = indexing.counts.threads_for_shard();
            let per_thread = if is_queried { step } else { VECTORS_PER_QUIET_LOCK };
            self.change(|table| {
                let locked_ms = SystemClock.boot_ms();
                let until_ms = locked_ms + locked_ms.saturating_sub(asked_ms).min(MAX_HOLD_MS);
                loop {
                    let began_ms = SystemClock.boot_ms();
                    let moved = table.index_some(per_thread, threads)?;
                    step = next_step(per_thread, SystemClock.boot_ms().saturating_sub(began_ms));
                    added += moved;
                    indexing
                        .counts
                        .added
                        .fetch_add(if is_credited { moved as u64 } else { 0 }, Ordering::Relaxed);
                    if moved == 0 || SystemClock.boot_ms() >= until_ms {
                        return Ok::<_, StoreFault>(());
                    }
                }
            })?;
        }
        Ok(added > 0)
    }

    /// Saves the graph, unless the file lacks only a few changes.
    pub(super) fn save(&self) {
        self.save_if(|saves, changes, vectors| changes - saves.saved_changes > vectors / 100);
    }

    /// Saves the graph if `is_due` says so, given the number of its changes and of its vectors.
    fn save_if(&self, is_due: impl FnOnce(&mut Saves, u64, u64) -> bool) {
        let Some(indexing) = &self.indexing else { return };
        let mut saves = indexing.saves.lock();
        let table = self.read_long();
        let changes = table.graph_changes();
        let Some(graph) = table.graph_to_save().filter(|_| !saves.is_closed) else { return };
        if !is_due(&mut saves, changes, graph.len() as u64) {
            return;
        }
        let unsealed = graph.save(&indexing.file, |slot| table.id(slot).clone());
        drop(table);
        let saved = unsealed.and_then(|file| file.seal());
        (saves.attempted_ms, saves.has_failed) = (SystemClock.boot_ms(), saved.is_err());
        let file = indexing.file.display();
        match saved {
            Ok(()) => saves.saved_changes = changes,
            Err(error) => {
                tracing::warn!(%file, %error, "cannot save the index, so a restart will have to rebuild it")
            }
        }
    }

    /// Waits for a save in progress, and prevents further ones.
    pub(super) fn close(&self) {
        if let Some(indexing) = &self.indexing {
            indexing.saves.lock().is_closed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_steps_of_the_indexer_shrink_and_fast_ones_grow_again() {
        assert_eq!([0, 3, 6, 500].map(|took_ms| next_step(4, took_ms)), [4, 4, 2, 1]);
        assert_eq!([0, 1, 3].map(|took_ms| next_step(1, took_ms)), [3, 3, 1]);
    }

    #[test]
    fn graph_is_saved_when_quiet_and_at_intervals_under_writes() {
        let mut saves = Saves::default();
        assert!(!saves.is_due(1_000, 1_000, 100));
        assert!(saves.is_due(1_000, 1_000, 100 + QUIET_MS));
        saves.has_failed = true;
        assert!(!saves.is_due(1_000, 1_000, 200 + QUIET_MS));

        (saves.saved_changes, saves.has_failed) = (1_000, false);
        assert!(!saves.is_due(1_010, 1_000, 10_000) && !saves.is_due(1_010, 1_000, SAVE_INTERVAL_MS));
        assert!(saves.is_due(1_200, 1_000, SAVE_INTERVAL_MS + 1));
    }
}
