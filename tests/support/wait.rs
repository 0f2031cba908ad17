//! Waiting for a condition.

use std::fmt::Display;
use std::time::Duration;

use ruvector_cluster_witness::requests::{Kind, RequestLog};
use tokio::time::Instant;

/// Long enough for anything that should happen soon, even on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(25);

/// Calls `poll` until it succeeds.
///
/// # Panics
/// If `deadline` passes first. The message has the condition and the last error.
#[track_caller]
pub fn wait_for<T, E: Display>(
    what: &str,
    deadline: Duration,
    mut poll: impl AsyncFnMut() -> Result<T, E>,
) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    async move {
        let started = Instant::now();
        loop {
            let seen = match poll().await {
                Ok(found) => return found,
                Err(seen) => seen,
            };
            let waited = started.elapsed();
            assert!(waited < deadline, "{caller}: waited {waited:?} for {what}; last seen: {seen}");
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Waits until `count` more writes have been acknowledged.
#[track_caller]
pub fn wait_for_writes(log: &RequestLog, count: usize) -> impl Future<Output = ()> {
    let enough = log.count(Kind::Write) + count;
    wait_for("more acknowledged writes", DEADLINE, async move || match log.count(Kind::Write) {
        written if written >= enough => Ok(()),
        written => Err(format!("{written} of {enough}; last failure: {:?}", log.failures().last())),
    })
}
