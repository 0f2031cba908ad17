//! Reports the data nodes that are slow, or are set aside because they were.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::Degraded;
use ruvector_cluster_protocol::wire::SlowState;

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use crate::engine::coordinator::slow_nodes::obstacle;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::Metadata;
use crate::engine::text::{duration, some};

/// Returns the field `slow` of a data node.
pub(crate) fn state_of(state: &Metadata, view: &LeaderView, node: &NodeId) -> Option<SlowState> {
    let evidence = view.liveness.slowness().get(node).map(|slow| slow.sentence());
    let Some((_, row)) = state.set_aside().filter(|(aside, _)| *aside == node) else {
        let mut detail = format!("{node} {}", evidence?);
        if let Some(why) = obstacle(state, view, node) {
            detail += &format!(", but is not set aside, because {why}");
        }
        return Some(SlowState::new(false, detail));
    };
    let (evidence, wait) = (evidence.unwrap_or_else(|| "was slow".to_owned()), duration(row.wait_ms));
    Some(SlowState::new(
        true,
        format!("{node} {evidence}, and is set aside until it has been fast for {wait}"),
    ))
}

pub(super) fn finding(state: &Metadata, view: &LeaderView) -> Option<Issue> {
    let aside = state.set_aside().map(|(node, _)| node);
    let nodes: BTreeSet<&NodeId> = view.liveness.slowness().nodes().chain(aside).collect();
    nodes.first()?;
    let detail = some(nodes.iter().filter_map(|node| state_of(state, view, node)).map(|slow| slow.detail));
    let advice = "Check their CPU, disks and network. A node that is set aside keeps its copies, but they are out of sync \
                  until it returns by itself. Drain a node that stays slow. Then";
    Some(Issue::new(Code::NodeSlow, Degraded, detail).about(nodes).remedy(advice, Remedy::WaitUntilHealthy))
}
