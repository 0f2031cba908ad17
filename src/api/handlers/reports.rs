//! `POST /v1/nodes/{id}/reports`: receives a data node's reports about its assignments, and proposes the reports to Raft as a
//! command.
//!
//! A report that only states how many bytes a transfer has copied is not proposed. The leader keeps that progress in memory.
//!
//! The command's outcome has only a result code for each report. The leader derives two more fields of the response from its own
//! copy of the replicated state. `detail` explains the result, and `ignored` lists those fields of the report that had no effect.

mod effect;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use ruvector_cluster_protocol::wire::{Report, ReportResult};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::api::app::App;
use crate::api::error::{ApiError, Code};
use crate::api::extract::Write;
use crate::api::extract::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::coordinator::minority::must_wait;
use crate::metadata::view::awaited;
use crate::metadata::{Answer, Command, MAX_BATCH, Metadata, Rejection, RejectionCode};
use crate::text::reword_stored;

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
    reports: Vec<ParsedReport>,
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

/// The result of one report.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReportResult")]
struct ExplainedResult {
    #[serde(flatten)]
    result: ReportResult,
    /// A human-readable reason why the report was rejected, or why all or part of it has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    /// The report's fields that are unknown or have no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// `POST /v1/nodes/{id}/reports`.
pub(crate) async fn report(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<ReportsRequest>,
) -> HandlerResult {
    let id = node_id(&id)?;
    let ReportsRequest { incarnation, reports } = write.body;
    let (reports, unknown): (Vec<_>, Vec<_>) = reports.into_iter().map(|parsed| (parsed.0, parsed.1)).unzip();
    hold_minority_proposals(&app, &id, &reports).await;
    let before = app.published();
    // With an idempotency key the state machine decides, because it knows whether this is a retry.
    if before.node(&id).is_none() && write.key.is_none() {
        return Err(ApiError::not_found(format!("data node {id}")));
    }
    let is_retry = write.key.as_ref().is_some_and(|key| before.earlier_outcome(key).is_some());
    let to_commit: Vec<Report> = reports.iter().filter(|r| !is_progress_only(r)).cloned().collect();
    let (revision, committed) = if to_commit.is_empty() {
        (before.revision(), Vec::new())
    } else {
        let caller = write.caller.or_node(&id);
        let command = Command::Reports { node: id.clone(), incarnation, reports: to_commit };
        match app.propose_for(&caller, write.key, command).await? {
            (revision, Answer::Reported { results }) => (revision, results),
            _ => return Err(ApiError::unexpected("a list of reports")),
        }
    };
    let after = app.published();
    let batch = Batch { node: &id, incarnation, before: &before, after: &after, is_retry };
    let mut committed = committed.into_iter();
    let mut results = Vec::with_capacity(reports.len());
    for report in &reports {
        results.push(if is_progress_only(report) {
            let rejection = batch.check_progress(report).err();
            ReportResult {
                accepted: rejection.is_none(),
                code: rejection.map(|why| why.code.as_str().to_owned()),
            }
        } else {
            let missing = || {
                ApiError::new(
                    Code::Internal,
                    "the state machine returned no result for a report; this is a bug",
                )
            };
            committed.next().ok_or_else(missing)?
        });
    }
    app.coordinator.observe_reports(&id, &reports, &results);
    let explain = |(index, (result, unknown)): (usize, (ReportResult, Vec<String>))| match index < MAX_BATCH {
        true => batch.explain(&reports[index], result, unknown),
        // Only the body's size limits the number of soft reports. This keeps the response in proportion to it.
        false => ExplainedResult { result, detail: None, ignored: unknown },
    };
    let results = results.into_iter().zip(unknown).enumerate().map(explain).collect();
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
    while app.coordinator.look(any_must_wait) == Some(true) {
        tokio::time::sleep(HOLD_POLL).await;
    }
}

/// Returns whether the report has nothing to commit.
fn is_progress_only(report: &Report) -> bool {
    let Report { done, error, retired, lost, in_sync_set, .. } = report;
    !done && error.is_none() && !retired && !lost && in_sync_set.is_none()
}

/// The sender of a request, and the published state before and after its proposal.
struct Batch<'a> {
    node: &'a NodeId,
    incarnation: Incarnation,
    before: &'a Metadata,
    after: &'a Metadata,
    /// The request repeats an `Idempotency-Key`, so `before` already has its effects.
    is_retry: bool,
}

impl Batch<'_> {
    /// Runs the state machine's checks on a soft report, which is never proposed.
    fn check_progress(&self, report: &Report) -> Result<(), Rejection> {
        let (state, node) = (self.before, self.node);
        let reject = |code, detail| Err(Rejection { code, detail });
        let Some(row) = state.node(node) else {
            return reject(RejectionCode::NotFound, format!("there is no node {node}"));
        };
        if row.incarnation != self.incarnation {
            let detail = format!("{node} has incarnation {}, not {}", row.incarnation, self.incarnation);
            return reject(RejectionCode::StaleIncarnation, detail);
        }
        let Some(shard) = state.shard(report.shard) else {
            return reject(RejectionCode::NotFound, format!("there is no shard {}", report.shard));
        };
        if shard.epoch != report.epoch {
            let detail = format!("shard {} is at epoch {}, not {}", shard.id, shard.epoch, report.epoch);
            return reject(RejectionCode::StaleEpoch, detail);
        }
        let Some(id) = report.migration else { return Ok(()) };
        match state.migration(id).filter(|row| row.shard == shard.id) {
            None => reject(RejectionCode::NotFound, format!("shard {} has no migration {id}", shard.id)),
            Some(row) if report.phase.is_some_and(|phase| phase != row.phase) => reject(
                RejectionCode::StalePhase,
                format!("migration {id} is in phase `{}`", row.phase.name()),
            ),
            Some(_) => Ok(()),
        }
    }

    /// Adds `detail` and `ignored` to a result. `detail` is computed from the current state, so its text may differ on a retry
    /// with the same `Idempotency-Key`.
    fn explain(&self, report: &Report, result: ReportResult, mut ignored: Vec<String>) -> ExplainedResult {
        let mut remarks = Vec::new();
        if let Some(code) = &result.code {
            remarks.push(self.rejection(report, code));
        } else if let Some((fields, why)) = effect::unused(report) {
            remarks.push(why);
            ignored.extend(fields.into_iter().map(str::to_owned));
        } else if !self.is_retry {
            remarks.extend(effect::no_progress(self.before, self.node, report));
        }
        if let Some(shard) = self.after.shard(report.shard).filter(|_| !remarks.is_empty()) {
            remarks.extend(awaited::by_shard(self.after, shard).into_iter().map(|report| report.detail));
        }
        if remarks.is_empty() && !ignored.is_empty() {
            remarks.push("the fields in `ignored` are unknown, and the rest takes effect".to_owned());
        }
        ExplainedResult { result, detail: (!remarks.is_empty()).then(|| remarks.join("; ")), ignored }
    }

    /// Finds the reason for `code` by checking the report again.
    fn rejection(&self, report: &Report, code: &str) -> String {
        let check = |state: &Metadata| match is_progress_only(report) {
            true => self.check_progress(report),
            false => state.check_report(self.node, self.incarnation, report),
        };
        let mut rejections = [self.after, self.before].into_iter().filter_map(|state| check(state).err());
        let changed =
            || "the shard has changed since the report was rejected: read the assignments again".to_owned();
        rejections
            .find(|rejection| rejection.code.as_str() == code)
            .map_or_else(changed, |rejection| reword_stored(&rejection.detail).into_owned())
    }
}
