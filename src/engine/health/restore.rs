//! Describes the problems that `GET /v1/health` lists after a restore from a backup. The descriptions say which data nodes have
//! not returned, which data nodes the cluster rejects, and what the operator should do next.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::Unavailable;
use ruvector_cluster_protocol::wire::security::NodeKind;

use super::Remedy;
use super::code::Code;
use super::collections::{is_active, shard_list};
use super::issue::Issue;
use super::returns::Returns;
use crate::engine::leader_view::{LeaderView, Service};
use crate::engine::metadata::Metadata;
use crate::engine::text::some;

/// The codes of [`refused`] and [`other_restore`]. The resume waits for the nodes of both findings.
const REFUSALS: [Code; 2] = [Code::DataNodesRefused, Code::OtherRestore];

/// Returns the leader's findings about a restore. `refusals` are the findings about the data nodes that the leader rejects.
pub(crate) fn findings(
    state: &Metadata,
    leader_view: &LeaderView,
    returns: &Returns,
    refusals: &[Issue],
) -> Vec<Issue> {
    if !state.is_suspended() {
        return Vec::from_iter(stale_epochs(state, leader_view));
    }
    let mut missing = returns.unregistered(state, refused_nodes(refusals));
    let away = state.nodes().filter(|row| {
        !returns.has_returned(state, leader_view, row) || returns.awaits_roster(state, &row.id)
    });
    missing.extend(away.map(|row| row.id.clone()));
    let wrong_disks = wrong_disks(state, leader_view);
    missing.extend(wrong_disks.iter().flat_map(|finding| finding.nodes.iter().cloned()));
    wrong_disks.into_iter().chain([progress(state, &Vec::from_iter(missing))]).collect()
}

/// Selects the findings that say why a control node rejects data nodes, without duplicates.
pub(crate) fn refusals(findings: impl IntoIterator<Item = Issue>) -> Vec<Issue> {
    let mut refusals: Vec<Issue> = Vec::new();
    for finding in findings {
        let is_refusal = finding.code.is_in(&REFUSALS) || finding.code == Code::ForeignDataNodes;
        if is_refusal && !refusals.iter().any(|other| other.repeats(&finding)) {
            refusals.push(finding);
        }
    }
    refusals
}

/// Returns the rejected nodes that the resume waits for.
pub(crate) fn refused_nodes(findings: &[Issue]) -> BTreeSet<NodeId> {
    let refusals = findings.iter().filter(|finding| finding.code.is_in(&REFUSALS));
    refusals.flat_map(|finding| finding.nodes.iter().cloned()).collect()
}

/// Reports the nodes that are back with an empty disk, or with one that is older than the backup.
pub(crate) fn wrong_disks(state: &Metadata, leader_view: &LeaderView) -> Option<Issue> {
    let complete = leader_view.nodes.iter().filter(|(_, last)| state.is_suspended() && last.complete);
    let wrong = complete.filter(|(node, last)| state.has_wrong_disk(node, &last.held));
    let nodes: Vec<&NodeId> = wrong.map(|(node, _)| node).collect();
    nodes.first()?;
    let detail = format!(
        "data nodes have returned with an empty disk, or with a disk that is older than the backup: {}",
        some(&nodes)
    );
    let advice = "Restart them with their up-to-date disks, which may have the latest writes. Then";
    Some(Issue::new(Code::WrongDisks, Unavailable, detail).about(nodes).remedy(advice, Remedy::PreviewResume))
}

/// Returns the leader's finding for a suspended cluster.
fn progress(state: &Metadata, missing: &[NodeId]) -> Issue {
    if missing.is_empty() {
        let detail = "all known data nodes have reported their copies".to_owned();
        return Issue::new(Code::DataNodesBack, Unavailable, detail)
            .remedy("Resume service", Remedy::ResumeCluster);
    }
    let mut detail =
        format!("data nodes that have not reported their copies since the restore: {}", some(missing));
    let joined: Vec<&NodeId> = missing.iter().filter(|node| state.node(node).is_none()).collect();
    if !joined.is_empty() {
        detail += &format!("; joined after the backup: {}", some(joined));
    }
    let advice = "Start them, with the address of a control node in --coordinators. They may have the latest writes. Then";
    Issue::new(Code::DataNodesMissing, Unavailable, detail)
        .about(missing)
        .remedy(advice, Remedy::PreviewResume)
}

/// Reports data nodes that have a certificate of the cluster's CA, but whose keys are not in the backup.
pub(crate) fn refused(state: &Metadata, nodes: &[NodeId]) -> Option<Issue> {
    nodes.first()?;
    if state.security().has_domain() {
        return Some(refused_with_external_ca(state, nodes));
    }
    let detail = format!(
        "the keys of these data nodes were signed after the backup, so the nodes are rejected: {}",
        some(nodes)
    );
    let finding = Issue::new(Code::DataNodesRefused, Unavailable, detail).about(nodes);
    Some(match nodes.iter().find(|node| state.security().key_of(node).is_some()) {
        Some(node) => finding.remedy(
            &format!("The backup has an older key of {node}. Clear that key"),
            Remedy::Rekey(node.clone()),
        ),
        None => finding.remedy(
            "Replace the file that these nodes were given as --access with the output of this command. They reload the file \
             without a restart",
            Remedy::CreateJoinToken(state.revision()),
        ),
    })
}

/// Like [`refused`], for an external CA. Its certificates need no recorded key, so neither a rekey nor a join token would help.
fn refused_with_external_ca(state: &Metadata, nodes: &[NodeId]) -> Issue {
    let detail = format!("the certificates of these data nodes are rejected: {}", some(nodes));
    let finding = Issue::new(Code::DataNodesRefused, Unavailable, detail).about(nodes);
    let removed: BTreeSet<&str> = state.removed_names().collect();
    match nodes.iter().find(|node| removed.contains(NodeKind::Data.qualified(node.as_str()).as_str())) {
        Some(node) => finding.remedy(
            &format!("{node} was removed before the backup. If it has rejoined since, accept its name again"),
            Remedy::ReadmitDataNode(node.clone()),
        ),
        None => finding.remedy(
            "Give each of them a certificate of the external CA, for a key that is not denied. Then check",
            Remedy::ShowSecurity,
        ),
    }
}

/// Reports data nodes that belong to another, apparently later, restore of this cluster.
pub(super) fn other_restore(cluster_id: &str, nodes: &[NodeId]) -> Issue {
    let detail = format!(
        "data nodes belong to another restore of this cluster: {}. That restore has the cluster id {cluster_id}, and a later \
         timestamp than this restore",
        some(nodes)
    );
    let advice = "If that restore is in use, stop this one. If its control nodes are permanently lost, adopt its data nodes";
    Issue::new(Code::OtherRestore, Unavailable, detail)
        .about(nodes)
        .remedy(advice, Remedy::Adopt(cluster_id.to_owned()))
}

/// Reports primaries that have written under a higher epoch than their shard's. They ignore their assignment.
fn stale_epochs(state: &Metadata, leader_view: &LeaderView) -> Option<Issue> {
    state.restored().filter(|restored| !restored.suspended)?;
    let service = Service::new(state, leader_view);
    let stuck = service.epochs_behind().filter(|row| is_active(state, row.id));
    let shards: Vec<_> = stuck.map(|row| row.id).collect();
    shards.first()?;
    let detail = format!(
        "shards are not serving, because their primaries have epochs from another restore: {}",
        shard_list(state, &shards)
    );
    let advice = "Save a backup and restore it. The restored cluster then starts with higher epochs";
    Some(Issue::new(Code::EpochsBehind, Unavailable, detail).remedy(advice, Remedy::ExplainRestore))
}
