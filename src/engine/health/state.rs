//! Finds the health problems that any control node can derive from the replicated state, such as down nodes and unavailable
//! shards.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy, Unavailable};
use ruvector_cluster_protocol::wire::Intent;
use ruvector_cluster_protocol::wire::operator::HealthReport;

use super::blockers::Blockers;
use super::cluster::ControlCluster;
use super::code::Code;
use super::decisions::{self, Decision};
use super::issue::{Assessment, Issue};
use super::starts::Starts;
use super::targets::Targets;
use super::{Remedy, collections, control_nodes, control_zones, min_in_sync, pools, shards};
use crate::engine::leader_view::HeardOf;
use crate::engine::metadata::{ChangedPlace, Metadata, NodeRow, Pool};
use crate::engine::text::{MAX_NAMED, some};

/// Assesses health from the state, the control nodes' last contacts and local gossip. `findings` and `targets` come from
/// the leader. Causes are listed before the shards that they affect.
pub(super) fn assess(
    state: &Metadata,
    control: &ControlCluster<'_>,
    heard_of: &HeardOf,
    findings: Vec<Issue>,
    targets: &Targets,
    log_ms: u64,
) -> Assessment {
    // A suspended cluster's verdicts date from its backup.
    let down: Vec<&NodeRow> = state.nodes().filter(|row| row.is_down() && !state.is_suspended()).collect();
    let leader = control.leader.as_ref().ok();
    let gone = control_nodes::out_of_contact(leader, control.members);
    let mut summary = HealthReport::default();
    summary.total_nodes = state.num_nodes() as u64;
    summary.healthy_nodes = summary.total_nodes.saturating_sub(down.len() as u64);
    if state.is_suspended() {
        summary.healthy_nodes = count_returned(state, &findings);
    }
    summary.shards = state.shard_counts();
    summary.leader = leader.cloned();
    let mut health = Assessment { summary, issues: Vec::new() };
    health.extend(not_serving(state));
    let blockers = &Blockers::new(state, targets, &findings);
    let mut starts = BTreeMap::new();
    for (pool, mut down) in pools::group(state, down) {
        let starting = Starts::take_from(&mut down, state, log_ms);
        health.extend(nodes_down(state, pool, &down, blockers));
        health.extend(starting.findings(state, pool, blockers));
        health.extend(alive_by_gossip(&down, heard_of, blockers));
        starts.insert(pool, starting);
    }
    health.extend(findings);
    let of_shards = min_in_sync::below(blockers).into_iter().chain(shards::findings(blockers));
    health.extend(of_shards.map(|finding| match starts.get(&finding.pool) {
        Some(starting) => starting.qualify(finding),
        None => finding,
    }));
    health.extend(collections::findings::from_state(blockers));
    health.extend(super::preferences::findings(state, log_ms));
    health.extend(super::drains::unexpected(state));
    health.extend(super::brought::unused(state));
    health.extend(without_quorum_unset(state));
    health
        .extend(state.changed_places(log_ms, MAX_NAMED).iter().map(|change| changed_location(state, change)));
    // A control node may have the name of a data node, so these steps precede the findings about control nodes.
    health.issues.iter_mut().for_each(|finding| pools::excuse_dropped(state, finding));
    health.issues.sort_by_key(|finding| Reverse(finding.status));
    if state.nodes().any(|row| row.intent == Intent::Maintenance) && !state.is_suspended() {
        health.issues.iter_mut().for_each(|finding| decisions::attribute(state, finding));
    }
    health.extend(control_zones::maintenances(state, control.members, &gone));
    let planned = control_zones::in_maintenance(state, control.members);
    let failed: Vec<_> = gone.into_iter().filter(|member| !planned.contains(member)).collect();
    health.extend(control_nodes::gone(&failed, control.links));
    health.extend(control.links.slow());
    health.extend(decisions::notices(state));
    health
}

/// Returns how many data nodes of a suspended cluster have returned, according to the leader's findings. Returns 0 without those
/// findings.
fn count_returned(state: &Metadata, findings: &[Issue]) -> u64 {
    let progress = findings
        .iter()
        .find(|finding| finding.code == Code::DataNodesMissing || finding.code == Code::DataNodesBack);
    let Some(progress) = progress else { return 0 };
    let missing = progress.nodes.iter().filter(|node| state.node(node).is_some()).count();
    state.num_nodes().saturating_sub(missing) as u64
}

fn not_serving(state: &Metadata) -> Option<Issue> {
    if state.founded().is_none() {
        return Some(control_nodes::bootstrapping(
            Code::NotFounded,
            "the cluster is not bootstrapped yet".to_owned(),
        ));
    }
    let detail = format!(
        "the cluster was restored from a backup of revision {}: nothing is served until all known data nodes ({}) have returned \
         and you resume the cluster",
        state.restored().filter(|restored| restored.suspended)?.backup_revision,
        state.num_nodes()
    );
    let advice = "Check which nodes are missing. When all have returned, run this without --dry-run";
    Some(Issue::new(Code::Suspended, Unavailable, detail).remedy(advice, Remedy::PreviewResume))
}

fn nodes_down(state: &Metadata, pool: Pool, down: &[&NodeRow], blockers: &Blockers<'_>) -> Option<Issue> {
    down.first()?;
    // The lists are bounded, so the nodes that matter come first.
    let mut down = down.to_vec();
    down.sort_by_key(|row| (state.copies_of(&row.id) == 0, row.intent == Intent::Drained));
    let names = some(down.iter().map(|row| &row.id));
    let are_drained = down.iter().all(|row| row.intent == Intent::Drained);
    let status = if are_drained { Healthy } else { Degraded };
    let finding = Issue::new(
        Code::NodesDown,
        status,
        format!("data nodes down: {names}{}", pools::naming(state, pool)),
    );
    let finding = finding.about(down.iter().map(|row| &row.id));
    let start = how_to_return(state, pool, &down);
    let remove = |finding: Issue, advice: &str| match down.len() {
        ..=MAX_NAMED => finding.remedy_for_nodes(advice, Remedy::RemoveNodes),
        _ => finding.remedy(advice, Remedy::RemoveDeadNodes),
    };
    let is_expected_back = down.iter().any(|row| row.intent == Intent::Maintenance);
    let has_only_brought = |row: &&NodeRow| state.copies_of(&row.id) == 0 && state.holds_data(&row.id);
    Some(if are_drained {
        remove(finding, "They are drained. Unless they will come back")
    } else if !is_expected_back && !down.iter().any(|row| state.holds_data(&row.id)) {
        remove(finding, &format!("{start}. They hold no copies; if they are permanently lost"))
    } else if pools::has_unavailable(state, pool) || down.iter().any(has_only_brought) {
        finding.remedy(&format!("{start}. Then"), Remedy::WaitUntilHealthy)
    } else {
        finding.drain(&start, blockers)
    })
}

/// Says what to do about down nodes. Those that the operator was free to stop need no diagnosis.
fn how_to_return(state: &Metadata, pool: Pool, down: &[&NodeRow]) -> String {
    let failed: Vec<&NodeRow> =
        down.iter().copied().filter(|row| !decisions::may_be_away(state, &row.id)).collect();
    if failed.len() < down.len() && failed.iter().all(|row| row.intent == Intent::Drained) {
        return "Start the nodes in maintenance again once your work is done".to_owned();
    }
    let addresses = some(failed.iter().map(|row| format!("{} at {}", row.id, row.addr)));
    match pool.collection() {
        Some(_) => {
            let check = format!(
                "Check that the servers {addresses} run and poll their sidecars, and that those reach the control nodes"
            );
            format!("{check}.{}", pools::how_to_start(state, pool)).trim_end_matches('.').to_owned()
        }
        None if failed.len() == 1 => {
            format!("Check the network of {addresses}, or start or resume it if it has stopped")
        }
        None => format!("Check the network of {addresses}, or start or resume them if they have stopped"),
    }
}

fn alive_by_gossip(down: &[&NodeRow], heard_of: &HeardOf, blockers: &Blockers<'_>) -> Option<Issue> {
    let alive: Vec<&NodeId> = down
        .iter()
        .filter(|row| row.intent != Intent::Drained && heard_of.has(row))
        .map(|row| &row.id)
        .collect();
    alive.first()?;
    let detail = format!(
        "the leader gets no heartbeats from data nodes that are alive according to gossip: {}; their copies are not rebuilt \
         meanwhile",
        some(&alive)
    );
    let advice = "After a crash this clears within seconds. Otherwise repair their connection to the control nodes. Their logs say \
                  why it fails, for example for a certificate";
    Some(Issue::new(Code::HeardByOthers, Degraded, detail).about(alive).drain(advice, blockers))
}

/// Tells the operator of an upgraded cluster about `without_quorum`, once the setting would affect a data node.
fn without_quorum_unset(state: &Metadata) -> Option<Issue> {
    if state.is_without_quorum_set()
        || !state.nodes().any(|row| control_nodes::may_serve_without_quorum(state, &row.id))
    {
        return None;
    }
    let detail = "data nodes stop serving when the control cluster loses its quorum, because nobody has set `without_quorum`";
    let advice = "With `serve` they keep serving, but you must stop cut-off nodes yourself before you accept a loss of data, and \
                  such nodes don't learn of revoked tokens. Setting `stop` also ends this notice. To keep serving";
    let finding = Issue::new(Code::WithoutQuorumUnset, Healthy, detail.to_owned());
    Some(finding.remedy(advice, Remedy::ServeWithoutQuorum))
}

fn changed_location(state: &Metadata, change: &ChangedPlace<'_>) -> Issue {
    let finding = Issue::new(Code::PlaceChanged, Healthy, change.detail()).about([change.node]);
    if !change.is_unconfirmed {
        let finding = finding.remedy("The copies move automatically", Remedy::ListActiveMigrations);
        return finding.held_by(state, "", Decision::pause(state));
    }
    let advice = "If that is intended, confirm the new location with `nodes set`. Otherwise correct the node's \
                  options and restore its location";
    let before = |field| Some(change.event.change(field)?.0.to_owned());
    finding.remedy(
        advice,
        Remedy::SetLocation { node: change.node.clone(), zone: before("zone"), rack: before("rack") },
    )
}
