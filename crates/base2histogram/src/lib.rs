//! No-op histograms that replace the crate `base2histogram` (`[patch.crates-io]` in the workspace's Cargo.toml).
//!
//! openraft 0.10.0-alpha.37 records the durations of its processing stages in histograms. openraft exposes those histograms only
//! with the feature `runtime-stats`, which this workspace doesn't enable. Even so, the real crate fills 25.6 MiB of tables when a
//! process creates its first histogram. Those tables take more memory than everything else in an idle control node.
//!
//! openraft 0.10.2 has its own no-op histograms, so remove this crate when upgrading to that version.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that records nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram, which always stays empty.
    #[allow(clippy::new_without_default, reason = "openraft uses only `new`")]
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Does nothing.
    pub fn record(&mut self, _value: u64) {}

    /// Does nothing.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the percentiles of an empty histogram.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentiles of the recorded values. All are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of recorded values.
    pub samples: u64,
    /// The 0.1th percentile.
    pub p0_1: u64,
    /// The 1st percentile.
    pub p1: u64,
    /// The 5th percentile.
    pub p5: u64,
    /// The 10th percentile.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} values", self.samples)
    }
}

/// A chart of histograms, which shows nothing.
#[derive(Clone, Copy, Debug)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart, which always stays empty.
    #[allow(clippy::new_without_default, reason = "openraft uses only `new`")]
    pub fn new() -> Self {
        Self
    }

    /// Does nothing.
    #[must_use]
    #[allow(clippy::should_implement_trait, reason = "openraft requires this name")]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }

    /// Returns a displayable chart, which prints nothing.
    #[must_use]
    pub fn detailed(&self) -> Self {
        *self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}
