//! Reports the classes of work that have used up their share on a node, with the callers that fill them.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy};
use ruvector_cluster_protocol::wire::{Class, FullClass};

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use super::message::Message;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::Metadata;

/// Returns the finding for one class of a control node or a data node. It is a notice unless nodes can't connect or lack memory.
pub(crate) fn finding(node: &NodeId, full: &FullClass) -> Issue {
    // Permits run out briefly in any burst, and an overloaded leader has a finding of its own.
    let is_at_risk = full.class == Class::Cluster.as_str() && full.resource != "permits";
    let status = if is_at_risk { Degraded } else { Healthy };
    let advice = "The other classes keep their shares. Repair or slow down these callers. For more connections and watches, \
                  raise the node's limit of open files. Then";
    let mut detail = Message::from(format!("{node} refuses requests: "));
    // A token that is limited to collections must not see who else calls.
    detail += Message::data(None, full.to_string());
    Issue::new(Code::ClassFull, status, detail).about([node]).remedy(advice, Remedy::ShowHealth)
}

/// Returns the findings of the live data nodes.
pub(super) fn of_data_nodes(state: &Metadata, leader_view: &LeaderView) -> Vec<Issue> {
    let mut all = Vec::new();
    for row in state.nodes().filter(|row| !row.is_down()) {
        let full_classes = &leader_view.report(&row.id).details.full_classes;
        all.extend(full_classes.iter().map(|full| finding(&row.id, full)));
    }
    all
}
