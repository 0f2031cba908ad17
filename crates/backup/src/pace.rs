//! Limits the load that a command causes.

use std::sync::Arc;

use parking_lot::Mutex;
use ruvector_cluster_process::arguments::size_bytes;
use ruvector_cluster_protocol::unstable::LeakyBucket;
use tokio::time::{Duration, Instant, sleep};

const MAX_PARALLEL: usize = 256;
/// A lower rate is most likely a number that lacks its unit.
const MIN_BYTES_PER_S: u64 = 1_000;
/// How much unused time counts towards later transfers. It covers the time that a transfer itself takes.
const BURST: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct LoadLimits {
    /// How many key ranges or files to transfer at once. The command's memory grows with this, and not with the data.
    #[arg(long, value_name = "N", default_value = "4", value_parser = parallel)]
    pub(crate) parallel: usize,
    /// The most bytes to transfer in a second, such as 50MB. By default, there is no limit.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub(crate) max_rate: Option<u64>,
}

/// Spaces transfers out to an average rate. Clones share that rate.
#[derive(Clone)]
pub(crate) struct Limiter {
    bytes_per_s: Option<u64>,
    /// The origin of the bucket's time.
    created: Instant,
    bucket: Arc<Mutex<LeakyBucket>>,
}

impl LoadLimits {
    pub(crate) fn limiter(&self) -> Limiter {
        // No time is unused yet, so the first transfer gets no burst.
        let mut bucket = LeakyBucket::default();
        bucket.add(Duration::ZERO, BURST, BURST);
        Limiter { bytes_per_s: self.max_rate, created: Instant::now(), bucket: Arc::new(Mutex::new(bucket)) }
    }
}

impl Limiter {
    /// Waits until `bytes` more are within the rate.
    pub(crate) async fn take(&self, bytes: u64) {
        let Some(bytes_per_s) = self.bytes_per_s else { return };
        let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
        let level = self.bucket.lock().add(self.created.elapsed(), cost, Duration::MAX);
        if level > BURST {
            sleep(level - BURST).await;
        }
    }
}

fn parallel(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=MAX_PARALLEL).contains(count));
    count.ok_or_else(|| format!("expected 1 to {MAX_PARALLEL}"))
}

fn rate(text: &str) -> Result<u64, String> {
    let bytes =
        Some(size_bytes(text.strip_suffix("/s").unwrap_or(text))?).filter(|bytes| *bytes >= MIN_BYTES_PER_S);
    bytes.ok_or_else(|| "expected at least 1kB: give a size with its unit, such as 50MB".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_rate_and_a_pause_earns_only_a_short_burst() {
        let limiter = LoadLimits { parallel: 2, max_rate: rate("1kB/s").ok() }.limiter();
        tokio::time::sleep(Duration::from_secs(100)).await;
        let started = Instant::now();
        tokio::join!(limiter.take(2_000), limiter.take(3_500));
        assert_eq!(started.elapsed().as_secs(), 5);
        assert!(rate("50").is_err() && parallel("0").is_err());
    }
}
