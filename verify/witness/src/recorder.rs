//! Records what clients, watchers and monitors observe of real processes, for the checkers in `verify/check/` and for a summary.
//!
//! Event numbers come from one counter, incremented before a request is sent and after its response is read. So an operation that
//! ended before another one began has the lower number.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_check::Violation;
use ruvector_cluster_check::history::{
    Consistency, DataAct, DataOp, DataWriteOutcome, Event, MetadataAct, MetadataOp, NodeRecord, Seen, Span,
    WatchRecord, WriteOutcome,
};
use ruvector_cluster_protocol::ids::ShardId;
use tokio::time::Instant;

use crate::HistoryRecorder;
use crate::trace::Trace;

/// A gap between acknowledged writes is logged to the trace if it is at least this long.
const TRACED_GAP: Duration = Duration::from_secs(1);
/// Maximum number of violations retained per rule.
const MAX_RETAINED_PER_RULE: usize = 5;

/// Everything that was observed in a run.
#[derive(Clone, Default)]
pub struct History {
    /// The operations on registers.
    pub metadata: Vec<MetadataOp>,
    /// The events of each watcher.
    pub watches: Vec<WatchRecord>,
    /// The observations of control nodes.
    pub nodes: Vec<NodeRecord>,
    /// The operations of data clients, if data nodes run as processes.
    pub data: Vec<DataOp>,
    /// Violations that were detected immediately, without a checker.
    pub violations: Vec<Violation>,
    /// The last event's number.
    events: Event,
    /// Operations by kind and outcome.
    pub counts: BTreeMap<(&'static str, &'static str), u64>,
    /// The longest gaps between acknowledged writes to registers.
    pub gaps: Gaps,
}

/// The longest gaps between acknowledged writes.
#[derive(Clone, Debug, Default)]
pub struct Gaps {
    last: Option<Instant>,
    has_fault: bool,
    recovered_at: Option<Instant>,
    /// The longest gap that overlapped a fault or the recovery from it.
    pub with_faults: Duration,
    /// The longest gap without a fault.
    pub without_faults: Duration,
}

impl History {
    /// Writes the history to `dir`, for the analysis of a failure.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn save(&self, dir: &Path) -> std::io::Result<()> {
        let parts = (&self.metadata, &self.watches, &self.nodes, &self.data);
        serde_json::to_writer(File::create(dir.join("history.json"))?, &parts)?;
        Ok(())
    }
}

impl Gaps {
    /// Records an acknowledged write. Returns the gap since the previous one if it is long enough for the trace.
    fn acknowledged(&mut self, now: Instant) -> Option<Duration> {
        let last = self.last.replace(now)?;
        let gap = now - last;
        let overlaps_fault = self.has_fault || self.recovered_at.is_some_and(|since| since >= last);
        let longest = if overlaps_fault { &mut self.with_faults } else { &mut self.without_faults };
        *longest = gap.max(*longest);
        (gap >= TRACED_GAP).then_some(gap)
    }

    fn fault_started(&mut self) {
        self.has_fault = true;
    }

    fn recovered(&mut self, now: Instant) {
        self.has_fault = false;
        self.recovered_at = Some(now);
    }
}

/// Records the history. Clones write to the same one.
#[derive(Clone, Default)]
pub struct Recorder {
    history: Arc<Mutex<History>>,
    trace: Trace,
}

impl Recorder {
    /// Creates a recorder that also writes a human-readable trace.
    pub fn new(trace: Trace) -> Self {
        Self { trace, ..Self::default() }
    }

    /// Returns the trace, for other lines.
    pub fn trace(&self) -> Trace {
        self.trace.clone()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an observation of a control node.
    pub fn node(&self, raft_id: u64, seen: Seen) {
        let at = self.event();
        self.history().nodes.push(NodeRecord { at, raft_id, seen });
    }

    /// Records a completed operation on a point. `call` is the event that was taken before its request was sent.
    pub fn data(&self, process: u32, call: Event, shard: ShardId, key: &str, act: DataAct) {
        let kind = if matches!(act, DataAct::Read(_)) { "vector read" } else { "vector write" };
        let span = Span::new(call, self.event());
        self.data_as(kind, DataOp { process, span, shard, key: key.to_owned(), writer: None, act });
    }

    /// Records a completed operation on a point, and counts it as `kind`.
    pub fn data_as(&self, kind: &'static str, op: DataOp) {
        let mut history = self.history();
        *history.counts.entry((kind, outcome_of_data(&op.act))).or_default() += 1;
        history.data.push(op);
    }

    /// Replaces the records of the watches.
    pub fn watches(&self, records: Vec<WatchRecord>) {
        self.history().watches = records;
    }

    /// Records that a fault has started.
    pub fn fault_started(&self) {
        self.history().gaps.fault_started();
    }

    /// Records that the cluster has recovered from all faults.
    pub fn recovered(&self) {
        self.history().gaps.recovered(Instant::now());
    }

    /// Records that the clients have paused, so that the pause does not count as a gap.
    pub fn clients_paused(&self) {
        self.history().gaps.last = None;
    }

    /// Whether a violation has already been recorded.
    pub fn has_violation(&self) -> bool {
        !self.history().violations.is_empty()
    }

    /// Counts the completed operations.
    pub fn operations(&self) -> u64 {
        self.history().counts.values().sum()
    }

    /// Returns the highest revision of an acknowledged write.
    pub fn acknowledged(&self) -> u64 {
        let history = self.history();
        // Only concurrent writes can be recorded out of order, so the highest revision is among the last few.
        let last = history.metadata.iter().rev().filter_map(|op| match &op.act {
            MetadataAct::Write { outcome: WriteOutcome::Acknowledged { revision }, .. } => Some(revision.0),
            MetadataAct::Write { .. } | MetadataAct::Read { .. } => None,
        });
        last.take(100).max().unwrap_or(0)
    }

    /// Returns a copy of the history so far, without in-flight operations.
    pub fn snapshot(&self) -> History {
        self.history().clone()
    }
}

impl HistoryRecorder for Recorder {
    fn event(&self) -> Event {
        let mut history = self.history();
        history.events += 1;
        history.events
    }

    fn metadata(&self, op: MetadataOp) {
        let mut history = self.history();
        *history.counts.entry(kind_of(&op.act)).or_default() += 1;
        if let MetadataAct::Write { outcome: WriteOutcome::Acknowledged { .. }, .. } = op.act
            && let Some(gap) = history.gaps.acknowledged(Instant::now())
        {
            self.trace.log(&format!("no write was acknowledged for {gap:?}"));
        }
        history.metadata.push(op);
    }

    /// Retains only the first few violations of each rule.
    fn violation(&self, rule: &'static str, detail: String) {
        let time = self.trace.log(&format!("VIOLATION {rule}: {detail}"));
        let detail = format!("at {time}: {detail}");
        eprintln!("VIOLATION  {rule}: {detail}");
        let mut history = self.history();
        if history.violations.iter().filter(|known| known.rule == rule).count() < MAX_RETAINED_PER_RULE {
            history.violations.push(Violation { rule, detail });
        }
    }
}

fn kind_of(act: &MetadataAct) -> (&'static str, &'static str) {
    match act {
        MetadataAct::Write { outcome, if_match, .. } => {
            let kind = if if_match.is_some() { "compare-and-set" } else { "write" };
            let outcome = match outcome {
                WriteOutcome::Acknowledged { .. } => "acknowledged",
                WriteOutcome::Refused { .. } => "rejected",
                WriteOutcome::Unknown => "unknown",
                WriteOutcome::NotDone => "not applied",
            };
            (kind, outcome)
        }
        MetadataAct::Read { consistency, answer: response } => {
            let kind = match consistency {
                Consistency::Linearizable => "linearizable read",
                Consistency::Stale => "stale read",
            };
            (kind, if response.is_some() { "succeeded" } else { "failed" })
        }
    }
}

fn outcome_of_data(act: &DataAct) -> &'static str {
    match act {
        DataAct::Write { outcome: DataWriteOutcome::Acknowledged { .. }, .. } => "acknowledged",
        DataAct::Write { outcome: DataWriteOutcome::Unknown, .. } => "unknown",
        DataAct::Write { outcome: DataWriteOutcome::NotDone, .. } => "not applied",
        DataAct::Read(Some(_)) => "succeeded",
        DataAct::Read(None) => "failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_that_overlaps_a_fault_is_attributed_to_it() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut gaps = Gaps::default();
        gaps.acknowledged(at(0));
        gaps.acknowledged(at(30));
        gaps.fault_started();
        gaps.acknowledged(at(500));
        gaps.recovered(at(510));
        gaps.acknowledged(at(530));
        gaps.acknowledged(at(570));
        assert_eq!(
            (gaps.without_faults, gaps.with_faults),
            (Duration::from_millis(40), Duration::from_millis(470))
        );
    }
}
