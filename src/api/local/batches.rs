//! Lets concurrent requests share one run of costly work, such as a health check. So its cost doesn't grow with their number.
//!
//! Invariant: a request gets the result of a run that started after the request arrived.

use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use ruvector_cluster_security::Class;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use crate::api::limits::in_class;

/// A run may wait for seconds while there is no leader. A few callers should not wait for each other's runs then.
const MAX_RUNNING: usize = 4;

type Run<T> = BoxFuture<'static, T>;

/// The runs of one kind of work.
pub(crate) struct Batches<T> {
    running: Arc<Semaphore>,
    /// The run that has not started yet.
    next: Arc<Mutex<Option<WeakShared<Run<T>>>>>,
}

impl<T> Default for Batches<T> {
    fn default() -> Self {
        Self { running: Arc::new(Semaphore::new(MAX_RUNNING)), next: Arc::default() }
    }
}

impl<T: Clone + Send + Sync + 'static> Batches<T> {
    /// Joins the next run, or schedules `work` as that. A run is a task of its own, in the operators' class, so that a flood of
    /// readers can't delay it. It is cancelled once nobody waits for it.
    pub(crate) fn join(&self, work: Run<T>) -> impl Future<Output = T> + use<T> {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = next.as_ref().and_then(WeakShared::upgrade) {
            return run;
        }
        let (running, slot) = (self.running.clone(), self.next.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let _running = running.acquire().await;
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = None;
            in_class(Class::Operator, work).await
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
