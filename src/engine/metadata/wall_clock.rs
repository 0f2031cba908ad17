//! Converts *log time* to wall-clock time. Log time is the time in the timestamps of Raft log entries.
//!
//! Timeouts are measured in log time, so log time must advance steadily and never go back. Log time can't simply follow the
//! leader's wall clock, because that clock may jump, or may turn out to have been wrong. The replicated state therefore stores
//! the offset between the two clocks, and the log time from which that offset applies. The offset corrects every timestamp that
//! is displayed, including timestamps that were written before the offset was known.

use chrono::DateTime;
use ruvector_cluster_protocol::wire::Time;
use serde::{Deserialize, Serialize};

/// The offset between log time and wall-clock time, from a given log time on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DayOffset {
    /// The log time from which the offset applies.
    pub from_ms: u64,
    /// How far log time is ahead of the wall clock. Negative if it is behind.
    pub ahead_ms: i64,
    /// Whether log time is behind because it stood still while the control cluster was down. It must then catch up, so that
    /// timeouts expire on time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncounted: bool,
}

/// Converts milliseconds since 1970 to the wire's time. An out-of-range value becomes the Unix epoch.
pub fn time(ms: u64) -> Time {
    i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or(DateTime::UNIX_EPOCH)
}
