//! Estimates how fast an index takes rows. The estimate sizes the batches, so that a slow index doesn't reach its timeout.

use std::time::Duration;

use crate::protocol::MAX_BATCH_KEYS;

/// The size of a batch while the speed is unknown.
const FIRST_BATCH_KEYS: usize = 8;
/// How long a batch should take. A query may have to wait for one.
pub(super) const BATCH_TIME: Duration = Duration::from_millis(200);
/// A batch may take this multiple of the fastest call. Otherwise an index with a slow commit would get one key at a time.
const OVERHEAD_FACTOR: u32 = 4;
/// A batch should take at most this fraction of the timeout.
const TIMEOUT_MARGIN: u32 = 5;
/// The weight that earlier batches keep with each new one.
const DECAY: f64 = 0.7;

#[derive(Debug)]
pub(super) struct BatchSizer {
    call_timeout: Duration,
    /// Decayed sums over the batches.
    seconds: f64,
    keys: f64,
    fastest: Duration,
}

impl BatchSizer {
    pub(super) fn new(call_timeout: Duration) -> Self {
        Self { call_timeout, seconds: 0.0, keys: 0.0, fastest: Duration::MAX }
    }

    pub(super) fn observe(&mut self, keys: usize, took: Duration) {
        self.seconds = self.seconds * DECAY + took.as_secs_f64();
        self.keys = self.keys * DECAY + keys as f64;
        self.fastest = self.fastest.min(took);
    }

    /// Returns the time that `keys` would take, if the speed is known.
    pub(super) fn time_for(&self, keys: usize) -> Option<Duration> {
        if keys == 0 {
            return Some(Duration::ZERO);
        }
        Duration::try_from_secs_f64(self.seconds / self.keys * keys as f64).ok()
    }

    pub(super) fn batch_keys(&self) -> usize {
        let Some(per_key) = self.time_for(1) else { return FIRST_BATCH_KEYS };
        let time = BATCH_TIME
            .max(self.fastest.saturating_mul(OVERHEAD_FACTOR))
            .min(self.call_timeout / TIMEOUT_MARGIN);
        (time.div_duration_f64(per_key) as usize).clamp(1, MAX_BATCH_KEYS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size and the duration that batches converge to.
    fn settled(overhead_ms: u64, key_us: u64) -> (usize, Duration) {
        let mut pace = BatchSizer::new(Duration::from_secs(5));
        let time = |keys: usize| Duration::from_micros(overhead_ms * 1_000 + key_us * keys as u64);
        for _ in 0..20 {
            let keys = pace.batch_keys();
            pace.observe(keys, time(keys));
        }
        (pace.batch_keys(), time(pace.batch_keys()))
    }

    #[test]
    fn batches_are_large_but_stay_far_below_the_timeout() {
        assert_eq!(settled(0, 10).0, MAX_BATCH_KEYS);
        assert_eq!(settled(300, 10).0, MAX_BATCH_KEYS, "a slow commit");
        assert!(settled(0, 50_000).1 <= Duration::from_secs(1));
        assert_eq!(settled(0, 600_000).0, 1);
    }
}
