//! Applies the command that records the offset between *log time* and the leader's wall clock. Log time is the time in the
//! timestamps of log entries. `metadata/wall_clock.rs` explains why the two clocks differ.

use std::sync::Arc;

use super::reject;
use super::tx::{About, Tx};
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::outcome::{Rejection, RejectionCode};
use crate::engine::metadata::versions::SPARES_LATER_TIMEOUTS;
use crate::engine::metadata::wall_clock::DayOffset;

/// Number of offsets retained. Timestamps from before the oldest one are displayed uncorrected.
const MAX_OFFSETS: usize = 32;

impl Tx<'_> {
    /// Records `offset`, replacing all offsets that start at the same log time or later.
    pub(super) fn set_day(&mut self, offset: DayOffset) -> Result<(), Rejection> {
        if offset.from_ms > self.log_ms() {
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
            let windows = if offset.uncounted { Vec::new() } else { self.provisional_windows() };
            self.state.day = Arc::new(all);
            for (row, start_ms) in windows {
                let jump_ms = self.state.timeout_start_ms(start_ms).saturating_sub(start_ms);
                let maintenance_until_ms = row.maintenance_until_ms.map(|ms| ms.saturating_add(jump_ms));
                self.put_node(NodeRow { maintenance_until_ms, ..row });
            }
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

    /// Returns the nodes whose maintenance window must be extended when log time catches up with an outage, each with the start
    /// of its window.
    fn provisional_windows(&self) -> Vec<(NodeRow, u64)> {
        if self.state.command_version() < SPARES_LATER_TIMEOUTS {
            return Vec::new();
        }
        let with_start =
            |row: &NodeRow| self.state.provisional_maintenance_start_ms(row).map(|ms| (row.clone(), ms));
        self.state.nodes().filter_map(with_start).collect()
    }
}
