//! Diagnoses indexes by comparing data nodes, which a single node can't do.
//!
//! Invariant: health suggests deleting a row only if every in-sync copy of its shard fails on that row.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::HealthStatus::Healthy;
use ruvector_cluster_protocol::wire::{CopyFault, Intent};

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use crate::engine::leader_view::{Cause, LeaderView, Need};
use crate::engine::metadata::Metadata;
use crate::engine::text::some;

/// Reports live nodes that differ in their index version. It is a notice, since a rolling upgrade waits for a healthy cluster.
pub(super) fn mixed_versions(state: &Metadata, leader_view: &LeaderView) -> Option<Issue> {
    let mut by_version: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for row in state.nodes().filter(|row| !row.is_down() && row.intent != Intent::Drained) {
        if let Some(version) = leader_view.report(&row.id).details.index_version.as_deref() {
            by_version.entry(version).or_default().push(&row.id);
        }
    }
    if by_version.len() < 2 {
        return None;
    }
    let groups = by_version.iter().map(|(version, nodes)| match *version {
        "" => format!("none ({})", some(nodes)),
        _ => format!("{version:?} ({})", some(nodes)),
    });
    let detail = format!(
        "data nodes differ in their index version, so a query's results depend on the copies that serve it: {}",
        some(groups)
    );
    let advice = "Restart the outdated nodes with the new program, one at a time. After each";
    let finding =
        Issue::new(Code::IndexVersionsMixed, Healthy, detail).about(by_version.into_values().flatten());
    Some(finding.remedy(advice, Remedy::WaitUntilHealthy))
}

/// Adds the remedy to a finding about failing indexes. It is no drain, since the same program may fail on the next node too.
pub(super) fn with_remedy(finding: Issue, state: &Metadata, leader_view: &LeaderView) -> Issue {
    let conditions = leader_view.conditions(state);
    let failing_row = |node: &NodeId, shard: ShardId| {
        let copy = conditions.failure(node, shard).filter(|copy| copy.cause == CopyFault::Index)?;
        copy.row_hash
    };
    let (mut faulty_nodes, mut with_bad_rows) = (BTreeSet::new(), BTreeSet::new());
    for node in &finding.nodes {
        for shard in conditions.failing_on(node).filter_map(|(shard, _)| state.shard(shard)) {
            let Some(row_hash) = failing_row(node, shard.id) else { continue };
            let fails_alike = |other: &NodeId| failing_row(other, shard.id) == Some(row_hash);
            let has_indexed = |other: &NodeId| {
                leader_view.report(other).indexes.is_some()
                    && conditions.allows(other, shard.id, Need::Promote)
                    && conditions.confirmed(other, shard.id, Cause::Cold).is_none()
            };
            if shard.in_sync.iter().any(has_indexed) {
                faulty_nodes.insert(node.clone());
            } else if shard.in_sync.iter().all(fails_alike) {
                with_bad_rows.insert(shard.id);
            }
        }
    }
    let advice = match with_bad_rows.first() {
        _ if !faulty_nodes.is_empty() => format!(
            "Other copies have indexed the same rows, so keep those, and fix the program on {}. Then",
            some(&faulty_nodes)
        ),
        Some(shard) => format!(
            "Every in-sync copy of shard {shard} fails on the same row. If the error is about its value, replace or delete that \
             row. Otherwise fix the program. Then"
        ),
        None => "Fix the program, or let the index catch up. Then".to_owned(),
    };
    finding.remedy(&advice, Remedy::WaitUntilHealthy)
}
