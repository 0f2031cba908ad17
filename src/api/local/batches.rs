//! Lets concurrent requests share one run of costly work, such as a health check. So its cost doesn't grow with their number.
//!
//! Invariant: a request gets the result of a run that started after the request arrived.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use ruvector_cluster_security::Class;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use super::pace::RateLimit;
use crate::api::limits::in_class;

/// A run may wait for seconds while there is no leader. A few callers should not wait for each other's runs then.
const MAX_RUNNING: usize = 4;
/// The time that is set aside for a run. Each calls the other control nodes, on Raft's threads, so a flood gets 50 per second.
const COST_PER_RUN: Duration = Duration::from_millis(20);
/// A burst of 20 runs starts at once.
const ALLOWANCE: Duration = Duration::from_millis(400);

type Run<T> = BoxFuture<'static, T>;

/// The runs of one kind of work.
pub(crate) struct Batches<T> {
    running: Arc<Semaphore>,
    pace: Arc<RateLimit>,
    /// The run that has not started yet.
    next: Arc<Mutex<Option<WeakShared<Run<T>>>>>,
}

impl<T> Default for Batches<T> {
    fn default() -> Self {
        let pace = Arc::new(RateLimit::new(ALLOWANCE, COST_PER_RUN));
        Self { running: Arc::new(Semaphore::new(MAX_RUNNING)), pace, next: Arc::default() }
    }
}

impl<T: Clone + Send + Sync + 'static> Batches<T> {
    /// Joins the next run, or schedules `work` as that. Since runs are few, they count as the cluster's own work, which no
    /// flood delays. A run is cancelled once nobody waits for it.
    pub(crate) fn join(&self, work: Run<T>) -> impl Future<Output = T> + use<T> {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = next.as_ref().and_then(WeakShared::upgrade) {
            return run;
        }
        let running = self.running.clone();
        let pace = self.pace.clone();
        let slot = self.next.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let _running = running.acquire().await;
            pace.wait(COST_PER_RUN).await;
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = None;
            in_class(Class::Cluster, work).await
        }));
        let finishing = async {
            match task.await.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(output) => output,
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => std::future::pending().await,
            }
        };
        let run = finishing.boxed().shared();
        *next = run.downgrade();
        run
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn waiting_requests_share_a_run_that_starts_after_them() {
        let batches = Batches::default();
        let (started, release) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
        let mut requests = Vec::new();
        for _ in 0..100 {
            let (started, release) = (started.clone(), release.clone());
            requests.push(batches.join(Box::pin(async move {
                let number = started.fetch_add(1, Ordering::Relaxed);
                drop(release.acquire().await);
                number
            })));
            tokio::task::yield_now().await;
        }
        release.close();
        let expected: Vec<usize> = (0..100).map(|request| request.min(MAX_RUNNING)).collect();
        assert_eq!(futures::future::join_all(requests).await, expected);
    }
}
