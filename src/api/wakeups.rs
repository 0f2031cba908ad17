//! Wakes all watches and long polls at a limited rate when the state may have changed.
//!
//! Waking thousands of waiters on every publication would dominate CPU time. It would also slow the task that applies entries,
//! because the publisher does the waking. Instead one task observes publications, wakes the waiters, and then pauses for a time
//! proportional to their number.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::metadata::Metadata;

/// The pause per waiter. A wakeup that finds nothing costs 1 to 2 microseconds, so wakeups use at most about 40 % of one core.
/// The added delay is at most 5 ms with 1,000 waiters, and 100 ms with 20,000.
const REST_EACH: Duration = Duration::from_micros(5);

/// Returns the channel that waiters subscribe to, and the task that notifies it.
pub fn wakeups(
    mut state: watch::Receiver<Arc<Metadata>>,
    shutdown: CancellationToken,
) -> (watch::Receiver<()>, impl Future<Output = ()> + Send + 'static) {
    let (tell, told) = watch::channel(());
    let telling = async move {
        while state.changed().await.is_ok() {
            tell.send_replace(());
            tokio::time::sleep(rest(tell.receiver_count())).await;
        }
    };
    let until_the_end = async move {
        shutdown.run_until_cancelled(telling).await;
    };
    (told, until_the_end)
}

fn rest(waiting: usize) -> Duration {
    REST_EACH.saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn settle() {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wakeups_are_throttled_but_the_last_change_is_delivered() {
        const WAITING: usize = 10_000;
        let (publish, state) = watch::channel(Arc::new(Metadata::new()));
        let (mut told, telling) = wakeups(state, CancellationToken::new());
        let task = tokio::spawn(telling);
        let others: Vec<_> = (1..WAITING).map(|_| told.clone()).collect();
        let mut woken = 0;
        for _ in 0..1_000 {
            publish.send_replace(Arc::new(Metadata::new()));
            settle().await;
            woken += u32::from(told.has_changed().unwrap());
            told.mark_unchanged();
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        // One second at 50 ms per wakeup.
        assert!((15..=25).contains(&woken), "{woken} times");
        publish.send_replace(Arc::new(Metadata::new()));
        told.changed().await.unwrap();
        drop((others, task));
    }

    #[tokio::test(start_paused = true)]
    async fn single_waiter_is_woken_immediately() {
        let (publish, state) = watch::channel(Arc::new(Metadata::new()));
        let (mut told, telling) = wakeups(state, CancellationToken::new());
        let begun = tokio::time::Instant::now();
        let task = tokio::spawn(telling);
        for _ in 0..10 {
            publish.send_replace(Arc::new(Metadata::new()));
            told.changed().await.unwrap();
        }
        assert!(begun.elapsed() <= Duration::from_millis(20), "{:?}", begun.elapsed());
        drop(task);
    }
}
