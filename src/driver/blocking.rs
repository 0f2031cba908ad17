//! Runs long computations on a blocking thread, so that they don't delay requests.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, spawn_blocking};

/// Runs CPU-bound work on a blocking thread.
///
/// The work runs to completion even if the future is dropped. Whatever it owns, such as a permit, is released only then.
///
/// On a single-threaded runtime, as in the simulation, it runs inline. A second thread would add nondeterminism.
///
/// # Errors
/// If the work panicked, or the runtime is shutting down.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => spawn_blocking(work).await,
        _ => Ok(work()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    use tokio::sync::Semaphore;

    use super::*;

    /// Otherwise a disconnecting client would release its permit while its plan is still being computed.
    #[tokio::test(flavor = "multi_thread")]
    async fn abandoned_work_holds_its_permit_until_it_ends() {
        let permits = Arc::new(Semaphore::new(1));
        let permit = permits.clone().try_acquire_owned().unwrap();
        let (go_on, may_go_on) = channel::<()>();
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let work = tokio::spawn(run_blocking(move || {
            let _permit = permit;
            begun.send(()).unwrap();
            may_go_on.recv().unwrap();
        }));
        has_begun.await.unwrap();
        work.abort();
        assert!(work.await.is_err() && permits.clone().try_acquire_owned().is_err());
        go_on.send(()).unwrap();
        drop(permits.acquire().await.unwrap());
    }
}
