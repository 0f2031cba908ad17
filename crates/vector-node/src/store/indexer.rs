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
//! A split waits for the indexes of its halves, and the shards that split are often the busiest. So the halves have threads of
//! their own, which get as much CPU time as searches do.
//!
//! The same threads rebuild graphs. Searches don't scan the vectors that wait for that, so those don't cause
//! throttling.

mod pacing;

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ruvector_cluster_data_node::unstable::{SEARCH_NICENESS, Tenant};

use super::index_counts::Counts;
use super::memory::Memory;
use pacing::Pacing;

/// How long a thread sleeps if no shard has work.
const IDLE_POLL: Duration = Duration::from_millis(200);
/// The nice increment of the threads, except those for halves. Under contention, they get a third of the CPU time of a search.
const NICENESS: i32 = 10;
/// One for each half of a split.
const THREADS_FOR_HALVES: usize = 2;

/// Shards that no thread is working on, in the order of their turns.
type Queue = Mutex<VecDeque<Weak<Memory>>>;

/// The indexer of one node. Its threads end when it is dropped.
#[derive(Default)]
pub(crate) struct Indexer {
    shards: Queue,
    halves: Queue,
    pub(super) counts: Arc<Counts>,
    pacing: Pacing,
}

impl Indexer {
    /// Starts a thread for each core, and those for halves.
    pub(super) fn start() -> std::io::Result<Arc<Self>> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let indexer = Arc::new(Self { counts: Arc::new(Counts::new(cores)), ..Self::default() });
        for _ in 0..cores {
            indexer.spawn(NICENESS, |indexer| &indexer.shards)?;
        }
        for _ in 0..THREADS_FOR_HALVES.min(cores) {
            indexer.spawn(SEARCH_NICENESS, |indexer| &indexer.halves)?;
        }
        Ok(indexer)
    }

    fn spawn(self: &Arc<Self>, niceness: i32, queue: fn(&Self) -> &Queue) -> std::io::Result<()> {
        let (indexer, counts) = (Arc::downgrade(self), self.counts.clone());
        let run = move || {
            lower_priority(niceness);
            counts.busy.fetch_add(1, Ordering::Relaxed);
            while let Some(had_work) = indexer.upgrade().map(|indexer| indexer.round_of(queue(&indexer))) {
                if !had_work {
                    counts.busy.fetch_sub(1, Ordering::Relaxed);
                    std::thread::sleep(IDLE_POLL);
                    counts.busy.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        std::thread::Builder::new().name("indexer".to_owned()).spawn(run).map(drop)
    }

    /// Queues a shard for its next turn.
    pub(super) fn register(&self, shard: &Arc<Memory>) {
        let queue = if shard.is_half.load(Ordering::Relaxed) { &self.halves } else { &self.shards };
        queue.lock().push_back(Arc::downgrade(shard));
    }

    /// Returns the number of vectors that wait for an index, or for a rebuilt one.
    pub(crate) fn backlog(&self) -> u64 {
        self.counts.backlog.load(Ordering::Relaxed) + self.counts.to_reindex.load(Ordering::Relaxed)
    }

    /// Returns the number of vectors that are in an index.
    pub(crate) fn indexed(&self) -> u64 {
        self.counts.indexed.load(Ordering::Relaxed)
    }

    /// Waits until the node may accept a write that adds `vectors` to the cluster, counting every copy. Returns false if that
    /// takes too long. So writes continue while a node rebuilds its indexes, but they don't outpace it.
    pub(crate) async fn admit(&self, tenant: impl FnOnce() -> Tenant, vectors: u64) -> bool {
        self.pacing.admit(&self.counts, tenant, vectors).await
    }

    /// Whether the node accepts `vectors` that another node forwards.
    pub(super) fn admit_forwarded(&self, vectors: u64) -> bool {
        self.pacing.admit_forwarded(&self.counts, vectors)
    }

    /// Gives each shard in `queue` one turn. Returns whether any had work.
    fn round_of(&self, queue: &Queue) -> bool {
        let (mut had_work, turns) = (false, queue.lock().len());
        for _ in 0..turns {
            let next = queue.lock().pop_front();
            if let Some(shard) = next.and_then(|shard| shard.upgrade()) {
                had_work |= shard.maintain();
                self.register(&shard);
            }
            self.pacing.settle(&self.counts);
        }
        had_work
    }

    /// Gives each shard a turn on this thread. Returns whether any had work.
    #[cfg(test)]
    pub(super) fn round(&self) -> bool {
        self.round_of(&self.shards) | self.round_of(&self.halves)
    }
}

/// Only on Linux is the priority a property of the thread.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has a use for it"))]
fn lower_priority(niceness: i32) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(niceness) {
        tracing::debug!(%error, "cannot lower the priority of the indexer");
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_matrix::Precision;

    use super::*;
    use crate::metric::Metric;
    use crate::store::footprint::Share;
    use crate::store::index_counts::MAX_BACKLOG;
    use crate::store::memory::Indexing;
    use crate::store::postings::PointTerms;
    use crate::store::table::Table;
    use crate::store::vector::Encoded;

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

    /// Searches may leave the threads of low priority almost no CPU time. Here those get none at all.
    #[test]
    fn halves_of_a_split_are_indexed_without_the_threads_of_low_priority() {
        let (indexer, dir) = (Indexer::default(), tempfile::tempdir().unwrap());
        let [whole, half] = ["whole", "half"].map(|name| {
            let (metric, precision) = (Metric::Euclidean, Precision::F32);
            let mut table = Table::new(2, metric, precision);
            for n in 0..600 {
                let vector = Encoded::of(&[n as f32, 1.0], metric, precision);
                table.insert(n.to_string().into(), &vector, PointTerms::of(b""), None);
            }
            let indexing = Indexing::new(dir.path().join(name), 1, indexer.counts.clone());
            let memory = Arc::new(Memory::new(table, Some(indexing), Share::of(Arc::default())));
            memory.is_half.store(name == "half", Ordering::Relaxed);
            indexer.register(&memory);
            memory
        });
        while indexer.round_of(&indexer.halves) {}
        assert_eq!((whole.backlog(), half.backlog()), (600, 0));

        half.is_half.store(false, Ordering::Relaxed);
        indexer.round_of(&indexer.halves);
        assert_eq!((indexer.shards.lock().len(), indexer.halves.lock().len()), (2, 0), "the split has ended");
    }
}
