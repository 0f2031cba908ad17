//! Measures whether the leader is *late*: so overloaded or starved that heartbeats may be waiting for it. The nodes' silence then
//! says nothing about them.
//!
//! A *probe* takes the path of a heartbeat: it waits for a thread of the clients' runtime, and for the lock of the leader view.
//! In between it waits for its turn among the responses with assignments, since a node can't install what it doesn't get.
//! The next probe is due [`PROBE_EVERY_MS`] after the last one has arrived. If it takes more than [`TOLERANCE_MS`], the leader was
//! late from when it was due until it arrives. The nodes' timers are paused for that time.
//!
//! The pause between two late probes still counts as timely, if any heartbeat got through. So an overload that never ends only
//! slows the timers down, and hides no dead node. They stop only while the leader hears nobody at all.

use std::ops::Range;

/// The pause between probes. A default lease ends after at least 42 of them, and a running node's heartbeats take the same path.
pub(crate) const PROBE_EVERY_MS: u64 = 100;

/// With [`PROBE_EVERY_MS`], this is the longest stall that goes unnoticed. It is the 250 ms after which a heartbeat counts as late
/// at the default interval (`suspicion.rs`).
const TOLERANCE_MS: u64 = 150;

/// The leader counts as overloaded from when this much lateness has accumulated, which is also the limit, until none is left. A
/// single stall of less than a second is no overload.
const OVERLOADED_FROM_MS: u64 = 1_000;

/// What each probe takes off the accumulated lateness. So the leader becomes overloaded if it keeps being late for more than a
/// third of the time, and is no longer after at most 2 s of timely service.
const RECOVERED_PER_PROBE_MS: u64 = PROBE_EVERY_MS / 2;

/// The leader's own lateness. All times are of its boot clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeliness {
    /// When the next probe is due.
    due_ms: u64,
    /// The lateness up to this time has been returned.
    counted_until_ms: u64,
    accumulated_ms: u64,
    is_overloaded: bool,
    /// Whether a heartbeat has arrived since the last probe.
    has_heard: bool,
    /// Whether the last probe was late, and no heartbeat has arrived since the one before it.
    is_deaf: bool,
}

impl Timeliness {
    pub(crate) fn new(boot_ms: u64) -> Self {
        let due_ms = boot_ms.saturating_add(PROBE_EVERY_MS);
        Self {
            due_ms,
            counted_until_ms: boot_ms,
            accumulated_ms: 0,
            is_overloaded: false,
            has_heard: false,
            is_deaf: false,
        }
    }

    /// Records that a heartbeat has arrived.
    pub(crate) fn observe_arrival(&mut self) {
        self.has_heard = true;
        self.is_deaf = false;
    }

    /// Returns the time for which the leader was late, without what earlier calls have returned.
    pub(crate) fn take_lateness(&mut self, boot_ms: u64) -> Option<Range<u64>> {
        let since_ms =
            if self.is_deaf { self.counted_until_ms } else { self.due_ms.max(self.counted_until_ms) };
        let late = since_ms..boot_ms;
        if !self.is_late(boot_ms) || late.is_empty() {
            return None;
        }
        self.counted_until_ms = boot_ms;
        self.accumulated_ms =
            self.accumulated_ms.saturating_add(late.end - late.start).min(OVERLOADED_FROM_MS);
        self.is_overloaded |= self.accumulated_ms == OVERLOADED_FROM_MS;
        Some(late)
    }

    /// Records that a probe has arrived. Call [`Timeliness::take_lateness`] first.
    pub(crate) fn observe_probe(&mut self, boot_ms: u64) {
        self.is_deaf = self.is_late(boot_ms) && !self.has_heard;
        self.has_heard = false;
        self.due_ms = boot_ms.saturating_add(PROBE_EVERY_MS);
        self.accumulated_ms = self.accumulated_ms.saturating_sub(RECOVERED_PER_PROBE_MS);
        self.is_overloaded &= self.accumulated_ms > 0;
    }

    fn is_late(&self, boot_ms: u64) -> bool {
        boot_ms > self.due_ms.saturating_add(TOLERANCE_MS)
    }

    /// Returns whether the leader has been late for much of the recent past.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }
}

/// Returns the start of a timer that began at `since_ms`, and did not run during `pause`.
pub(crate) fn paused(since_ms: u64, pause: &Range<u64>) -> u64 {
    since_ms.saturating_add(pause.end.saturating_sub(pause.start.max(since_ms)))
}

#[cfg(test)]
mod tests;
