//! Records what clients, watchers and the monitor observe, for the checkers in `verify/check/` and for the summary.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_check::Violation;
use ruvector_cluster_check::history::{
    Consistency, DataAct, DataOp, DataWriteOutcome, Event, MetadataAct, MetadataOp, NodeRecord, Seen,
    WatchRecord, WriteOutcome,
};
use ruvector_cluster_witness::TakesDown;
use tokio::time::Instant;

/// A gap between acknowledged writes is logged to the trace if it is at least this long.
const LONG: Duration = Duration::from_secs(1);
/// Maximum number of violations retained per rule.
const MAX_RETAINED_PER_RULE: usize = 5;

/// Everything that was observed in a run.
#[derive(Clone, Default)]
pub(crate) struct History {
    pub(crate) metadata: Vec<MetadataOp>,
    pub(crate) watches: Vec<WatchRecord>,
    pub(crate) nodes: Vec<NodeRecord>,
    /// The operations of data clients, if data nodes run as processes.
    pub(crate) data: Vec<DataOp>,
    /// Violations that were detected immediately, without a checker.
    pub(crate) violations: Vec<Violation>,
    /// The last event's number.
    pub(crate) events: Event,
    /// Operations by kind and outcome.
    pub(crate) counts: BTreeMap<(&'static str, &'static str), u64>,
    pub(crate) gaps: Gaps,
}

/// The longest gaps between acknowledged writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gaps {
    last: Option<Instant>,
    is_disturbed: bool,
    calm_since: Option<Instant>,
    /// The longest gap that overlapped a fault or the recovery from it.
    pub(crate) disturbed: Duration,
    /// The longest gap without a fault.
    pub(crate) calm: Duration,
}

impl History {
    /// Writes the history to `dir`, for the analysis of a failure.
    pub(crate) fn keep(&self, dir: &Path) -> std::io::Result<()> {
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
        let touched = self.is_disturbed || self.calm_since.is_some_and(|since| since >= last);
        let longest = if touched { &mut self.disturbed } else { &mut self.calm };
        *longest = gap.max(*longest);
        (gap >= LONG).then_some(gap)
    }

    fn disturbed(&mut self, on: bool, now: Instant) {
        self.is_disturbed = on;
        if !on {
            self.calm_since = Some(now);
        }
    }
}

/// A log of all actions with their times, where the analysis of a failure begins. Clones write to the same file.
#[derive(Clone)]
pub(crate) struct Trace {
    begun: Instant,
    file: Option<Arc<Mutex<File>>>,
}

impl Default for Trace {
    /// Creates a trace that discards its lines.
    fn default() -> Self {
        Self { begun: Instant::now(), file: None }
    }
}

impl Trace {
    /// Creates `file` and traces to it.
    pub(crate) fn to(file: &Path) -> std::io::Result<Self> {
        let file = Some(Arc::new(Mutex::new(File::create(file)?)));
        Ok(Self { begun: Instant::now(), file })
    }

    /// Writes a line, and returns the formatted time since the run began.
    pub(crate) fn note(&self, what: &str) -> String {
        let time = format!("{:.3} s", self.begun.elapsed().as_secs_f64());
        if let Some(file) = &self.file {
            let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
            // A failure to write the trace should not end the run.
            writeln!(file, "{time}  {what}").ok();
        }
        time
    }
}

/// Records the history. Clones write to the same one.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    history: Arc<Mutex<History>>,
    trace: Trace,
}

impl Recorder {
    /// Creates a recorder that also writes a human-readable trace.
    pub(crate) fn new(trace: Trace) -> Self {
        Self { trace, ..Self::default() }
    }

    pub(crate) fn trace(&self) -> Trace {
        self.trace.clone()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an observation of a control node.
    pub(crate) fn node(&self, raft_id: u64, seen: Seen) {
        let at = self.event();
        self.history().nodes.push(NodeRecord { at, raft_id, seen });
    }

    /// Records a completed operation on a point.
    pub(crate) fn data(&self, op: DataOp) {
        let mut history = self.history();
        *history.counts.entry(kind_of_data(&op.act)).or_default() += 1;
        history.data.push(op);
    }

    /// Replaces the records of the watches.
    pub(crate) fn watches(&self, records: Vec<WatchRecord>) {
        self.history().watches = records;
    }

    /// Records that a fault has started, or that the cluster has recovered.
    pub(crate) fn disturbed(&self, on: bool) {
        self.history().gaps.disturbed(on, Instant::now());
    }

    /// Records that the clients have paused, so that the pause does not count as a gap.
    pub(crate) fn clients_paused(&self) {
        self.history().gaps.last = None;
    }

    /// Whether a violation has already been recorded.
    pub(crate) fn has_violation(&self) -> bool {
        !self.history().violations.is_empty()
    }

    /// Counts the completed operations.
    pub(crate) fn operations(&self) -> u64 {
        self.history().counts.values().sum()
    }

    /// Returns the highest revision of an acknowledged write.
    pub(crate) fn acknowledged(&self) -> u64 {
        let history = self.history();
        // Only concurrent writes can be recorded out of order, so the highest revision is among the last few.
        let last = history.metadata.iter().rev().filter_map(|op| match &op.act {
            MetadataAct::Write { outcome: WriteOutcome::Acknowledged { revision }, .. } => Some(revision.0),
            MetadataAct::Write { .. } | MetadataAct::Read { .. } => None,
        });
        last.take(100).max().unwrap_or(0)
    }

    /// Returns a copy of the history so far, without in-flight operations.
    pub(crate) fn so_far(&self) -> History {
        self.history().clone()
    }
}

impl TakesDown for Recorder {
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
            self.trace.note(&format!("no write was acknowledged for {gap:?}"));
        }
        history.metadata.push(op);
    }

    /// Retains only the first few violations of each rule.
    fn violation(&self, rule: &'static str, detail: String) {
        let time = self.trace.note(&format!("VIOLATION {rule}: {detail}"));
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

fn kind_of_data(act: &DataAct) -> (&'static str, &'static str) {
    match act {
        DataAct::Write { outcome, .. } => {
            let outcome = match outcome {
                DataWriteOutcome::Acknowledged { .. } => "acknowledged",
                DataWriteOutcome::Unknown => "unknown",
                DataWriteOutcome::NotDone => "not applied",
            };
            ("vector write", outcome)
        }
        DataAct::Read(response) => ("vector read", if response.is_some() { "succeeded" } else { "failed" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_counts_as_disturbed_when_a_fault_touches_it() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut gaps = Gaps::default();
        gaps.acknowledged(at(0));
        gaps.acknowledged(at(30));
        gaps.disturbed(true, at(40));
        gaps.acknowledged(at(500));
        gaps.disturbed(false, at(510));
        gaps.acknowledged(at(530));
        gaps.acknowledged(at(570));
        assert_eq!((gaps.calm, gaps.disturbed), (Duration::from_millis(40), Duration::from_millis(470)));
    }
}
