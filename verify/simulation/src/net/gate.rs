//! Holds back reports of data nodes, to keep a migration in one phase until a fault has been injected.
//!
//! A held request waits at its sender, and is sent once when the gate opens. Each such request is also retained, so that it can
//! be replayed.

use std::sync::Arc;

use bytes::Bytes;
use ruvector_cluster_protocol::wire::{Report, ReportsRequest};
use tokio::sync::watch;

/// A predicate that selects the reports to hold back.
pub type Withheld = Arc<dyn Fn(&Report) -> bool + Send + Sync>;

/// A request that was held back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptReports {
    /// `/v1/nodes/{id}/reports`.
    pub path: String,
    /// The original request body.
    pub body: Bytes,
}

/// The gate. It is open while there is no rule.
pub(super) struct Gate {
    rule: watch::Sender<Option<Withheld>>,
    kept: Vec<KeptReports>,
}

impl Gate {
    pub(super) fn open() -> Self {
        Self { rule: watch::Sender::new(None), kept: Vec::new() }
    }

    pub(super) fn set(&mut self, rule: Option<Withheld>) {
        self.rule.send_replace(rule);
    }

    pub(super) fn kept(&self) -> Vec<KeptReports> {
        self.kept.clone()
    }

    pub(super) fn keep(&mut self, path: &str, body: &Bytes) {
        let kept = KeptReports { path: path.to_owned(), body: body.clone() };
        // The sender may time out and retry the same request.
        if !self.kept.contains(&kept) {
            self.kept.push(kept);
        }
    }

    /// Subscribes to the rule.
    pub(super) fn rules(&self) -> watch::Receiver<Option<Withheld>> {
        self.rule.subscribe()
    }
}

/// Whether the rule holds back any report of this request.
pub(super) fn is_withheld(rule: Option<&Withheld>, body: &Bytes) -> bool {
    let Some(rule) = rule else { return false };
    let parsed: Result<ReportsRequest, _> = serde_json::from_slice(body);
    parsed.is_ok_and(|request| request.reports.iter().any(|report| rule(report)))
}
