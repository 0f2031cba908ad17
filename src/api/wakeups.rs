//! Wakes all watches and long polls when the replicated state may have changed, but at a limited rate.
//!
//! The task that applies log entries publishes a new copy of the state after each batch. If that task woke thousands of waiters
//! each time, the wakeups would dominate CPU time, and log entries would be applied more slowly. So a separate task observes each
//! new copy, wakes the waiters, and then pauses for a time proportional to the number of waiters.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::engine::metadata::Metadata;

/// The pause per waiter. A wakeup that finds nothing costs 1 to 2 microseconds, so wakeups use at most about 40 % of one core.
/// The added delay is at most 5 ms with 1,000 waiters, and 100 ms with 20,000.
const PAUSE_PER_WAITER: Duration = Duration::from_micros(5);

/// Returns the channel that waiters subscribe to, and the task that notifies it.
pub(crate) fn wakeups(
    mut state: watch::Receiver<Arc<Metadata>>,
    shutdown: CancellationToken,
) -> (watch::Receiver<()>, impl Future<Output = ()> + Send + 'static) {
    let (sender, receiver) = watch::channel(());
    let notifying = async move {
        while state.changed().await.is_ok() {
            sender.send_replace(());
            tokio::time::sleep(pause(sender.receiver_count())).await;
        }
    };
    let until_shutdown = async move {
        shutdown.run_until_cancelled(notifying).await;
    };
    (receiver, until_shutdown)
}

fn pause(waiting: usize) -> Duration {
    PAUSE_PER_WAITER.saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX))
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
        let (mut receiver, notifying) = wakeups(state, CancellationToken::new());
        let task = tokio::spawn(notifying);
        let others: Vec<_> = (1..WAITING).map(|_| receiver.clone()).collect();
        let mut woken = 0;
        for _ in 0..1_000 {
            publish.send_replace(Arc::new(Metadata::new()));
            settle().await;
            woken += u32::from(receiver.has_changed().unwrap());
            receiver.mark_unchanged();
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        // One second at 50 ms per wakeup.
        assert!((15..=25).contains(&woken), "{woken} times");
        publish.send_replace(Arc::new(Metadata::new()));
        receiver.changed().await.unwrap();
        drop((others, task));
    }

    #[tokio::test(start_paused = true)]
    async fn single_waiter_is_woken_immediately() {
        let (publish, state) = watch::channel(Arc::new(Metadata::new()));
        let (mut receiver, notifying) = wakeups(state, CancellationToken::new());
        let started = tokio::time::Instant::now();
        let task = tokio::spawn(notifying);
        for _ in 0..10 {
            publish.send_replace(Arc::new(Metadata::new()));
            receiver.changed().await.unwrap();
        }
        assert!(started.elapsed() <= Duration::from_millis(20), "{:?}", started.elapsed());
        drop(task);
    }
}
