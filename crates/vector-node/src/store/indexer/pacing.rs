//! Paces writes to the speed of the indexer, while its backlog is large.
//!
//! A write takes a permit, and keeps it until the indexer has added as many vectors as that write and the earlier ones. So a
//! tenant waits only once its own writes are ahead of the indexer. Writes of each *size class* have their own permits, so that a
//! small write doesn't wait for an import, even in the same partition.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use ruvector_cluster_data_node::unstable::{Permit, Permits, Tenant};

use crate::store::index_counts::{Counts, MAX_BACKLOG};

/// How many vectors a tenant's writes of one size class may be ahead of the indexer, unless they are a single write.
const MAX_AHEAD: u64 = 2_048;
/// The largest write of each size class, in vectors. The last class also has all larger ones.
const SIZE_CLASSES: [u64; 4] = [4, 32, 256, MAX_AHEAD];
/// How many vectors of past indexing may pay for later writes, since permits return only between the indexer's turns.
const MAX_CREDIT: u64 = 1_024;
/// How long a write waits for the indexer before it is refused.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The paced writes of one node.
pub(super) struct Pacing {
    /// By size class.
    permits: [Permits; SIZE_CLASSES.len()],
    debts: Mutex<Debts>,
    /// The value of [`Counts::added`] at which the indexer has made up for all forwarded writes.
    forwarded_due: Mutex<u64>,
}

/// The writes of this node's clients that the indexer has not made up for.
#[derive(Default)]
struct Debts {
    /// The value of [`Counts::added`] at which it has made up for all of them.
    due: u64,
    /// That value for each write, in ascending order.
    writes: VecDeque<(u64, Permit)>,
}

impl Default for Pacing {
    fn default() -> Self {
        let permits = SIZE_CLASSES.map(|vectors| Permits::new((MAX_AHEAD / vectors) as usize));
        Self { permits, debts: Mutex::default(), forwarded_due: Mutex::default() }
    }
}

fn size_class(vectors: u64) -> usize {
    SIZE_CLASSES.iter().position(|largest| vectors <= *largest).unwrap_or(SIZE_CLASSES.len() - 1)
}

impl Pacing {
    /// Waits until the node may accept a write that adds `vectors`. Returns false if that takes too long.
    pub(super) async fn admit(&self, counts: &Counts, tenant: impl FnOnce() -> Tenant, vectors: u64) -> bool {
        if !counts.is_behind() {
            return true;
        }
        let acquire = self.permits[size_class(vectors)].acquire(tenant());
        let Ok(Some(permit)) = tokio::time::timeout(MAX_WAIT, acquire).await else { return false };
        {
            let mut debts = self.debts.lock();
            let credited = counts.added.load(Ordering::Relaxed).saturating_sub(MAX_CREDIT);
            let due = debts.due.max(credited) + vectors;
            debts.due = due;
            debts.writes.push_back((due, permit));
        }
        self.settle(counts);
        true
    }

    /// Releases the permits of the writes that the indexer has made up for, or all of them once the backlog is small.
    pub(super) fn settle(&self, counts: &Counts) {
        let mut debts = self.debts.lock();
        if !counts.is_behind() {
            *debts = Debts::default();
        }
        let added = counts.added.load(Ordering::Relaxed);
        while debts.writes.front().is_some_and(|(due, _)| *due <= added) {
            debts.writes.pop_front();
        }
    }

    /// Whether the node accepts `vectors` that another node forwards. That node paces its clients by its own backlog, which usually
    /// suffices, but not if it has no index or no shards. So these writes may get ahead of the indexer by [`MAX_BACKLOG`] vectors.
    /// Each smaller size class may get further ahead, so that large writes are refused first.
    pub(super) fn admit_forwarded(&self, counts: &Counts, vectors: u64) -> bool {
        let mut due = self.forwarded_due.lock();
        let added = counts.added.load(Ordering::Relaxed);
        let ahead = if counts.is_behind() { due.saturating_sub(added) } else { 0 };
        let larger_classes = SIZE_CLASSES.len() - 1 - size_class(vectors);
        let is_admitted = ahead < MAX_BACKLOG + larger_classes as u64 * MAX_AHEAD;
        if is_admitted {
            *due = added + ahead + vectors;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn behind() -> (Pacing, Counts) {
        let counts = Counts::default();
        counts.backlog.store(MAX_BACKLOG * 10, Ordering::Relaxed);
        (Pacing::default(), counts)
    }

    fn tenant(partition: &'static str) -> impl FnOnce() -> Tenant {
        move || Tenant::new((), (), (), partition)
    }

    #[test]
    fn forwarded_writes_cannot_outpace_the_indexer_forever() {
        let (pacing, counts) = behind();
        let admitted = || (0..1_000).take_while(|_| pacing.admit_forwarded(&counts, 1_000)).count();
        assert_eq!(admitted(), 100);
        counts.added.store(3_000, Ordering::Relaxed);
        assert_eq!(admitted(), 3);
        counts.backlog.store(MAX_BACKLOG, Ordering::Relaxed);
        assert_eq!(admitted(), 1_000);
    }

    #[test]
    fn forwarded_import_is_refused_before_small_writes() {
        let (pacing, counts) = behind();
        for vectors in [256, 20, 1] {
            let admitted = (0..10_000).take_while(|_| pacing.admit_forwarded(&counts, vectors)).count();
            assert!((50..10_000).contains(&admitted), "{admitted} writes of {vectors}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_backlog_paces_writes_to_the_speed_of_the_indexer() {
        let (pacing, counts) = behind();
        let admit = || pacing.admit(&counts, tenant("big"), 30_000);
        let index_up_to = |added| {
            counts.added.store(added, Ordering::Relaxed);
            pacing.settle(&counts);
        };
        counts.backlog.store(MAX_BACKLOG, Ordering::Relaxed);
        assert!(admit().await && admit().await);

        counts.backlog.store(MAX_BACKLOG * 10, Ordering::Relaxed);
        assert!(admit().await, "no write waits for its own vectors");
        index_up_to(29_999);
        assert!(!admit().await);
        assert!(tokio::join!(admit(), async { index_up_to(30_000) }).0);

        let catch_up = async {
            counts.backlog.store(0, Ordering::Relaxed);
            pacing.settle(&counts);
        };
        assert_eq!(tokio::join!(admit(), admit(), admit(), catch_up), (true, true, true, ()));
    }

    #[tokio::test(start_paused = true)]
    async fn import_stalls_neither_small_writes_nor_other_tenants() {
        let (pacing, counts) = behind();
        let at_once = |name, vectors| pacing.admit(&counts, tenant(name), vectors).now_or_never().is_some();
        assert!(at_once("big", 3_000) && !at_once("big", 3_000));
        assert!(at_once("other", 3_000));
        let singles = (0..10_000).take_while(|_| at_once("big", 1)).count();
        assert_eq!(singles, 512, "an import of single points is paced too");
        assert!(at_once("other", 1));
    }
}
