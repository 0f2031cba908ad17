//! Resolves a selector to data nodes, and admits a change of their intents.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Intent, NodeSelector};

use crate::engine::coordinator::zone_quorum::Remaining;
use crate::engine::health::collections::label;
use crate::engine::leader_view::Voter;
use crate::engine::metadata::node_sets::SetIntents;
use crate::engine::metadata::set_scope::SetScope;
use crate::engine::metadata::versions::KNOWS_NODE_SETS;
use crate::engine::metadata::{Command, Metadata, Rejection, RejectionCode, Wish};
use crate::engine::text::{counted, some};

/// The data nodes that a selector means. There is at least one.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) nodes: BTreeSet<NodeId>,
    scope: SetScope,
}

impl Selection {
    /// Returns the nodes that match now.
    pub(crate) fn of(state: &Metadata, selector: &NodeSelector) -> Result<Self, Rejection> {
        Self::resolve(state, selector, |_, _| false)
    }

    /// Like [`Selection::of`], and adds the nodes that matched when their maintenance began. One may have restarted with another
    /// location or label since.
    pub(crate) fn with_members(state: &Metadata, selector: &NodeSelector) -> Result<Self, Rejection> {
        Self::resolve(state, selector, |node, scope| state.set_scope_of(node) == Some(scope))
    }

    fn resolve(
        state: &Metadata,
        selector: &NodeSelector,
        is_member: impl Fn(&NodeId, &SetScope) -> bool,
    ) -> Result<Self, Rejection> {
        let scope = SetScope {
            zone: selector.zone.clone(),
            rack: selector.rack.clone(),
            labels: selector.labels.clone(),
        };
        if selector.nodes.is_empty() == scope.is_empty() {
            let detail =
                "field `select` needs either `nodes`, or some of `zone`, `rack` and `labels`".to_owned();
            return Err(Rejection { code: RejectionCode::Invalid, detail });
        }
        let not_found = |detail| Err(Rejection { code: RejectionCode::NotFound, detail });
        if let Some(unknown) = selector.nodes.iter().find(|node| state.node(node).is_none()) {
            return not_found(format!("there is no data node {unknown}"));
        }
        if scope.is_empty() {
            return Ok(Self { nodes: selector.nodes.iter().cloned().collect(), scope });
        }
        let rows = state.nodes().filter(|row| scope.matches(row) || is_member(&row.id, &scope));
        let nodes: BTreeSet<NodeId> = rows.map(|row| row.id.clone()).collect();
        if nodes.is_empty() {
            return not_found(describe_no_match(state, &scope));
        }
        Ok(Self { nodes, scope })
    }

    /// Returns the node, if the selector names exactly one.
    fn single(&self) -> Option<&NodeId> {
        if self.nodes.len() == 1 && self.scope.is_empty() { self.nodes.first() } else { None }
    }

    /// Names the nodes in a sentence.
    pub(crate) fn name(&self) -> String {
        self.single().map_or_else(|| self.scope.to_string(), NodeId::to_string)
    }

    /// Returns the one command that changes all the nodes. A drain also needs `drain_plan`.
    pub(crate) fn plan(&self, state: &Metadata, wish: Wish) -> Result<Command, Rejection> {
        let is_maintenance = matches!(wish, Wish::Maintain { .. });
        let mut command = SetIntents { nodes: self.nodes.clone(), wish, scope: self.scope.clone() };
        // A drained node may be away at any time. One that is still draining may not, so apply rejects it. But a drain that began
        // during the maintenance must not prevent its renewal, since the other nodes may be stopped already.
        let is_renewal = self.nodes.iter().any(|node| state.set_scope_of(node) == Some(&self.scope));
        let is_left_out = |node: &NodeId| {
            let intent = state.node(node).map(|row| row.intent);
            intent == Some(Intent::Drained) || (is_renewal && intent == Some(Intent::Draining))
        };
        if is_maintenance && !self.scope.is_empty() && !self.nodes.iter().all(is_left_out) {
            command.nodes.retain(|node| !is_left_out(node));
        }
        state.check_intents(&command)?;
        if let Some(node) = self.single() {
            return Ok(Command::SetIntent { node: node.clone(), if_match: None, wish });
        }
        if state.command_version() < KNOWS_NODE_SETS {
            let detail = format!(
                "a set of data nodes needs command version {KNOWS_NODE_SETS}: finish the upgrade of the control nodes, or name \
                 one node in each request"
            );
            return Err(Rejection { code: RejectionCode::Conflict, detail });
        }
        // A renewal is never refused, since the nodes may be stopped already.
        if is_maintenance && !state.are_in_one_set(&command.nodes) {
            check_can_stop(state, &command)?;
        }
        Ok(Command::SetIntents(command))
    }

    /// Validates the dry run of a drain. That proposes nothing, so it works under any command version.
    pub(crate) fn check_drain(&self, state: &Metadata) -> Result<(), Rejection> {
        state.check_intents(&SetIntents {
            nodes: self.nodes.clone(),
            wish: Wish::Drain,
            scope: self.scope.clone(),
        })
    }

    /// Refuses the maintenance of a zone that the control nodes' quorum can't do without. A renewal is never refused.
    pub(crate) fn check_quorum(
        &self,
        state: &Metadata,
        voters: &[Voter],
        wish: Wish,
    ) -> Result<(), Rejection> {
        let Some(zone) = self.scope.whole_zone() else { return Ok(()) };
        if !matches!(wish, Wish::Maintain { .. }) || state.zones_in_maintenance().contains_key(zone) {
            return Ok(());
        }
        let remaining = Remaining::without(zone, voters);
        if let Some(detail) = remaining.lasting_shortfall() {
            return Err(Rejection { code: RejectionCode::Invalid, detail });
        }
        // If no node has to wait, the zone has its turn at once, and no grant checks the quorum.
        let has_to_wait = |node: &NodeId| {
            !state.is_granted(node) && state.node(node).is_some_and(|row| row.intent != Intent::Drained)
        };
        let with_turn = state.zones_with_turn();
        if !self.nodes.iter().any(has_to_wait) && !remaining.have_quorum(&with_turn) {
            let detail = format!(
                "the data nodes of zone {zone} already have their turns, so the zone can't wait for its own. But {}. Retry later, or \
                 end their maintenance first",
                remaining.describe(&with_turn)
            );
            return Err(Rejection { code: RejectionCode::Conflict, detail });
        }
        Ok(())
    }
}

/// Refuses the maintenance of a set that no wait would make safe to stop.
fn check_can_stop(state: &Metadata, command: &SetIntents) -> Result<(), Rejection> {
    let shards = state.shards_that_need(&command.nodes);
    if shards.is_empty() {
        return Ok(());
    }
    let collections: BTreeSet<_> = shards.iter().map(|shard| state.collection_of(*shard)).collect();
    let collections: Vec<_> = collections.into_iter().filter_map(|id| state.collection(id)).collect();
    let mut detail = format!(
        "{} can never stop safely, since {} would be left with no copy, or with fewer than min_in_sync: {}. Affected \
         collections: {}. Select fewer nodes, or give those shards more copies on other nodes. To accept the outage, request \
         each node's maintenance by itself, and don't wait",
        command.scope,
        counted(shards.len(), "shard"),
        some(shards.iter().map(|shard| state.shard_name(*shard))),
        some(collections.iter().map(|row| label(row))),
    );
    if let Some(dropped) = collections.iter().find(|row| row.is_dropped) {
        detail += &format!(
            ". If {} is obsolete, `collections drop @{} --purge` deletes it",
            label(dropped),
            dropped.id
        );
    }
    Err(Rejection { code: RejectionCode::Invalid, detail })
}

/// Lists the values that the data nodes have for each part of the selector.
fn describe_no_match(state: &Metadata, scope: &SetScope) -> String {
    let known = |what: &str, values: BTreeSet<String>| {
        let values = if values.is_empty() { "none".to_owned() } else { some(values) };
        format!(". Known {what}: {values}")
    };
    let mut text = "no data node matches the selection".to_owned();
    if scope.zone.is_some() {
        text += &known("zones", state.nodes().filter_map(|row| row.zone.clone()).collect());
    }
    if scope.rack.is_some() {
        text += &known("racks", state.nodes().filter_map(|row| row.rack.clone()).collect());
    }
    if !scope.labels.is_empty() {
        let labels = || state.nodes().flat_map(|row| &row.labels);
        // If a key is right, only its values matter.
        let has_key = labels().any(|(key, _)| scope.labels.contains_key(key));
        let relevant = labels().filter(|(key, _)| !has_key || scope.labels.contains_key(*key));
        text += &known("labels", relevant.map(|(key, value)| format!("{key}={value}")).collect());
    }
    text
}
