//! Runs the clients that keep a cluster busy during a test, a chaos run, the demo or a benchmark.
//!
//! A client is a task that loops over its [`Turns`]. This module decides when each turn starts and when the loop ends. The
//! client decides what to send, and how to check the response.
//!
//! Invariant: a client's error or panic is never lost. [`Workload::check`], [`Workload::stop`] and [`Workload::abort`] return it.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::rng::SharedRng;

/// When a client's next turn starts.
#[derive(Clone)]
pub enum Pace {
    /// As soon as the previous turn has ended.
    Unpaced,
    /// After this pause.
    Pause(Duration),
    /// After a random pause between the two numbers of milliseconds.
    RandomPause(SharedRng, u64, u64),
    /// On a fixed schedule of this many turns per second. After a delay, the missed turns follow in a burst.
    PerSecond(u64),
}

/// The turns of one client.
pub struct Turns {
    pace: Pace,
    stop: CancellationToken,
    started: Instant,
    taken: usize,
}

impl Turns {
    /// Waits for the next turn, and returns its number, counted from 0. Returns `None` once the workload is stopping.
    pub async fn next(&mut self) -> Option<usize> {
        let pause = async {
            match &self.pace {
                Pace::Unpaced => {}
                Pace::Pause(pause) => sleep(*pause).await,
                Pace::RandomPause(rng, low_ms, high_ms) => rng.wait_ms(*low_ms, *high_ms).await,
                Pace::PerSecond(rate) => {
                    let due_us = self.taken as u64 * 1_000_000 / (*rate).max(1);
                    sleep_until(self.started + Duration::from_micros(due_us)).await;
                }
            }
        };
        self.stop.run_until_cancelled(pause).await;
        let turn = self.taken;
        self.taken += 1;
        (!self.stop.is_cancelled()).then_some(turn)
    }
}

/// A set of running clients. Dropping it aborts them.
#[derive(Default)]
pub struct Workload {
    clients: JoinSet<Result<()>>,
    stop: CancellationToken,
}

impl Workload {
    /// Starts a client. It must return once [`Turns::next`] returns `None`.
    pub fn spawn<F>(&mut self, pace: Pace, client: impl FnOnce(Turns) -> F)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let turns = Turns { pace, stop: self.stop.clone(), started: Instant::now(), taken: 0 };
        self.clients.spawn(client(turns));
    }

    /// Checks the clients that have ended, without waiting for the others.
    ///
    /// # Errors
    /// If a client has failed or panicked.
    pub fn check(&mut self) -> Result<()> {
        while let Some(ended) = self.clients.try_join_next() {
            outcome(ended)?;
        }
        Ok(())
    }

    /// Lets each client finish its turn, so that the outcome of every request is recorded.
    ///
    /// # Errors
    /// If a client has failed or panicked.
    pub async fn stop(mut self) -> Result<()> {
        self.stop.cancel();
        while let Some(ended) = self.clients.join_next().await {
            outcome(ended)?;
        }
        Ok(())
    }

    /// Ends the clients at once. A write in flight is not recorded, and may or may not take effect.
    ///
    /// # Errors
    /// If a client has failed or panicked.
    pub async fn abort(mut self) -> Result<()> {
        self.clients.abort_all();
        self.stop().await
    }
}

fn outcome(ended: Result<Result<()>, JoinError>) -> Result<()> {
    match ended {
        Err(error) if error.is_cancelled() => Ok(()),
        ended => ended.context("a client panicked")?.context("a client failed"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Starts a client whose first turn takes 1 s. Returns the number of its completed turns.
    fn start(pace: Pace) -> (Workload, Arc<AtomicUsize>) {
        let (mut workload, completed) = (Workload::default(), Arc::new(AtomicUsize::new(0)));
        let counter = completed.clone();
        workload.spawn(pace, async move |mut turns| {
            while let Some(turn) = turns.next().await {
                if turn == 0 {
                    sleep(Duration::from_secs(1)).await;
                }
                counter.fetch_add(1, Ordering::SeqCst);
            }
            Ok(())
        });
        (workload, completed)
    }

    #[tokio::test(start_paused = true)]
    async fn stop_waits_for_the_current_turn_and_abort_does_not() {
        let [(stopped, finished), (aborted, unfinished)] = [Pace::Unpaced, Pace::Unpaced].map(start);
        sleep(Duration::from_millis(10)).await;
        aborted.abort().await.unwrap();
        stopped.stop().await.unwrap();
        assert_eq!((finished.load(Ordering::SeqCst), unfinished.load(Ordering::SeqCst)), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn fixed_rate_makes_up_for_missed_turns() {
        let (_workload, completed) = start(Pace::PerSecond(10));
        sleep(Duration::from_millis(1_950)).await;
        assert_eq!(completed.load(Ordering::SeqCst), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_panics_are_returned() {
        let [mut failing, mut panicking] = [Workload::default(), Workload::default()];
        failing.spawn(Pace::Unpaced, async |_| anyhow::bail!("wrong result"));
        panicking.spawn(Pace::Unpaced, async |_| panic!("wrong result"));
        sleep(Duration::from_millis(10)).await;
        assert!(failing.check().is_err() && panicking.abort().await.is_err());
    }
}
