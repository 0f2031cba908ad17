//! Remembers that the server's opens fail, also after it has given those shards up. Otherwise balancing would send them back, and
//! pause each in turn.
//!
//! A server that gets no shards can't show that it works again. So a failure is forgotten after a time, which doubles.

const FIRST_SHOWN_MS: u64 = 60_000;
/// So a broken server gets a shard about once an hour.
const MAX_DOUBLINGS: u32 = 6;

/// The failures since the server's last successful `open`, or its start.
#[derive(Debug, Default)]
pub(super) struct FailedOpens {
    error: String,
    shown_until_ms: u64,
    doublings: u32,
}

impl FailedOpens {
    /// Returns whether the failure is new: no other is shown.
    pub(super) fn record(&mut self, error: String, now_ms: u64) -> bool {
        let is_new = now_ms >= self.shown_until_ms;
        if is_new && self.shown_until_ms > 0 {
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        }
        (self.error, self.shown_until_ms) = (error, now_ms + (FIRST_SHOWN_MS << self.doublings));
        is_new
    }

    pub(super) fn shown(&self, now_ms: u64) -> Option<&str> {
        (now_ms < self.shown_until_ms).then_some(&self.error)
    }
}
