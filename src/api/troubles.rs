//! What is wrong with data nodes although they are alive, as far as the leader heard: a part of the cluster's health.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use ruvector_cluster_client::ids::NodeId;
use ruvector_cluster_client::wire::{CopyFault, Health, HealthReason, HealthStatus};
use serde::{Deserialize, Serialize};

use super::answer::{self, Answer};
use super::app::App;
use super::error::ApiError;
use super::limits::LARGE_BODY_LIMIT_BYTES;
use super::parameters::Params;
use super::to_leader;
use crate::leader_view::LeaderView;
use crate::metadata::Metadata;
use crate::placement::Room;

/// Most nodes, shards or links that a reason names; the rest is counted.
const MAX_NAMED: usize = 8;

/// A reason, and how bad that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trouble {
    status: HealthStatus,
    #[serde(flatten)]
    reason: HealthReason,
}

/// What the leader knows of its data nodes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LeaderReport {
    troubles: Vec<Trouble>,
    /// Nodes that said that they stop, and are not back.
    #[serde(default)]
    pub(super) stopped: Vec<NodeId>,
}

/// `GET /v1/troubles`: empty in a `stale` answer of a control node that does not lead.
pub(super) async fn list(State(app): State<Arc<App>>, params: Params) -> Answer {
    let state = app.read(&params).await?;
    answer::ok(state.revision(), &leader_report(&app, &state))
}

/// What this control node knows: nothing where it does not lead.
pub(super) fn leader_report(app: &App, state: &Metadata) -> LeaderReport {
    let of_security = super::security::reasons_of_data_nodes(app, state).into_iter();
    let of_security = of_security.map(|reason| Trouble { status: HealthStatus::Healthy, reason });
    let known = |leader_view: Arc<LeaderView>| LeaderReport {
        troubles: troubles(state, &leader_view).into_iter().chain(of_security).collect(),
        stopped: stopped(state, &leader_view),
    };
    app.leader_view().map(known).unwrap_or_default()
}

fn stopped(state: &Metadata, leader_view: &LeaderView) -> Vec<NodeId> {
    let is_last_run = |node: &NodeId, run| state.node(node).is_some_and(|row| row.incarnation == run);
    let stopped = leader_view.liveness.stopped().filter(|(node, run)| is_last_run(node, *run));
    stopped.map(|(node, _)| node.clone()).collect()
}

/// What the leader knows; nothing where that is of a build which does not say.
///
/// # Errors
/// 503 when the leader does not answer.
pub(super) async fn as_leader_knows(app: &Arc<App>) -> Result<LeaderReport, ApiError> {
    if app.leads() {
        return Ok(leader_report(app, &app.published()));
    }
    let response = to_leader::ask_leader(app, "/v1/troubles").await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(LeaderReport::default());
    }
    let bytes = axum::body::to_bytes(response.into_body(), LARGE_BODY_LIMIT_BYTES).await.unwrap_or_default();
    serde_json::from_slice(&bytes).map_err(|_| ApiError::no_leader())
}

/// Data nodes that others can't reach, and copies whose store fails; 0 where this control node does not lead.
pub(super) fn counts(app: &App) -> (u64, u64) {
    let counted = app.look(|leader_view| {
        let troubles = leader_view.liveness.troubles();
        let unreachable = troubles.reach().nodes().filter(|(_, unreached)| unreached.is_certain()).count();
        let copies = troubles.nodes().flat_map(|node| troubles.failing(node));
        (unreachable as u64, copies.filter(|(_, failing)| failing.is_certain()).count() as u64)
    });
    counted.unwrap_or_default()
}

/// Adds them to the cluster's health, the worst first.
pub(super) fn add_to(health: &mut Health, known: LeaderReport) {
    let (worst, others): (Vec<Trouble>, Vec<Trouble>) =
        known.troubles.into_iter().partition(|trouble| trouble.status == HealthStatus::Unavailable);
    let all = worst.iter().chain(&others).map(|trouble| trouble.status);
    health.status = all.fold(health.status, HealthStatus::max);
    health.reasons.splice(0..0, worst.into_iter().map(|trouble| trouble.reason));
    health.reasons.extend(others.into_iter().map(|trouble| trouble.reason));
}

/// All that is wrong, by what data nodes said. Pure.
fn troubles(state: &Metadata, leader_view: &LeaderView) -> Vec<Trouble> {
    let unserved =
        unserved(state, leader_view).map(|detail| (HealthStatus::Unavailable, "shards_not_served", detail));
    let failing = failing(state, leader_view).into_iter().map(|detail| ("copies_failing", detail));
    let unreachable = unreachable(state, leader_view).map(|detail| ("nodes_unreachable", detail));
    let links = broken_links(leader_view).map(|detail| ("links_broken", detail));
    let full = over_watermark(state, leader_view).map(|detail| ("disk_watermark", detail));
    let away = away(state, leader_view).map(|detail| ("nodes_stopped", detail));
    let degraded = away.into_iter().chain(failing).chain(unreachable).chain(links).chain(full);
    let all =
        unserved.into_iter().chain(degraded.map(|(code, detail)| (HealthStatus::Degraded, code, detail)));
    all.map(|(status, code, detail)| Trouble {
        status,
        reason: HealthReason { code: code.to_owned(), detail },
    })
    .collect()
}

/// Some of them, and how many more there are.
fn cut(all: Vec<String>, separator: &str) -> String {
    let more = all.len().saturating_sub(MAX_NAMED);
    let named = all.into_iter().take(MAX_NAMED).collect::<Vec<_>>().join(separator);
    if more > 0 { format!("{named} and {more} more") } else { named }
}

/// Shards that no copy in sync can serve now, although some are on nodes that are alive.
fn unserved(state: &Metadata, leader_view: &LeaderView) -> Option<String> {
    let has_heir = |shard| leader_view.fit_heirs(shard, |node| state.is_alive(node)).next().is_some();
    let stuck = leader_view.badly_led(state).filter(|row| !has_heir(row));
    let stuck: Vec<String> = stuck.map(|row| row.id.to_string()).collect();
    (!stuck.is_empty()).then(|| {
        format!(
            "{} shards are led by copies that can't serve, and no other copy in sync can take over: {}; the reasons below say what \
             is wrong with them",
            stuck.len(),
            cut(stuck, ", ")
        )
    })
}

/// For each cause a sentence.
fn failing(state: &Metadata, leader_view: &LeaderView) -> Vec<String> {
    let troubles = leader_view.liveness.troubles();
    let mut by_cause: BTreeMap<CopyFault, Vec<String>> = BTreeMap::new();
    for node in troubles.nodes().filter(|node| state.is_alive(node)) {
        let mut of_node: BTreeMap<CopyFault, (&str, Vec<String>)> = BTreeMap::new();
        for (shard, failing) in troubles.failing(node).filter(|(_, failing)| failing.is_certain()) {
            of_node.entry(failing.cause).or_insert((&failing.detail, Vec::new())).1.push(shard.to_string());
        }
        for (cause, (detail, shards)) in of_node {
            let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
            let text = format!("{node} (shards {}{detail})", cut(shards, ", "));
            by_cause.entry(cause).or_default().push(text);
        }
    }
    let sentence = |(cause, nodes): (CopyFault, Vec<String>)| {
        let (what, remedy) = match cause {
            CopyFault::DiskFull => (
                "data nodes without room on their disks",
                "make room there, and their copies go on by themselves; or drain them",
            ),
            CopyFault::OpenFiles => (
                "data nodes that may not open more files",
                "raise their limit (`ulimit -n`, `LimitNOFILE=`) and restart them",
            ),
            _ => (
                "data nodes that can't read or write copies",
                "their logs say more; drain those whose disk is damaged",
            ),
        };
        format!("{what}: {}; {remedy}", cut(nodes, ", "))
    };
    by_cause.into_iter().map(sentence).collect()
}

fn unreachable(state: &Metadata, leader_view: &LeaderView) -> Option<String> {
    let reach = leader_view.liveness.troubles().reach();
    let certain = reach.nodes().filter(|(_, unreached)| unreached.is_certain());
    let nodes = certain.filter_map(|(node, unreached)| {
        let by: Vec<String> =
            unreached.complaints.iter().map(|said| format!("{} {}", said.by, said.detail)).collect();
        Some(format!("{node} at {} (tried by {})", state.node(node)?.addr, cut(by, ", ")))
    });
    let nodes: Vec<String> = nodes.collect();
    (!nodes.is_empty()).then(|| {
        format!(
            "data nodes that others can't reach, though their heartbeats arrive: {}; check the address that each advertises, and \
             firewalls on the way there",
            cut(nodes, ", ")
        )
    })
}

fn broken_links(leader_view: &LeaderView) -> Option<String> {
    let disputed = leader_view.liveness.troubles().reach().disputed();
    let links: Vec<String> =
        disputed.map(|said| format!("{} does not reach {} ({})", said.by, said.of, said.detail)).collect();
    (!links.is_empty()).then(|| {
        format!(
            "links between data nodes that fail, while nothing says which end is at fault: {}; check the network between them",
            cut(links, ", ")
        )
    })
}

fn away(state: &Metadata, leader_view: &LeaderView) -> Option<String> {
    let nodes: Vec<String> = stopped(state, leader_view).into_iter().map(|node| node.to_string()).collect();
    (!nodes.is_empty()).then(|| {
        format!(
            "data nodes that were stopped, and are not back: {}; start them again before you stop others",
            cut(nodes, ", ")
        )
    })
}

fn over_watermark(state: &Metadata, leader_view: &LeaderView) -> Option<String> {
    let room = Room::of(state, leader_view, state.policy());
    let full = state.nodes().filter(|row| !row.is_down() && room.below_watermark(row) == Some(0));
    let nodes = full.map(|row| {
        let held = leader_view.nodes.get(&row.id).map_or(0, |said| said.size_bytes());
        format!("{} holds {held} of {} bytes", row.id, row.capacity_bytes.unwrap_or(0))
    });
    let nodes: Vec<String> = nodes.collect();
    (!nodes.is_empty()).then(|| {
        format!(
            "data nodes that take no copies, since they are over their disk watermark ({} of `capacity_bytes`): {}; add data nodes, or \
             disks and `capacity_bytes`",
            state.policy().disk_watermark,
            cut(nodes, ", ")
        )
    })
}

#[cfg(test)]
mod tests;
