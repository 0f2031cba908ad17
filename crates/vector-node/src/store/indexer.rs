//! Builds and saves the HNSW indexes of a node's shards, on background threads of low priority. A write never waits for its own
//! indexing. The *backlog* is the number of vectors that wait for an index; searches scan them meanwhile.
//!
//! While the backlog is large, the node throttles clients' writes ([`Indexer::admit`]), including those that other nodes forward
//! ([`Indexer::admit_forwarded`]). It never throttles replication, because a throttled replica could respond so late that its
//! primary would have it removed from the in-sync set. The copy would then have to be filled again, which would add even more
//! vectors to the backlog.
//!
//! Each thread works on one shard at a time. If fewer shards have work than there are cores, they share the idle cores.
//!
//! The same threads rebuild graphs. Searches don't scan the vectors that wait for that, so those don't cause
//! throttling.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

use super::memory::Memory;

/// Above this backlog, a node accepts vectors only as fast as it indexes them.
const MAX_BACKLOG: u64 = 100_000;
/// How many vectors of past indexing may pay for later writes, so that small writes don't wait for each step of the indexer.
const MAX_CREDIT: u64 = 1_024;
/// How long a write waits for the indexer before it is refused.
const MAX_WAIT: Duration = Duration::from_secs(5);
const ADMIT_POLL: Duration = Duration::from_millis(10);
/// How long a thread sleeps if no shard has work.
const IDLE_POLL: Duration = Duration::from_millis(200);
/// How long indexing pauses for a cut. Despite their low priority, busy threads delay each step of it.
const PAUSE_MS: u64 = 300;
/// The nice increment of the threads. Under contention, they get a third of the CPU time of a search.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;

/// The indexer of one node. Its threads end when it is dropped.
#[derive(Default)]
pub(crate) struct Indexer {
    /// The shards that no thread is working on, in the order of their turns.
    queue: Mutex<VecDeque<Weak<Memory>>>,
    pub(super) counts: Arc<Counts>,
    /// The next paced write waits until [`Counts::added`] reaches this value.
    due: tokio::sync::Mutex<u64>,
    /// The value of [`Counts::added`] at which the indexer has made up for all forwarded writes.
    forwarded_due: Mutex<u64>,
}

/// Sums over all shards of a node.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) backlog: AtomicU64,
    pub(super) indexed: AtomicU64,
    /// The vectors that have to move to a rebuilt graph, or that wait for the index of another copy.
    pub(super) to_reindex: AtomicU64,
    /// The sum of all [`RebuildPermit`]s.
    rebuilding: AtomicU64,
    /// All vectors that were ever added to a graph, except in the halves of a split.
    pub(super) added: AtomicU64,
    paused_until_ms: AtomicU64,
    /// The indexer's threads, and those of them that are sleeping.
    threads: AtomicUsize,
    idle: AtomicUsize,
}

/// Allows a shard to hold its vectors in memory twice, while it rebuilds its graph.
pub(super) struct RebuildPermit {
    counts: Arc<Counts>,
    vectors: u64,
}

impl Drop for RebuildPermit {
    fn drop(&mut self) {
        self.counts.rebuilding.fetch_sub(self.vectors, Ordering::Relaxed);
    }
}

impl Counts {
    /// Returns `None` while over an eighth of the node's vectors are in shards that rebuild. Writes spread
    /// evenly, so all shards would otherwise rebuild at once.
    pub(super) fn permit_rebuild(self: &Arc<Self>, vectors: u64) -> Option<RebuildPermit> {
        let limit = (self.indexed.load(Ordering::Relaxed) + self.to_reindex.load(Ordering::Relaxed)) / 8;
        let others = self.rebuilding.fetch_add(vectors, Ordering::Relaxed);
        let permit = RebuildPermit { counts: self.clone(), vectors };
        (others <= limit).then_some(permit)
    }

    /// Returns how many threads may work on one shard now: its own, and its share of the idle ones.
    pub(super) fn threads_for_shard(&self) -> usize {
        let (all, idle) = (self.threads.load(Ordering::Relaxed), self.idle.load(Ordering::Relaxed));
        all.checked_div(all.saturating_sub(idle)).unwrap_or(1)
    }

    pub(super) fn pause(&self) {
        self.paused_until_ms.store(SystemClock.boot_ms() + PAUSE_MS, Ordering::Relaxed);
    }

    /// Indexing never pauses while writes wait for it.
    pub(super) fn is_paused(&self, now_ms: u64) -> bool {
        now_ms < self.paused_until_ms.load(Ordering::Relaxed)
            && self.backlog.load(Ordering::Relaxed) <= MAX_BACKLOG
    }
}

impl Indexer {
    /// Starts a thread for each core.
    pub(super) fn start() -> std::io::Result<Arc<Self>> {
        let indexer = Arc::new(Self::default());
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZeroUsize::get) {
            let (indexer, counts) = (Arc::downgrade(&indexer), indexer.counts.clone());
            counts.threads.fetch_add(1, Ordering::Relaxed);
            std::thread::Builder::new().name("indexer".to_owned()).spawn(move || run(&indexer, &counts))?;
        }
        Ok(indexer)
    }

    pub(super) fn register(&self, shard: &Arc<Memory>) {
        self.queue.lock().push_back(Arc::downgrade(shard));
    }

    /// Returns the number of vectors that wait for an index, or for a rebuilt one.
    pub(crate) fn backlog(&self) -> u64 {
        self.unindexed() + self.counts.to_reindex.load(Ordering::Relaxed)
    }

    fn unindexed(&self) -> u64 {
        self.counts.backlog.load(Ordering::Relaxed)
    }

    /// Returns the number of vectors that are in an index.
    pub(crate) fn indexed(&self) -> u64 {
        self.counts.indexed.load(Ordering::Relaxed)
    }

    /// Waits until the node may accept a write that adds `vectors` to the cluster, counting every copy. Returns false if that
    /// takes too long. With a large backlog, a write waits until the node has indexed as many vectors as the previous one added.
    /// So writes continue while a node rebuilds its indexes, but they don't outpace it.
    pub(crate) async fn admit(&self, vectors: u64) -> bool {
        if self.unindexed() <= MAX_BACKLOG {
            return true;
        }
        let added = || self.counts.added.load(Ordering::Relaxed);
        let turn = async {
            let mut due = self.due.lock().await;
            while self.unindexed() > MAX_BACKLOG && added() < *due {
                tokio::time::sleep(ADMIT_POLL).await;
            }
            *due = (*due).clamp(added().saturating_sub(MAX_CREDIT), added()) + vectors;
        };
        tokio::time::timeout(MAX_WAIT, turn).await.is_ok()
    }

    /// Whether the node accepts `vectors` that another node forwards. That node paces its clients by its own backlog, which usually
    /// suffices, but not if it has no index or no shards. So these writes may get ahead of the indexer by [`MAX_BACKLOG`] vectors.
    pub(super) fn admit_forwarded(&self, vectors: u64) -> bool {
        let mut due = self.forwarded_due.lock();
        let added = self.counts.added.load(Ordering::Relaxed);
        let ahead = if self.unindexed() > MAX_BACKLOG { due.saturating_sub(added) } else { 0 };
        if ahead < MAX_BACKLOG {
            *due = added + ahead + vectors;
        }
        ahead < MAX_BACKLOG
    }

    /// Gives each shard one turn. Returns whether any had work.
    pub(super) fn round(&self) -> bool {
        let (mut had_work, turns) = (false, self.queue.lock().len());
        for _ in 0..turns {
            let next = self.queue.lock().pop_front();
            if let Some(shard) = next.and_then(|shard| shard.upgrade()) {
                had_work |= shard.maintain();
                self.register(&shard);
            }
        }
        had_work
    }
}

fn run(indexer: &Weak<Indexer>, counts: &Counts) {
    // Only on Linux is the priority a property of the thread.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of the indexer");
    }
    while let Some(had_work) = indexer.upgrade().map(|indexer| indexer.round()) {
        if !had_work {
            counts.idle.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(IDLE_POLL);
            counts.idle.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_by_itself_or_once_writes_wait() {
        let (counts, before_ms) = (Counts::default(), SystemClock.boot_ms());
        counts.pause();
        assert!(counts.is_paused(before_ms) && !counts.is_paused(SystemClock.boot_ms() + PAUSE_MS));
        counts.backlog.store(MAX_BACKLOG + 1, Ordering::Relaxed);
        assert!(!counts.is_paused(before_ms));
    }

    #[test]
    fn busy_shards_share_the_idle_cores() {
        let counts = Counts { threads: 8.into(), ..Counts::default() };
        let threads = [7, 6, 5, 0].map(|idle| {
            counts.idle.store(idle, Ordering::Relaxed);
            counts.threads_for_shard()
        });
        assert_eq!((threads, Counts::default().threads_for_shard()), ([8, 4, 2, 1], 1));
    }

    #[test]
    fn few_shards_rebuild_at_once_and_throttle_no_writes() {
        let indexer = Indexer::default();
        indexer.counts.to_reindex.store(64 * MAX_BACKLOG, Ordering::Relaxed);
        let permits: Vec<_> = (0..64).filter_map(|_| indexer.counts.permit_rebuild(MAX_BACKLOG)).collect();
        assert_eq!(permits.len(), 9);
        assert!((0..3).all(|_| indexer.admit_forwarded(MAX_BACKLOG)));
        drop(permits);
        assert!(
            indexer.counts.permit_rebuild(64 * MAX_BACKLOG).is_some(),
            "a shard of any size gets its turn"
        );
    }

    #[test]
    fn forwarded_writes_cannot_outpace_the_indexer_forever() {
        let indexer = Indexer::default();
        let Counts { backlog, added, .. } = &*indexer.counts;
        let admitted = || (0..1_000).take_while(|_| indexer.admit_forwarded(1_000)).count();
        backlog.store(MAX_BACKLOG * 10, Ordering::Relaxed);
        assert_eq!(admitted(), 100);
        added.store(3_000, Ordering::Relaxed);
        assert_eq!(admitted(), 3);
        backlog.store(MAX_BACKLOG, Ordering::Relaxed);
        assert_eq!(admitted(), 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn large_backlog_paces_writes_to_the_speed_of_the_indexer() {
        let indexer = Indexer::default();
        let Counts { backlog, added, .. } = &*indexer.counts;
        backlog.store(MAX_BACKLOG, Ordering::Relaxed);
        assert!(indexer.admit(30_000).await && indexer.admit(30_000).await);

        backlog.store(MAX_BACKLOG * 10, Ordering::Relaxed);
        assert!(indexer.admit(30_000).await, "no write waits for its own vectors");
        added.store(29_999, Ordering::Relaxed);
        assert!(!indexer.admit(1).await);
        added.store(30_000, Ordering::Relaxed);
        assert!(indexer.admit(30_000).await);

        backlog.store(0, Ordering::Relaxed);
        assert!(indexer.admit(1).await);
    }
}
