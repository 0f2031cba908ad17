//! Sends a data node's reports to the control nodes. The reports wait in a bounded queue, and go out in batches, one request at a
//! time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ruvector_cluster_protocol::control::{Backoff, ControlClient};
use ruvector_cluster_protocol::ids::Incarnation;
use ruvector_cluster_protocol::wire::{Report, ReportResult, ReportsRequest, ReportsResponse};
use tokio::sync::mpsc;

use super::{AgentError, Session, SessionEnd, is_unknown};

/// The maximum number of reports in one request. Control nodes accept up to 1,000 changes in one command.
const MAX_BATCH: usize = 500;

/// The queue's capacity. If the queue is full, the host repeats the report later.
const MAX_QUEUED: usize = 8_192;

/// The result code of each report in a batch that was rejected as a whole.
pub(crate) const OUTCOME_UNKNOWN: &str = "outcome_unknown";

#[derive(Debug)]
struct Queued {
    incarnation: Incarnation,
    tag: u64,
    report: Report,
}

/// The sending end of the queue, for the host. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Reporter {
    queue: mpsc::Sender<Queued>,
}

impl Reporter {
    /// Queues a report for the session of `incarnation`. Its result is delivered with `tag`. A report of an older session is
    /// dropped unsent. Returns whether the report was queued; if not, the host has to repeat it.
    pub fn send(&self, incarnation: Incarnation, tag: u64, report: Report) -> bool {
        self.queue.try_send(Queued { incarnation, tag, report }).is_ok()
    }
}

/// The receiving end of the queue, for the agent.
#[derive(Debug, Default)]
pub struct Outbox {
    queue: Option<mpsc::Receiver<Queued>>,
}

impl Outbox {
    /// Creates a queue, and returns both ends.
    pub fn new() -> (Reporter, Self) {
        let (queue, receiver) = mpsc::channel(MAX_QUEUED);
        (Reporter { queue }, Self { queue: Some(receiver) })
    }

    /// Drops the reports of an earlier session.
    pub(super) fn begin(&mut self) {
        if let Some(queue) = &mut self.queue {
            while queue.try_recv().is_ok() {}
        }
    }

    /// Takes a report from the queue, with its session and its tag.
    #[cfg(test)]
    pub(crate) fn take(&mut self) -> Option<(Incarnation, u64, Report)> {
        let queued = self.queue.as_mut()?.try_recv().ok()?;
        Some((queued.incarnation, queued.tag, queued.report))
    }

    /// Waits for at least one report of the session, and returns a batch with its tags.
    async fn next_batch(&mut self, incarnation: Incarnation) -> (Vec<u64>, Vec<Report>) {
        let Some(queue) = &mut self.queue else { return std::future::pending().await };
        loop {
            let mut taken = Vec::new();
            if queue.recv_many(&mut taken, MAX_BATCH).await == 0 {
                // The host has dropped its end. The session continues without reports.
                return std::future::pending().await;
            }
            taken.retain(|queued: &Queued| queued.incarnation == incarnation);
            if !taken.is_empty() {
                return taken.into_iter().map(|queued| (queued.tag, queued.report)).unzip();
            }
        }
    }
}

impl Session<'_> {
    /// Sends reports as they are queued; ends with the session.
    pub(super) async fn send_reports(&self, outbox: &mut Outbox) -> Result<SessionEnd, AgentError> {
        loop {
            let (tags, reports) = outbox.next_batch(self.incarnation).await;
            let request = ReportsRequest { incarnation: self.incarnation, reports };
            if let Some(ended) = self.send_batch(&tags, &request).await? {
                return Ok(ended);
            }
        }
    }

    /// Retries a batch until it gets a response, since a lost report would stall a migration until its timeout.
    async fn send_batch(
        &self,
        tags: &[u64],
        request: &ReportsRequest,
    ) -> Result<Option<SessionEnd>, AgentError> {
        let call = ControlClient::reports(&self.agent.config.node, request).map_err(AgentError::Refused)?;
        let mut backoff = Backoff::new(50, 1_000);
        loop {
            match self.agent.control.send::<ReportsResponse>(&call).await {
                Ok(answered) => {
                    if request.reports.iter().any(|report| report.retired || report.lost) {
                        self.list_all.store(true, Ordering::Relaxed);
                    }
                    let results = request.reports.iter().zip(&answered.body.results);
                    for (tag, (report, result)) in tags.iter().zip(results) {
                        self.agent.host.reported(*tag, report, result).await;
                    }
                    return Ok(None);
                }
                Err(error) if is_unknown(&error) => return Ok(Some(SessionEnd::Unknown)),
                Err(error)
                    if error.status().is_some_and(|status| status < 500 && !matches!(status, 401 | 403)) =>
                {
                    tracing::error!(%error, "the control nodes rejected a batch of reports, so this node drops the batch");
                    // The host waits for a result before it sends the next report. An earlier attempt may have taken effect.
                    let result = ReportResult { accepted: false, code: Some(OUTCOME_UNKNOWN.to_owned()) };
                    for (tag, report) in tags.iter().zip(&request.reports) {
                        self.agent.host.reported(*tag, report, &result).await;
                    }
                    return Ok(None);
                }
                Err(error) => tracing::warn!(%error, "cannot send reports, retrying"),
            }
            tokio::time::sleep(Duration::from_millis(backoff.next_ms())).await;
        }
    }
}
