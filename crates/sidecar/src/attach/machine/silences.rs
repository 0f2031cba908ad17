//! Learns how long a server doesn't poll while it opens shards. A library that holds Python's interpreter lock does that.
//!
//! If the sidecar gave up after a lease each time, each new token would need another `open`, without end.

/// The longest gaps between two polls while an `open` was running.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silences {
    /// Among the opens since the last ones that succeeded.
    current_ms: u64,
    /// Among those that succeeded last. So the allowance ends once opens no longer cause a silence.
    previous_ms: u64,
}

impl Silences {
    pub(super) fn observe(&mut self, gap_ms: u64) {
        self.current_ms = self.current_ms.max(gap_ms);
    }

    /// Records that the last running `open` has succeeded.
    pub(super) fn end(&mut self) {
        self.previous_ms = std::mem::take(&mut self.current_ms);
    }

    /// Returns how long the server may be silent during an `open`.
    pub(super) fn allowed_ms(self) -> u64 {
        2 * self.current_ms.max(self.previous_ms)
    }
}
