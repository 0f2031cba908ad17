//! Waits for a condition by polling.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Repeats `attempt` until it succeeds, with a pause of `interval` in between.
///
/// # Errors
/// The error of the first attempt that fails after `timeout`.
pub async fn until_ok<T, E>(
    timeout: Duration,
    interval: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < timeout => sleep(interval).await,
            result => return result,
        }
    }
}
