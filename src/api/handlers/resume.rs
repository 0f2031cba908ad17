//! `POST /v1/cluster/resume`: lets a cluster that was restored from a backup serve again. An operator calls this endpoint to
//! confirm that the data nodes are back.

pub(crate) mod recovery;

use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::security::TokenInfo;
use ruvector_cluster_protocol::wire::{CollectionRecord, ResumeResponse};
use ruvector_cluster_raft::Leadership;

use crate::api::app::App;
use crate::api::error::{HttpError, bootstrapped};
use crate::api::extract::Write;
use crate::api::handlers::health::self_report;
use crate::api::handlers::members;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::resume::{
    MAX_LISTED, ResumeOptions, Survey, nodes_to_stop, plan_batches, rejection,
};
use crate::engine::coordinator::ResumePlan;
use crate::engine::health::issue::Issue;
use crate::engine::health::restore;
use crate::engine::metadata::{Choice, Command, Metadata};

/// The response to a resume.
#[derive(serde::Serialize, schemars::JsonSchema)]
#[schemars(rename = "Resumed")]
pub(crate) struct Resumed {
    #[serde(flatten)]
    body: ResumeResponse,
    /// The valid tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tokens: Vec<TokenInfo>,
    /// The resume needs `keep_tokens`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    tokens_unconfirmed: bool,
    /// Why control nodes reject data nodes, with the remedies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    refusals: Vec<Finding>,
    /// In a dry run after the resume: the number of shards whose primary does not serve yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    not_serving: Option<u64>,
    /// The missing and excluded data nodes, which may still serve the original cluster. Stop them before you resume without
    /// them: the writes that they acknowledge are lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    must_stop: Vec<NodeId>,
    /// In a dry run before the resume: the number of full copies of `default` above the replication factor, which the resume drops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    surplus_copies: Option<u64>,
    /// In a dry run before the resume: the first 100 named collections that have shards without a full copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unheld_collections: Vec<CollectionRecord>,
    /// What the resume takes from the data nodes' records of collections: a sentence for each collection that differs from the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    collections: Vec<String>,
    /// The first 100 collections whose placement rules may need a label, zone or rack that the restore has lost, a sentence each. If
    /// there are any, the resume pauses rebalancing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    doubtful_rules: Vec<String>,
}

/// Chooses each shard's primary from the data nodes' reports, and ends the suspension. Does nothing if the cluster is not
/// suspended.
///
/// A large cluster needs several commands. Nothing is served until the last one, so an interrupted resume is retried as a whole.
/// A retry under the same key gets the same revision and empty lists. A rejection is not recorded under the key, since later
/// reports may resolve it.
pub(crate) async fn resume(State(app): State<Arc<App>>, write: Write<ResumeOptions>) -> HandlerResult {
    let (state, options) = (app.linearizable_state().await?, write.body);
    if let Some((revision, _)) = App::recorded_outcome(&state, write.key.as_ref())? {
        return ok(response(&state, revision, &ResumePlan::default())?);
    }
    if !state.is_suspended() && (options.dry_run || write.key.is_none()) {
        let not_serving = options.dry_run.then(|| count_not_serving(&app, &state)).transpose()?;
        return ok(Resumed { not_serving, ..response(&state, state.revision(), &ResumePlan::default())? });
    }
    // If the cluster is not suspended, the command is a no-op that only records the idempotency key.
    let (mut fence, mut plan, mut collections) = (None, ResumePlan::default(), Vec::new());
    let mut doubtful_rules = Vec::new();
    if state.is_suspended() {
        let (leadership, survey) = survey(&app, &state, &options).await?;
        collections = survey.collection_changes(state.revision());
        doubtful_rules.clone_from(&survey.doubtful_rules);
        if options.dry_run {
            return ok(Resumed {
                unheld_collections: survey.unheld_collections(),
                surplus_copies: Some(survey.count_surplus()).filter(|count| *count > 0),
                collections,
                doubtful_rules,
                refusals: survey.refusals.iter().map(Issue::render).collect(),
                ..response(&state, state.revision(), &survey.plan)?
            });
        }
        if let Some(command) = survey.plan_before_refusal(&options) {
            app.propose_fenced(&write.caller, None, Some(leadership), command).await?;
        }
        if let Some(rejection) = rejection(&app.published(), &survey.plan, &options) {
            return Err(rejection.into());
        }
        for command in survey.plan_preparation(&state) {
            app.propose_fenced(&write.caller, None, Some(leadership), command).await?;
        }
        (fence, plan) = (Some(leadership), survey.plan);
    }
    let (mut key, mut revision) = (write.key, state.revision());
    for batch in plan_batches(&plan, &options) {
        let key = if batch.last { key.take() } else { None };
        (revision, _) = app.propose_fenced(&write.caller, key, fence, Command::Resume(batch)).await?;
    }
    ok(Resumed { collections, doubtful_rules, ..response(&app.published(), revision, &plan)? })
}

/// Returns what a resume would do now, and the leadership under which that holds.
async fn survey(
    app: &App,
    state: &Metadata,
    options: &ResumeOptions,
) -> Result<(Leadership, Survey), HttpError> {
    // Query all members, since a rejected data node may have contacted only one follower.
    let reports = self_report::collect(app, &members::members(app), &[]).await;
    let refusals = restore::refusals(reports.into_iter().flatten().flat_map(|report| report.findings));
    let (leadership, leader_view) = app.coordinator.fenced_view().ok_or_else(HttpError::no_leader)?;
    let (leader_view, returns) = (Arc::unwrap_or_clone(leader_view), recovery::returns(app, state));
    // After the view, so that these are at least as new.
    let collections = app.coordinator.collection_reports();
    Ok((leadership, Survey::new(state, (leader_view, &collections), &returns, refusals, options)))
}

fn count_not_serving(app: &App, state: &Metadata) -> Result<u64, HttpError> {
    let leader_view = app.leader_view().ok_or_else(HttpError::no_leader)?;
    Ok(recovery::returns(app, state).count_not_serving(state, &leader_view))
}

fn ok(response: Resumed) -> HandlerResult {
    response::ok(response.body.revision, &response)
}

fn response(state: &Metadata, revision: Revision, plan: &ResumePlan) -> Result<Resumed, HttpError> {
    let led = plan.choices.iter().filter(|choice| matches!(choice, Choice::Lead { .. })).count();
    let body = ResumeResponse {
        suspended: state.is_suspended(),
        generation: bootstrapped(state)?.generation,
        revision,
        heard: plan.heard.iter().map(|heard| heard.node.clone()).collect(),
        missing: plan.missing.clone(),
        led: led as u64,
        unheld: plan.unheld.iter().take(MAX_LISTED).copied().collect(),
        unheld_total: plan.unheld.len() as u64,
    };
    let tokens = state.security().tokens().map(|token| super::tokens::details(state, token)).collect();
    let tokens_unconfirmed = state.has_unconfirmed_tokens();
    Ok(Resumed {
        body,
        tokens,
        tokens_unconfirmed,
        refusals: Vec::new(),
        not_serving: None,
        surplus_copies: None,
        unheld_collections: Vec::new(),
        collections: Vec::new(),
        doubtful_rules: Vec::new(),
        must_stop: nodes_to_stop(plan),
    })
}
