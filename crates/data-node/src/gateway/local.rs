//! Runs clients' reads and searches on this node's copies.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, ShardId};

use super::fence::Scope;
use super::limits::SearchThreads;
use crate::copies::{Blocking, Outcome};
use crate::peers::{Consistency, ReadCall};
use crate::replica::Key;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::storage::journaled::Kept;
use crate::storage::node_store::NodeCopies;
use crate::store::ShardStore;

/// A query, and the collection and partition that it is limited to.
pub(super) struct ScopedQuery<Q> {
    pub(super) query: Q,
    pub(super) collection: CollectionId,
    pub(super) partition: Option<Partition>,
    /// The result decides what its request writes.
    pub(super) for_write: bool,
}

impl<Q> ScopedQuery<Q> {
    pub(super) fn new(query: Q, scope: &Scope) -> Self {
        Self {
            query,
            collection: scope.id(),
            partition: scope.partition.clone(),
            for_write: scope.selects_rows,
        }
    }
}

/// Reads the last write of a key, if this node's copy may serve the call.
pub(super) async fn read<S: ShardStore>(
    copies: &NodeCopies<S>,
    shard: ShardId,
    ReadCall { epoch, key, consistency, .. }: ReadCall,
) -> Outcome<Write> {
    let read = move |store: &Kept<S>| logged(shard, store, store.read(shard, &key)).flatten();
    let on_thread = |store: Arc<Blocking<Kept<S>>>| {
        let read = read.clone();
        async move { store.run(read).await.flatten() }
    };
    match consistency {
        Consistency::Linearizable => copies.read_with(shard, epoch, on_thread).await,
        Consistency::Stale => copies.read_stale_with(shard, on_thread).await,
    }
}

/// Searches `shard`, if this node's copy may serve the search. The search takes a thread only once the copy may serve, so a
/// shard that has to wait delays no other. `max_wait` limits that wait, but not the search itself. The result comes with the
/// first lost keys that the search has skipped.
pub(super) async fn search<S: ShardStore>(
    copies: &NodeCopies<S>,
    threads: &SearchThreads<'_>,
    (shard, epoch, cut_count): (ShardId, Option<Epoch>, usize),
    scoped: Arc<ScopedQuery<S::Query>>,
    consistency: Consistency,
    max_wait: Option<Duration>,
) -> Outcome<(S::Found, Vec<Key>)> {
    let for_write = scoped.for_write;
    let search = move |store: &Kept<S>| {
        let run = || store.search_part(cut_count, scoped.partition.as_ref(), &scoped.query);
        logged(shard, store, store.searches.measure::<S, _>(run))
    };
    // Odd while the search is queued or running.
    let steps = &AtomicUsize::new(0);
    let on_thread = |store: Arc<Blocking<Kept<S>>>| {
        let search = search.clone();
        async move {
            steps.fetch_add(1, Ordering::Relaxed);
            let found =
                threads.run(|turn| store.run(move |store| turn.run(|| search(store)))).await.flatten();
            steps.fetch_add(1, Ordering::Relaxed);
            found
        }
    };
    let mut searching = pin!(async {
        let outcome = match consistency {
            Consistency::Linearizable => copies.read_with(shard, epoch, on_thread).await,
            Consistency::Stale => copies.read_stale_with(shard, on_thread).await,
        };
        match outcome {
            Outcome::Done { epoch, .. } if for_write && !takes_writes(copies, shard, epoch) => {
                Outcome::Unavailable
            }
            outcome => outcome,
        }
    });
    let Some(max_wait) = max_wait else { return searching.await };
    loop {
        let before = steps.load(Ordering::Relaxed);
        match tokio::time::timeout(max_wait, &mut searching).await {
            Ok(outcome) => return outcome,
            Err(_) if before.is_multiple_of(2) && steps.load(Ordering::Relaxed) == before => {
                return Outcome::Unavailable;
            }
            Err(_) => {}
        }
    }
}

/// Whether all that this node has served as the primary in `epoch` is on as many disks as a write needs. A shard falls below its
/// minimum only with a new epoch, so it doesn't matter when in the epoch this is asked.
fn takes_writes<S: ShardStore>(copies: &NodeCopies<S>, shard: ShardId, epoch: Epoch) -> bool {
    copies.status(shard).is_some_and(|status| status.epoch == epoch && status.takes_writes)
}

/// Returns the result of a read or search, and logs its error.
fn logged<S: ShardStore, T>(shard: ShardId, store: &Kept<S>, read: Result<T, StoreError>) -> Option<T> {
    match read {
        Ok(found) => {
            if let Some(times) = store.unreadable.passed() {
                tracing::info!(%shard, times, "reads of the shard succeed again");
            }
            Some(found)
        }
        // The copy is moving away, has other cuts than the request, or reports a search fault; or the node stops.
        Err(StoreError::Missing) => None,
        Err(error) => {
            // Requests are retried many times a second, so this is logged at a limited rate.
            if let Some(times) = store.unreadable.came(SystemClock.boot_ms()) {
                tracing::error!(%shard, error = with_causes(&error), times, "a read or search of the shard failed");
            }
            None
        }
    }
}
