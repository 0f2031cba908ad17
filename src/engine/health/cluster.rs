//! Assesses the whole cluster's health from three sources: the replicated state, the leader's report about the data nodes, and
//! what the control nodes report about themselves.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::operator::{DrainProgress, Finding, HealthReport, Moving};
use ruvector_cluster_protocol::wire::{HealthStatus, Member};
use serde::{Deserialize, Serialize};

use super::certificates::{self, TlsReport};
use super::code::Code;
use super::control_links::ControlLinks;
use super::targets::Targets;
use super::{
    collections, control_faults, control_nodes, damage, data_nodes, drains, newest_copy, splits, state,
    unheard,
};
use crate::engine::coordinator::collections::CollectionReports;
use crate::engine::coordinator::storage_reports::StorageReports;
use crate::engine::leader_view::{HeardOf, LeaderView, Now};
use crate::engine::metadata::Metadata;

/// The leader's report about the data nodes. Followers fetch it, so its JSON must stay readable by released builds.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct LeaderReport {
    #[serde(rename = "troubles")]
    pub(crate) findings: Vec<Finding>,
    /// Nodes that announced their shutdown and have not returned.
    #[serde(default)]
    pub(crate) stopped: Vec<NodeId>,
    /// Live nodes that have sent this leader no recent heartbeat.
    #[serde(default)]
    pub(crate) unheard: Vec<NodeId>,
    #[serde(default)]
    pub(crate) moving: Moving,
    /// How many data nodes can receive copies of `default`.
    #[serde(rename = "takers")]
    pub(crate) eligible_targets: Option<usize>,
    /// The same for each named collection.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) collection_targets: BTreeMap<CollectionId, usize>,
    /// Names the newest copies of unavailable shards.
    pub(crate) newest_copies: Option<String>,
}

impl LeaderReport {
    /// Builds the report from what the data nodes' heartbeats say. The caller adds `moving`, which also needs the last plan.
    pub(crate) fn new(
        state: &Metadata,
        leader_view: &LeaderView,
        draining: &BTreeMap<NodeId, DrainProgress>,
        (storage, reports): (&StorageReports, &CollectionReports),
        now: Now,
    ) -> Self {
        let mut findings = data_nodes::findings(state, leader_view);
        let unheard: Vec<_> = unheard::data_nodes(state, leader_view).collect();
        findings.extend(unheard::of_data_nodes(state, &unheard));
        findings.extend(data_nodes::behind(state, leader_view, now.wall_ms));
        for (node, drain) in draining {
            findings.extend(drains::stalled(state, node, &drain.blocked));
        }
        findings.extend(drains::stalled_migrations(state, leader_view, now));
        findings.extend(super::failed_migrations::finding(state, now.wall_ms.max(state.log_time_ms())));
        findings.extend(splits::findings(state, leader_view, now));
        findings.extend(damage::findings(state, leader_view, storage, now.wall_ms));
        findings.extend(collections::findings::from_reports(state, reports));
        let targets = Targets::count(state, leader_view);
        let active = state.incomplete_shards().filter(|row| collections::is_active(state, row.id));
        Self {
            findings,
            eligible_targets: Some(targets.of_default),
            collection_targets: targets.of_named,
            newest_copies: newest_copy::summary(state, leader_view, active),
            stopped: data_nodes::stopped(state, leader_view),
            unheard: unheard.iter().map(|row| row.id.clone()).collect(),
            moving: Moving::default(),
        }
    }
}

/// What is known about the control nodes.
pub(crate) struct ControlCluster<'a> {
    /// The leader, or the finding that says why there is none.
    pub(crate) leader: Result<NodeId, Finding>,
    pub(crate) members: &'a [Member],
    pub(crate) links: &'a ControlLinks,
    pub(crate) tls: &'a BTreeMap<&'a NodeId, &'a TlsReport>,
    /// The problems that the control nodes report.
    pub(crate) findings: &'a [Finding],
}

/// Assesses the cluster. `heard_of` comes from this control node's gossip.
pub(crate) fn assess(
    state: &Metadata,
    ControlCluster { leader, members, links, tls, findings: from_members }: ControlCluster<'_>,
    from_leader: LeaderReport,
    heard_of: HeardOf,
    now_ms: u64,
) -> HealthReport {
    let heard_of = heard_of.without(&from_leader.stopped);
    // Without the leader's count, only the replicated state can exclude a node.
    let targets = match from_leader.eligible_targets {
        Some(of_default) => Targets { of_default, of_named: from_leader.collection_targets },
        None => Targets::count(state, &LeaderView::default()),
    };
    let reported = (from_leader.findings, targets);
    let mut health =
        state::assess(state, leader.as_ref().ok().cloned(), members, links, &heard_of, reported, now_ms);
    let unheard = from_leader.unheard.iter().filter(|node| state.is_alive(node)).count();
    health.healthy_nodes = health.healthy_nodes.saturating_sub(unheard as u64);
    let unavailable = health.reasons.iter_mut().find(|reason| Code::ShardsUnavailable.is_of(reason));
    if let Some((reason, copies)) = unavailable.zip(from_leader.newest_copies) {
        reason.detail += &format!("; {copies}");
    }
    // A rollback comes first, since it causes the other problems, and their remedies don't apply.
    health.reasons.sort_by_key(|reason| !Code::NodesAhead.is_of(reason));
    let (findings, mut lost) = certificates::compare(members, health.leader.as_ref(), tls);
    health.extend(findings);
    let gone = control_nodes::out_of_contact(health.leader.as_ref(), members);
    health.extend(control_faults::quorum_stalled(members, &gone, from_members));
    lost.extend(gone.into_iter().chain(control_faults::failed(members, from_members)));
    health.failures_tolerated = control_nodes::failures_tolerated(members, &lost);
    match leader {
        Ok(_) => {
            let most_voters = state.members().map_or(0, |row| row.most_voters);
            health.extend(control_nodes::redundancy(members, health.failures_tolerated, most_voters));
        }
        Err(leaderless) => {
            (health.status, health.failures_tolerated) = (HealthStatus::Unavailable, 0);
            health.reasons.insert(0, leaderless);
        }
    }
    health.extend(from_members.iter().cloned());
    if health.leader.is_some() {
        super::remedy::defer_until_resume(state, &mut health.reasons);
    }
    super::remedy::bound(&mut health.reasons);
    health
}
