//! The seeded random number generator of a run. A simulation is fully determined by the seed; the timing of real processes is
//! not.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// A random number generator. Clones share its state.
#[derive(Clone)]
pub struct SharedRng(Arc<Mutex<StdRng>>);

impl SharedRng {
    /// Creates a generator from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    fn with<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns 64 random bits.
    #[must_use]
    pub fn bits(&self) -> u64 {
        self.with(|rng| rng.random())
    }

    /// Derives an independent generator, so that one component's draws don't depend on how often another one draws.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self::new(self.bits())
    }

    /// Returns a number from `low` to `high`, inclusive.
    #[must_use]
    pub fn between(&self, low: u64, high: u64) -> u64 {
        self.with(|rng| rng.random_range(low..=high.max(low)))
    }

    /// Returns true with a probability of `n` in 1,000.
    #[must_use]
    pub fn per_mille(&self, n: u32) -> bool {
        self.with(|rng| rng.random_ratio(n.min(1_000), 1_000))
    }

    /// Returns a random item, or `None` if there are none.
    #[must_use]
    pub fn pick<'a, T>(&self, items: &'a [T]) -> Option<&'a T> {
        self.with(|rng| items.choose(rng))
    }

    /// Sleeps for a random time between `low` and `high` milliseconds.
    pub async fn wait_ms(&self, low: u64, high: u64) {
        let pause = self.between(low, high);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
