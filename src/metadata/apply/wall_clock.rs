//! Applies the command that records the offset between *log time* and the leader's wall clock. Log time is the time in the
//! timestamps of log entries. `metadata/wall_clock.rs` explains why the two clocks differ.

use std::sync::Arc;

use super::reject;
use super::tx::{About, Tx};
use crate::metadata::outcome::{Rejection, RejectionCode};
use crate::metadata::wall_clock::DayOffset;

/// Number of offsets retained. Timestamps from before the oldest one are displayed uncorrected.
const MAX_OFFSETS: usize = 32;

impl Tx<'_> {
    /// Records `offset`, replacing all offsets that start at the same log time or later.
    pub(super) fn set_day(&mut self, offset: DayOffset) -> Result<(), Rejection> {
        if offset.from_ms > self.now_ms() {
            return Err(reject(RejectionCode::Invalid, "log time has not come that far"));
        }
        let mut all = self.state.day.as_ref().clone();
        all.retain(|earlier| earlier.from_ms < offset.from_ms);
        let holds = all.last().map_or((0, false), |last| (last.ahead_ms, last.uncounted));
        if holds != (offset.ahead_ms, offset.uncounted) {
            all.push(offset);
        }
        all.drain(..all.len().saturating_sub(MAX_OFFSETS));
        if all != *self.state.day {
            self.state.day = Arc::new(all);
            self.day_set = true;
            let (by_s, is) = (
                offset.ahead_ms.unsigned_abs() / 1_000,
                if offset.ahead_ms < 0 { "behind" } else { "ahead of" },
            );
            let detail =
                format!("log time is {by_s} s {is} the leader's time of day, by which times are shown");
            self.event("time_of_day", About::default(), detail);
        }
        Ok(())
    }
}
