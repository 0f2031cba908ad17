//! Records what clients, watchers and the monitor observe, for the checkers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_check::Violation;
use ruvector_cluster_check::history::{DataOp, Event, MetadataOp, NodeRecord, Seen, WatchRecord};
use ruvector_cluster_witness::HistoryRecorder;

/// Everything that was observed in a run.
#[derive(Default)]
pub struct History {
    /// Operations on metadata.
    pub metadata: Vec<MetadataOp>,
    /// Operations on data.
    pub data: Vec<DataOp>,
    /// The watches, including those that were still open when the run ended.
    pub watches: Vec<WatchRecord>,
    /// Observations of control nodes.
    pub nodes: Vec<NodeRecord>,
    /// Violations that were detected immediately, without a checker.
    pub violations: Vec<Violation>,
    events: Event,
}

/// Records the history. Clones write to the same one.
#[derive(Clone, Default)]
pub struct Recorder(Arc<Mutex<History>>);

impl Recorder {
    fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an observation of a control node.
    pub fn node(&self, raft_id: u64, seen: Seen) {
        let at = self.event();
        self.history().nodes.push(NodeRecord { at, raft_id, seen });
    }

    /// Records a completed data operation.
    pub fn data(&self, op: DataOp) {
        self.history().data.push(op);
    }

    /// Records a finished watch.
    pub fn watch(&self, record: WatchRecord) {
        self.history().watches.push(record);
    }

    /// Whether a violation has already been recorded.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        !self.history().violations.is_empty()
    }

    /// Returns the history so far, and starts a new one.
    #[must_use]
    pub fn take(&self) -> History {
        let mut history = self.history();
        let events = history.events;
        std::mem::replace(&mut *history, History { events, ..History::default() })
    }
}

impl HistoryRecorder for Recorder {
    fn event(&self) -> Event {
        let mut history = self.history();
        history.events += 1;
        history.events
    }

    fn metadata(&self, op: MetadataOp) {
        self.history().metadata.push(op);
    }

    /// Retains only the first few violations of each rule.
    fn violation(&self, rule: &'static str, detail: String) {
        let mut history = self.history();
        if history.violations.iter().filter(|known| known.rule == rule).count() < 5 {
            history.violations.push(Violation { rule, detail });
        }
    }
}
