//! Records the data nodes that are restarting, and computes how long the rebuilding of their copies waits for them.
//!
//! A node with millions of vectors needs minutes to open its copies, and can't register until then. Rebuilding those copies would
//! take far longer. So a down node is *awaited* for a while after a graceful stop, and while its start reports show progress.
//! The reports are replicated, so that a change of leader neither ends the wait nor renews it. They use no revision, and
//! wake no watcher.
//!
//! Invariants:
//! - Nothing here affects a lease, a verdict, a role or a resume.
//! - Starts delay rebuilding by at most `start_limit_ms` in total, until the node has served for [`STABLE_MS`] without a break.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Intent, RebalancePolicy, StartProgress};
use serde::{Deserialize, Serialize};

use super::node::{NodeRow, Verdict};
use super::shard::ShardRow;
use super::state::Metadata;
use super::wall_clock::time;

// Events store these defaults, so another value needs a new command version.

/// Enough to reboot a machine.
const DEFAULT_STOP_GRACE_MS: u64 = 300_000;
/// Four times the quarter of an hour that a large node may need.
const DEFAULT_START_LIMIT_MS: u64 = 3_600_000;
/// Covers the steps of a start that report no progress, such as loading a large index.
const DEFAULT_START_STALL_MS: u64 = 120_000;

/// The leader records a node's reports at least this often, however large the cluster is.
pub(crate) const MAX_RECORD_INTERVAL_MS: u64 = 10_000;
/// With less, a start could count as stalled between two records.
pub(super) const MIN_START_STALL_MS: u64 = MAX_RECORD_INTERVAL_MS * 3 / 2;
/// A start without a record for this long has ended.
const SILENCE_MS: u64 = 3 * MAX_RECORD_INTERVAL_MS;
/// More starts than this without a return to service are a crash loop.
const MAX_ATTEMPTS: u64 = 3;
/// A node that has served for this long is not in a crash loop.
pub(super) const STABLE_MS: u64 = 600_000;

/// The settings for restarts that an operator has set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestartSettings {
    /// How long the copies of a gracefully stopped data node are not rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop_grace_ms: Option<u64>,
    /// How long a starting data node delays the rebuilding of its copies at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start_limit_ms: Option<u64>,
    /// How long a start may make no progress before that delay ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start_stall_ms: Option<u64>,
}

impl RestartSettings {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn start_limit_ms(&self) -> u64 {
        self.start_limit_ms.unwrap_or(DEFAULT_START_LIMIT_MS)
    }

    pub(crate) fn start_stall_ms(&self) -> u64 {
        self.start_stall_ms.unwrap_or(DEFAULT_START_STALL_MS)
    }

    /// An operator who has changed only `down_grace_ms` has said how long any node may be down.
    pub(crate) fn stop_grace_ms(&self, policy: &RebalancePolicy) -> u64 {
        let is_default = policy.down_grace_ms == RebalancePolicy::default().down_grace_ms;
        self.stop_grace_ms.unwrap_or(if is_default { DEFAULT_STOP_GRACE_MS } else { policy.down_grace_ms })
    }
}

/// The command that records a start report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecordStart {
    pub(crate) node: NodeId,
    pub(crate) store_id: String,
    pub(crate) attempt: Attempt,
}

/// How far one process has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Attempt {
    pub(crate) id: u64,
    pub(crate) copies_opened: u64,
    pub(crate) copies_total: u64,
    pub(crate) bytes_processed: u64,
}

/// A node's recent restarts. All times are log time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RestartRow {
    /// Whether the node is down because of a graceful stop.
    pub(super) has_stopped: bool,
    /// When the node last returned, or last got its whole `start_limit_ms` back.
    pub(super) returned_ms: u64,
    /// The part of `start_limit_ms` that earlier starts have used.
    pub(super) spent_ms: u64,
    pub(super) start: Option<Start>,
    /// The id of the attempt that succeeded last. One of its reports may still be in flight.
    pub(super) finished: Option<u64>,
}

/// A node's attempts to start since it last served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Start {
    pub(super) attempts: u64,
    pub(super) last: Attempt,
    pub(super) began_ms: u64,
    pub(super) advanced_ms: u64,
    pub(super) reported_ms: u64,
}

/// Why a start no longer delays rebuilding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StuckStart {
    CrashLoop,
    OverLimit,
    NoProgress,
}

/// A down node that is opening its copies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Starting {
    pub(crate) progress: StartProgress,
    pub(crate) stall: Option<StuckStart>,
    /// The log time at which `start_limit_ms` ends.
    pub(crate) limit_ms: u64,
}

/// The log times at which a start stops delaying rebuilds, for each cause.
struct Deadlines {
    limit_ms: u64,
    stall_ms: u64,
    silence_ms: u64,
}

impl Metadata {
    pub(crate) fn restart_settings(&self) -> RestartSettings {
        self.settings.restarts.map(|(settings, _)| settings).unwrap_or_default()
    }

    /// Returns the log time of the node's last recorded report.
    pub(crate) fn start_reported_ms(&self, node: &NodeId) -> Option<u64> {
        Some(self.facts(node)?.restarts?.start?.reported_ms)
    }

    /// Returns the node's start, if the node is down and still reports one.
    pub(crate) fn starting(&self, node: &NodeRow, log_ms: u64) -> Option<Starting> {
        let log_ms = log_ms.max(self.log_time_ms());
        let (start, deadlines) =
            self.start_of(node).filter(|(_, deadlines)| log_ms < deadlines.silence_ms)?;
        let stall = if start.attempts > MAX_ATTEMPTS {
            Some(StuckStart::CrashLoop)
        } else if log_ms >= deadlines.limit_ms {
            Some(StuckStart::OverLimit)
        } else {
            (log_ms >= deadlines.stall_ms).then_some(StuckStart::NoProgress)
        };
        let mut progress = StartProgress::default();
        progress.started_at = time(self.day_ms(start.began_ms));
        progress.attempts = start.attempts;
        progress.copies_opened = start.last.copies_opened;
        progress.copies_total = start.last.copies_total;
        progress.bytes_processed = start.last.bytes_processed;
        progress.stalled = stall.is_some();
        Some(Starting { progress, stall, limit_ms: deadlines.limit_ms })
    }

    /// Returns the log time until which the node is awaited, unless it reports more progress. That time may have passed.
    /// A drain does not wait, and a maintenance has its own end.
    pub(crate) fn awaited_until_ms(&self, node: &NodeRow, policy: &RebalancePolicy) -> Option<u64> {
        let (Verdict::Down { since_ms }, Intent::Schedulable) = (node.verdict, node.intent) else {
            return None;
        };
        let grace_ms = self.restart_settings().stop_grace_ms(policy);
        let has_grace = self.facts(&node.id)?.restarts?.has_stopped && grace_ms > policy.down_grace_ms;
        let after_stop = has_grace.then(|| self.timeout_start_ms(since_ms).saturating_add(grace_ms));
        let start = self.start_of(node).filter(|(start, _)| start.attempts <= MAX_ATTEMPTS);
        after_stop.max(start.map(|(_, ends)| ends.limit_ms.min(ends.stall_ms).min(ends.silence_ms)))
    }

    /// Whether the shard can wait for a restart. It can't if it refuses writes, or has only one of three or more copies left.
    pub(crate) fn can_await_restart(&self, shard: &ShardRow) -> bool {
        let live = shard.in_sync.iter().filter(|node| self.is_alive(node)).count();
        let is_last_of_many = live == 1 && self.replication_factor_of(shard.id) >= 3;
        // Without a live copy, there is nothing to rebuild from.
        live == 0 || (!is_last_of_many && live >= self.min_in_sync_of(shard.id) as usize)
    }

    fn start_of(&self, node: &NodeRow) -> Option<(Start, Deadlines)> {
        let Verdict::Down { since_ms } = node.verdict else { return None };
        let row = self.facts(&node.id)?.restarts?;
        let (start, settings) = (row.start?, self.restart_settings());
        let after = |from_ms: u64, wait_ms: u64| self.timeout_start_ms(from_ms).saturating_add(wait_ms);
        let deadlines = Deadlines {
            limit_ms: after(
                start.began_ms.max(since_ms),
                settings.start_limit_ms().saturating_sub(row.spent_ms),
            ),
            stall_ms: after(start.advanced_ms, settings.start_stall_ms()),
            silence_ms: after(start.reported_ms, SILENCE_MS),
        };
        Some((start, deadlines))
    }
}
