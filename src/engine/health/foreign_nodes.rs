//! Reports *foreign nodes*: data nodes of another cluster, whose requests this control node rejects.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{HealthStatus, Lineage};

use super::code::Code;
use super::issue::Issue;
use super::{Remedy, restore};
use crate::engine::metadata::Metadata;

/// The maximum number of foreign nodes that health lists.
const MAX_LISTED: usize = 10;

/// Returns the finding about the foreign nodes, if there are any. `clusters` has the id of each node's cluster.
pub(crate) fn finding(state: &Metadata, clusters: &BTreeMap<&NodeId, &str>) -> Option<Issue> {
    let (_, cluster) = clusters.first_key_value()?;
    let own = state.founded().filter(|_| state.is_suspended()).map(|own| Lineage::of(&own.cluster_id));
    // The nodes of another restore of this cluster may have its latest writes, so they block the resume.
    let is_related = |id: &&str| own.is_some_and(|own| own.origin == Lineage::of(id).origin);
    if let Some(other) = clusters.values().copied().find(is_related) {
        let nodes = clusters.iter().filter(|(_, cluster)| **cluster == other);
        return Some(restore::other_restore(
            other,
            &nodes.map(|(node, _)| (*node).clone()).collect::<Vec<_>>(),
        ));
    }
    let names: Vec<&str> = clusters.keys().take(MAX_LISTED).map(|node| node.as_str()).collect();
    let more = clusters.len() - names.len();
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let detail = format!(
        "these data nodes hold shard copies that belong to another cluster ({cluster}), so the nodes are rejected: \
         {}{more}. If that cluster lost its control nodes, replace this cluster with a restore of that cluster's backup \
         (`ruvector-cluster snapshot restore`). To discard the copies instead, start these data nodes with \
         empty data directories",
        names.join(", ")
    );
    let finding = Issue::new(Code::ForeignDataNodes, HealthStatus::Healthy, detail);
    if own.is_some() && clusters.keys().any(|node| state.node(node).is_some()) {
        let advice = "The backup has nodes with these names. If that cluster is an earlier restore of this one, made by version \
                      0.1.0, and only then, adopt its nodes";
        return Some(finding.remedy(advice, Remedy::Adopt((*cluster).to_owned())));
    }
    Some(finding.remedy("To see the steps of a restore", Remedy::ExplainRestore))
}
