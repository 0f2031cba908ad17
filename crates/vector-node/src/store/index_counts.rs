//! Sums the indexing work of a node's shards. The shards update these counts, and the indexer paces writes by them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

/// Above this backlog, a node accepts vectors only as fast as it indexes them.
pub(super) const MAX_BACKLOG: u64 = 100_000;
/// How long indexing pauses for a cut. Despite their low priority, busy threads delay each step of it.
const PAUSE_MS: u64 = 300;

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
    cores: usize,
    /// The indexer's threads that are not sleeping.
    pub(super) busy: AtomicUsize,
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
    pub(super) fn new(cores: usize) -> Self {
        Self { cores, ..Self::default() }
    }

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
        self.cores.checked_div(self.busy.load(Ordering::Relaxed)).unwrap_or(1).max(1)
    }

    /// Whether writes are paced.
    pub(super) fn is_behind(&self) -> bool {
        self.backlog.load(Ordering::Relaxed) > MAX_BACKLOG
    }

    pub(super) fn pause(&self) {
        self.paused_until_ms.store(SystemClock.boot_ms() + PAUSE_MS, Ordering::Relaxed);
    }

    /// Indexing never pauses while writes wait for it.
    pub(super) fn is_paused(&self, now_ms: u64) -> bool {
        now_ms < self.paused_until_ms.load(Ordering::Relaxed) && !self.is_behind()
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
        let counts = Counts::new(8);
        let threads = [1, 2, 3, 8, 10].map(|busy| {
            counts.busy.store(busy, Ordering::Relaxed);
            counts.threads_for_shard()
        });
        assert_eq!((threads, Counts::default().threads_for_shard()), ([8, 4, 2, 1, 1], 1));
    }
}
