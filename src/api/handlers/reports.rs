//! `POST /v1/nodes/{id}/reports`: receives a data node's reports about its assignments, and proposes the reports to Raft as a
//! command.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use ruvector_cluster_protocol::wire::Report;
use schemars::JsonSchema;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{Extract, Incoming, Write};
use crate::api::limits::LARGE_PARSED_LIMIT_BYTES;
use crate::api::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::reports::{Batch, ExplainedResult, is_progress_only, plan_reports};
use crate::engine::coordinator::minority::must_wait;
use crate::engine::metadata::{Answer, MAX_BATCH};

/// The most reports in a request, including progress reports: one for each migration that a policy can allow.
const MAX_REPORTS: usize = 100_000;
/// The maximum number of unknown fields that a result lists, and the maximum length of each name.
const MAX_IGNORED: usize = 16;
const MAX_NAME_CHARS: usize = 128;
/// How often a held proposal is checked. Writes wait this much longer after a replica has crashed.
const HOLD_POLL: Duration = Duration::from_millis(10);

/// `POST /v1/nodes/{id}/reports`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReportsRequest {
    /// From the registration.
    incarnation: Incarnation,
    /// Each report is accepted or rejected independently.
    #[schemars(with = "Vec<Report>")]
    reports: Reports,
}

/// A write with a large body, and the bytes of that.
pub(crate) struct ReportsWrite(Write<ReportsRequest>, usize);

impl Extract for ReportsWrite {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        let write = Write::parse(request.parts, &request.caller, &request.body, LARGE_PARSED_LIMIT_BYTES)?;
        Ok(Self(write, request.body.len()))
    }
}

/// The reports of a request, as far as they are within the limits.
#[derive(Default)]
struct Reports {
    reports: Vec<Report>,
    /// The names of each report's unknown fields.
    unknown: Vec<Vec<String>>,
    is_truncated: bool,
}

impl<'de> Deserialize<'de> for Reports {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for Reports {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        let mut proposed = 0;
        while let Some(ParsedReport(report, unknown)) = elements.next_element()? {
            proposed += usize::from(!is_progress_only(&report));
            if proposed > MAX_BATCH || self.reports.len() == MAX_REPORTS {
                return IgnoredAny.visit_seq(elements).map(|_| Self { is_truncated: true, ..self });
            }
            self.reports.push(report);
            self.unknown.push(unknown);
        }
        Ok(self)
    }
}

/// A report with the names of its unknown fields.
struct ParsedReport(Report, Vec<String>);

impl<'de> Deserialize<'de> for ParsedReport {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut unknown = Vec::new();
        let report = serde_ignored::deserialize(deserializer, |path| {
            if unknown.len() < MAX_IGNORED {
                // serde_ignored writes `?` for the inside of an `Option`.
                unknown.push(path.to_string().replace(".?", "").chars().take(MAX_NAME_CHARS).collect());
            }
        })?;
        Ok(Self(report, unknown))
    }
}

/// The response to reports.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ReportsResponse {
    /// The revision of the map.
    revision: Revision,
    /// In the order of the reports.
    results: Vec<ExplainedResult>,
    /// Unknown fields of the request, outside of its reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// `POST /v1/nodes/{id}/reports`.
pub(crate) async fn report(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    ReportsWrite(write, bytes): ReportsWrite,
) -> HandlerResult {
    let id = node_id(&id)?;
    let ReportsRequest { incarnation, reports: Reports { reports, unknown, is_truncated } } = write.body;
    if is_truncated {
        return Err(HttpError::invalid(format!(
            "too many reports for one request: at most {MAX_BATCH}, or {MAX_REPORTS} with those that only report progress"
        )));
    }
    hold_minority_proposals(&app, &id, &reports).await;
    let _turn = app.limits.turn_for_reports(bytes).await;
    let before = app.published();
    // With an idempotency key the state machine decides, because it knows whether this is a retry.
    if before.node(&id).is_none() && write.key.is_none() {
        return Err(HttpError::not_found(format!("data node {id}")));
    }
    // A retry is not proposed again.
    let recorded = App::recorded_outcome(&before, write.key.as_ref())?;
    let is_retry = recorded.is_some();
    let (revision, answer) = match (plan_reports(&id, incarnation, &reports), recorded) {
        (None, _) => (before.revision(), Answer::Reported { results: Vec::new() }),
        (Some(_), Some(outcome)) => outcome,
        (Some(command), None) => app.propose_for(&write.caller.or_node(&id), write.key, command).await?,
    };
    let Answer::Reported { results: committed } = answer else {
        return Err(HttpError::unexpected("a list of reports"));
    };
    let after = app.published();
    let batch = Batch { node: &id, incarnation, before: &before, after: &after, is_retry };
    let results = batch.results(&reports, committed).ok_or_else(|| {
        HttpError::new(
            ErrorCode::Internal,
            "the state machine returned no result for a report; this is a bug",
        )
    })?;
    app.coordinator.observe_reports(&id, &reports, &results);
    let results = batch.explain_all(&reports, results, unknown);
    let ignored = write.ignored.into_iter().filter(|path| !path.starts_with("reports.")).collect();
    response::ok(revision, &ReportsResponse { revision, results, ignored })
}

/// Waits while the leader finds out whether `node` is cut off, if it proposes to drop most copies of a shard.
async fn hold_minority_proposals(app: &App, node: &NodeId, reports: &[Report]) {
    let arrived_ms = app.coordinator.now().boot_ms;
    let any_must_wait = |view: &_| {
        let (state, times) = (app.published(), (arrived_ms, app.coordinator.now().boot_ms));
        reports.iter().take(MAX_BATCH).any(|report| must_wait(&state, view, (node, report), times))
    };
    while app.coordinator.with_leader_view(any_must_wait) == Some(true) {
        tokio::time::sleep(HOLD_POLL).await;
    }
}
