//! Adapts the size of data messages between copies to the speed of the network link. Each message should take about a second.
//!
//! A message that is too large would exceed the transport's timeout, and be retried for ever. Small messages cost more round
//! trips. This module therefore keeps adjusting a size limit. The duration of a small message measures latency rather than
//! bandwidth, so the limit rises only after a message has used at least half of it.

/// The target duration of a transfer, in milliseconds.
const AIM_MS: u64 = 1_000;
/// The minimum transfer size in bytes, unless the limit is lower.
const LEAST: u64 = 16 << 10;
/// The initial transfer size on an unknown link, in bytes.
const FIRST: u64 = 64 << 10;

/// Indivisible data may be this many times the maximum transfer size.
const UNDIVIDED: u64 = 16;

/// The size of the next transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TransferSize {
    bytes: u64,
    most: u64,
}

impl TransferSize {
    /// Starts with a size that suits slow links.
    pub(crate) fn careful(most: u64) -> Self {
        Self { bytes: FIRST.min(most), most }
    }

    /// Starts with the maximum size.
    pub(super) fn full(most: u64) -> Self {
        Self { bytes: most, most }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size limit for indivisible data, in bytes. It is a multiple of the transfer size, unless the link has been too
    /// slow for the maximum size.
    pub(super) fn at_once(&self) -> u64 {
        if self.bytes == self.most { self.most.saturating_mul(UNDIVIDED) } else { self.bytes }
    }

    /// Records that a transfer of `bytes` took `took_ms`, including the response.
    pub(crate) fn moved(&mut self, bytes: u64, took_ms: u64) {
        let is_slow = took_ms > AIM_MS && bytes > LEAST;
        let is_full = bytes.saturating_mul(2) >= self.bytes;
        if is_slow || (is_full && took_ms < AIM_MS / 2) {
            let fits = bytes.saturating_mul(AIM_MS) / took_ms.max(1);
            self.set(fits.clamp(self.bytes / 4, self.bytes.saturating_mul(2)));
        }
    }

    /// Records that a transfer of up to `bytes` timed out.
    pub(crate) fn failed(&mut self, bytes: u64) {
        if bytes > LEAST {
            self.set(self.bytes / 4);
        }
    }

    fn set(&mut self, bytes: u64) {
        self.bytes = bytes.clamp(LEAST.min(self.most), self.most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates transfers over a link of `bytes_per_ms`, and returns how long a transfer takes in the end.
    fn settle(pace: &mut TransferSize, bytes_per_ms: u64) -> u64 {
        for _ in 0..12 {
            pace.moved(pace.bytes(), pace.bytes() / bytes_per_ms);
        }
        pace.bytes() / bytes_per_ms
    }

    #[test]
    fn transfer_size_adapts_to_link_speed() {
        let mut pace = TransferSize::careful(1 << 20);
        assert!((500..=1_100).contains(&settle(&mut pace, 100)), "{pace:?}");
        settle(&mut pace, 100_000);
        assert_eq!(pace.bytes(), 1 << 20);
        assert!((500..=1_100).contains(&settle(&mut pace, 50)), "{pace:?}");
    }

    #[test]
    fn small_transfers_are_ignored_and_size_is_clamped() {
        let mut pace = TransferSize::full(1 << 20);
        pace.moved(100, 5_000);
        pace.failed(100);
        assert_eq!(pace.bytes(), 1 << 20);
        (0..20).for_each(|_| pace.failed(1 << 20));
        assert_eq!(pace.bytes(), LEAST);
        let mut tiny = TransferSize::careful(10);
        tiny.moved(10, 0);
        tiny.failed(1 << 20);
        assert_eq!(tiny.bytes(), 10);
    }
}
