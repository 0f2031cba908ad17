//! Waits for blocking work as long as it advances. A fixed timeout would be too short for a large state, or too long for a hung disk.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long one step may take. The longest step is closing sled, which syncs twice.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The worker's side of [`until_stalled`].
pub(super) struct Progress(Weak<AtomicBool>);

impl Progress {
    /// Reports a finished step. Fails if nobody waits for the work any more, which must then stop.
    pub(super) fn step(&self) -> io::Result<()> {
        self.0.upgrade().ok_or(ErrorKind::TimedOut)?.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Awaits `work`, unless it stops reporting steps.
pub(super) async fn until_stalled<F: Future>(work: impl FnOnce(Progress) -> F) -> io::Result<F::Output> {
    let has_advanced = Arc::new(AtomicBool::new(false));
    let mut work = pin!(work(Progress(Arc::downgrade(&has_advanced))));
    loop {
        match tokio::time::timeout(STEP_TIMEOUT, &mut work).await {
            Ok(output) => return Ok(output),
            Err(_) if has_advanced.swap(false, Ordering::Relaxed) => {}
            Err(_) => return Err(io::Error::new(ErrorKind::TimedOut, "the disk does not respond")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_work_finishes_while_it_advances() {
        let work = until_stalled(async |progress| {
            for _ in 0..1_000 {
                tokio::time::sleep(STEP_TIMEOUT / 2).await;
                progress.step().unwrap();
            }
            "done"
        });
        assert_eq!(work.await.unwrap(), "done");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_work_is_abandoned_and_cannot_continue() {
        let mut worker = None;
        let work = until_stalled(|progress| {
            worker.insert(progress).step().unwrap();
            std::future::pending::<()>()
        });
        assert_eq!(work.await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert!(worker.unwrap().step().is_err());
    }
}
