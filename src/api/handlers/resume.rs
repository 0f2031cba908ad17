//! `POST /v1/cluster/resume`: lets a cluster that was restored from a backup serve again. An operator calls this endpoint to
//! confirm that the data nodes are back.

pub(crate) mod arrivals;
pub(crate) mod findings;
pub(crate) mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use ruvector_cluster_protocol::hashing::Cut;
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::security::TokenInfo;
use ruvector_cluster_protocol::wire::{HeldShard, ResumeResponse};
use ruvector_cluster_raft::Leadership;

use crate::api::app::App;
use crate::api::error::{ApiError, bootstrapped};
use crate::api::extract::Write;
use crate::api::handlers::health::self_report;
use crate::api::handlers::members;
use crate::api::response::{self, HandlerResult};
use crate::coordinator::cuts_to_restore;
use crate::coordinator::{ResumePlan, plan_resume};
use crate::health::must_stop;
use crate::leader_view::LeaderView;
use crate::metadata::{
    Choice, Command, Extension, Metadata, RecoveryCommand, Rejection, RejectionCode, Resume, ShardRow,
};
use crate::metadata::{Entry, MAX_BATCH, SplitCommand, apply_entry};
use crate::text::some;

/// The maximum number of shards or nodes that a response lists.
const MAX_LISTED: usize = 100;

/// The body of `POST /v1/cluster/resume`: the client's `ResumeRequest` plus fields added since.
#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ResumeRequest")]
pub(crate) struct ResumeOptions {
    /// Returns the expected result without changing anything.
    dry_run: bool,
    /// Data nodes that will not come back. The cluster resumes without their reports.
    without: Vec<NodeId>,
    /// Resumes without the reports of any data node. Shards without a copy start empty.
    accept_data_loss: bool,
    /// Keeps the backup's tokens, although no data node could report which were revoked later.
    keep_tokens: bool,
}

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
    /// In a dry run before the resume: the number of full copies above the replication factor, which the resume drops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    surplus_copies: Option<u64>,
}

/// What a resume would do now.
struct Survey {
    leadership: Leadership,
    leader_view: LeaderView,
    /// The cuts that the backup lacks. The plan includes their shards.
    cuts: Vec<Cut>,
    plan: ResumePlan,
    refusals: Vec<Finding>,
}

/// Chooses each shard's primary from the data nodes' reports, and ends the suspension. Does nothing if the cluster is not
/// suspended.
///
/// A large cluster needs several commands. Nothing is served until the last one, so an interrupted resume is retried as a whole.
/// A retry under the same key gets the same revision and empty lists. A rejection is not recorded under the key, since later
/// reports may resolve it.
pub(crate) async fn resume(State(app): State<Arc<App>>, write: Write<ResumeOptions>) -> HandlerResult {
    let (state, options) = (app.read_linearizable().await?, write.body);
    if let Some((revision, _)) = App::recorded_outcome(&state, write.key.as_ref())? {
        return ok(response(&state, revision, &ResumePlan::default())?);
    }
    if !state.is_suspended() && (options.dry_run || write.key.is_none()) {
        let not_serving = options.dry_run.then(|| count_not_serving(&app, &state)).transpose()?;
        return ok(Resumed { not_serving, ..response(&state, state.revision(), &ResumePlan::default())? });
    }
    // If the cluster is not suspended, the command is a no-op that only records the idempotency key.
    let (mut fence, mut plan) = (None, ResumePlan::default());
    if state.is_suspended() {
        let survey = survey(&app, &state, &options).await?;
        if options.dry_run {
            return ok(Resumed {
                refusals: survey.refusals,
                surplus_copies: Some(count_surplus(&state, &survey.leader_view)).filter(|count| *count > 0),
                ..response(&state, state.revision(), &survey.plan)?
            });
        }
        if let Some(rejection) = rejection(&app.published(), &survey.plan, &options) {
            return Err(rejection.into());
        }
        let held = survey.leader_view.nodes.values().flat_map(|last| last.held.values());
        let epoch = held.map(|held| held.epoch).chain(survey.cuts.iter().map(|cut| cut.epoch)).max();
        if let Some(epoch) = epoch.filter(|epoch| *epoch >= state.epoch_floor() && state.is_recovering()) {
            let command =
                Extension::Recovery(RecoveryCommand::EpochSeen(recovery::bounded_epoch(&state, epoch)));
            app.propose_fenced(&write.caller, None, Some(survey.leadership), command).await?;
        }
        for command in restoring(&survey.cuts) {
            app.propose_fenced(&write.caller, None, Some(survey.leadership), command).await?;
        }
        (fence, plan) = (Some(survey.leadership), survey.plan);
    }
    let batches = plan.batches();
    let (mut key, mut revision) = (write.key, state.revision());
    for (number, choices) in (1..).zip(&batches) {
        let last = number == batches.len();
        let command = Command::Resume(Resume {
            heard: plan.heard.clone(),
            without: plan.without.clone(),
            accept_data_loss: options.accept_data_loss,
            choices: choices.to_vec(),
            last,
        });
        let key = if last { key.take() } else { None };
        (revision, _) = app.propose_fenced(&write.caller, key, fence, command).await?;
    }
    ok(response(&app.published(), revision, &plan)?)
}

async fn survey(app: &App, state: &Metadata, options: &ResumeOptions) -> Result<Survey, ApiError> {
    // Query all members, since a rejected data node may have contacted only one follower.
    let reports = self_report::collect(app, &members::members(app), &[]).await;
    let mut refusals: Vec<Finding> = Vec::new();
    for finding in reports.into_iter().flatten().flat_map(|report| report.findings) {
        let is_refusal = findings::REFUSALS.contains(&&*finding.code) || finding.code == "foreign_data_nodes";
        if is_refusal && !refusals.contains(&finding) {
            refusals.push(finding);
        }
    }
    let (leadership, leader_view) = app.coordinator.heard().ok_or_else(ApiError::no_leader)?;
    let mut leader_view = Arc::unwrap_or_clone(leader_view);
    let without: BTreeSet<NodeId> = options.without.iter().cloned().collect();
    // A node that has reported may have lost its key since, along with the token that authorized its signing.
    let is_keyless = |node: &NodeId| {
        state.security().key_of(node).is_none() && refusals.iter().any(|finding| finding.nodes.contains(node))
    };
    let wrong_disks = findings::wrong_disks(state, &leader_view);
    let has_wrong_disk = |node: &NodeId| wrong_disks.iter().any(|finding| finding.nodes.contains(node));
    for row in state.nodes() {
        let is_awaited = !options.accept_data_loss && !without.contains(&row.id);
        if !recovery::has_returned(app, state, &leader_view, row)
            || is_keyless(&row.id)
            || (is_awaited && (has_wrong_disk(&row.id) || recovery::awaits_roster(app, state, &row.id)))
        {
            leader_view.nodes.remove(&row.id);
        }
    }
    let (cuts, mut with_cuts) = (cuts_to_restore(state, &leader_view), state.clone());
    for (command, index) in restoring(&cuts).zip(state.revision().0 + 1..) {
        apply_entry(&mut with_cuts, index, 0, &Entry::new("coordinator", None, command));
    }
    let mut plan = plan_resume(&with_cuts, &leader_view, &without);
    for node in recovery::unregistered(app, state, &refusals) {
        if without.contains(&node) { &mut plan.without } else { &mut plan.missing }.push(node);
    }
    plan.missing.sort();
    refusals.extend(wrong_disks);
    Ok(Survey { leadership, leader_view, cuts, plan, refusals })
}

fn count_surplus(state: &Metadata, leader_view: &LeaderView) -> u64 {
    let mut copies = BTreeMap::<_, usize>::new();
    for held in leader_view.nodes.values().flat_map(|last| last.held.values()).filter(|held| !held.filling) {
        *copies.entry(held.id).or_default() += 1;
    }
    copies.values().map(|count| count.saturating_sub(state.replication_factor()) as u64).sum()
}

fn restoring(cuts: &[Cut]) -> impl Iterator<Item = Extension> {
    cuts.chunks(MAX_BATCH).map(|cuts| Extension::Split(SplitCommand::Restore(cuts.to_vec())))
}

/// Returns why the resume needs the operator's explicit consent, if it does.
fn rejection(state: &Metadata, plan: &ResumePlan, options: &ResumeOptions) -> Option<Rejection> {
    let (code, detail) = if !plan.missing.is_empty() && !options.accept_data_loss {
        let names: Vec<&str> = plan.missing.iter().take(MAX_LISTED).map(NodeId::as_str).collect();
        let detail = format!(
            "waiting for data nodes that have not reported their copies ({} in total): {}. Wait for them. If some of them \
             will not come back, list those nodes in the field `without`, or set `accept_data_loss`",
            plan.missing.len(),
            names.join(", ")
        );
        (RejectionCode::NodesMissing, must_stop::with_warning(&detail, nodes_to_stop(plan)))
    } else if !plan.unheld.is_empty() && !options.accept_data_loss {
        let shards = some(&plan.unheld);
        let detail = format!(
            "no data node has a complete, up-to-date copy of these shards: {shards}. Bring back the nodes that held these \
             shards, or set `accept_data_loss`"
        );
        (RejectionCode::LastCopy, must_stop::with_warning(&detail, nodes_to_stop(plan)))
    } else if state.has_unconfirmed_tokens() && !options.keep_tokens {
        let detail = "tokens or keys changed after the backup, and the data nodes run a version that can't report the changes. \
                      Repeat each token revocation and each rekey that was done after the backup, then set `keep_tokens`";
        (RejectionCode::Conflict, detail.to_owned())
    } else {
        return None;
    };
    Some(Rejection { code, detail })
}

/// Returns all absent nodes. The backup can't say which of them still serve, because `without_quorum` may have changed since.
fn nodes_to_stop(plan: &ResumePlan) -> Vec<NodeId> {
    plan.without.iter().chain(&plan.missing).cloned().collect()
}

/// Counts the shards whose primary is silent, has not installed the assignments of the resume, or has not opened its copy.
fn count_not_serving(app: &App, state: &Metadata) -> Result<u64, ApiError> {
    let leader_view = app.leader_view().ok_or_else(ApiError::no_leader)?;
    let resumed = state.events(Revision(0), usize::MAX).filter(|event| event.kind == "resumed").last();
    let resumed = resumed.map_or(Revision(0), |event| event.revision);
    let serves = |row: &ShardRow| {
        let primary = state.node(row.primary.as_ref()?).filter(|node| !node.is_down() && !row.lost)?;
        let last = leader_view.nodes.get(&primary.id).filter(|last| last.installed_revision >= resumed)?;
        let is_open = |held: &HeldShard| !held.begins && !held.filling && held.epoch <= row.epoch;
        // A node need not list its copies.
        let is_open = last.held.get(&row.id).map_or(last.held.is_empty(), is_open);
        Some(is_open && recovery::has_returned(app, state, &leader_view, primary))
    };
    Ok(state.shards().filter(|row| serves(row) != Some(true)).count() as u64)
}

fn ok(response: Resumed) -> HandlerResult {
    response::ok(response.body.revision, &response)
}

fn response(state: &Metadata, revision: Revision, plan: &ResumePlan) -> Result<Resumed, ApiError> {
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
    let tokens = state.security().tokens().map(super::tokens::info).collect();
    let tokens_unconfirmed = state.has_unconfirmed_tokens();
    Ok(Resumed {
        body,
        tokens,
        tokens_unconfirmed,
        refusals: Vec::new(),
        not_serving: None,
        surplus_copies: None,
        must_stop: nodes_to_stop(plan),
    })
}
