//! Determines which data nodes have returned since a restore, and which shards serve again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::HeldShard;

use super::collections::is_active;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Metadata, NodeRow, ShardRow};

/// How long the resume waits for a node's roster. A node that stores one reports it within a second of its first heartbeat.
const ROSTER_WITHIN: Duration = Duration::from_secs(10);

/// What the leader knows about returning data nodes, besides their heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Returns {
    /// The current log time.
    pub(crate) log_ms: u64,
    /// An entry for each node that has a key of its own. Empty if security is disabled.
    pub(crate) rosters: BTreeMap<NodeId, RosterProgress>,
    /// The data nodes in gossip, each with the id of its cluster.
    pub(crate) gossip: Vec<(NodeId, String)>,
}

/// How far a data node is in switching to the restored roster.
#[derive(Debug)]
pub(crate) struct RosterProgress {
    /// The revision of the roster that the node last reported.
    pub(crate) reported: Option<Revision>,
    /// The time since the node registered, or since the leader's election if that was later.
    pub(crate) known_for: Duration,
}

impl Returns {
    /// Returns whether the node has reported all its copies and still sends heartbeats.
    pub(crate) fn has_returned(&self, state: &Metadata, leader_view: &LeaderView, row: &NodeRow) -> bool {
        let timeout_ms = state.timeout().timeout_ms;
        leader_view.nodes.get(&row.id).is_some_and(|last| {
            let silent_ms = self.log_ms.saturating_sub(last.last_heartbeat_wall_ms);
            last.incarnation == row.incarnation && last.complete && silent_ms <= timeout_ms
        })
    }

    /// Returns whether the node may still report revocations: it has a key, and has not switched to the restored roster.
    pub(crate) fn awaits_roster(&self, state: &Metadata, node: &NodeId) -> bool {
        self.rosters.get(node).is_some_and(|roster| {
            let has_switched = roster.reported.is_some_and(|revision| state.has_issued(revision));
            !has_switched && roster.known_for < ROSTER_WITHIN
        })
    }

    /// Returns the data nodes that are not in the backup and have not registered. They are known as peers of other nodes, from
    /// gossip, or because they were `refused`.
    pub(crate) fn unregistered(&self, state: &Metadata, refused: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut nodes = refused;
        nodes.extend(state.awaited_nodes().cloned());
        let is_ours =
            |id: &str| state.succeeds(id) || state.founded().is_some_and(|own| own.cluster_id == id);
        nodes
            .extend(self.gossip.iter().filter(|(_, cluster)| is_ours(cluster)).map(|(node, _)| node.clone()));
        nodes.retain(|node| state.node(node).is_none());
        nodes
    }

    /// Counts the shards whose primary is silent, has not installed the assignments of the resume, or has not opened its copy.
    /// Ignores the collections that are not expected to serve.
    pub(crate) fn count_not_serving(&self, state: &Metadata, leader_view: &LeaderView) -> u64 {
        let resumed = state.events(Revision(0), usize::MAX).filter(|event| event.kind == "resumed").last();
        let resumed = resumed.map_or(Revision(0), |event| event.revision);
        let serves = |row: &ShardRow| {
            let primary = state.node(row.primary.as_ref()?).filter(|node| !node.is_down() && !row.lost)?;
            let last =
                leader_view.nodes.get(&primary.id).filter(|last| last.installed_revision >= resumed)?;
            let is_open = |held: &HeldShard| !held.begins && !held.filling && held.epoch <= row.epoch;
            // A node need not list its copies.
            let is_open = last.held.get(&row.id).map_or(last.held.is_empty(), is_open);
            Some(is_open && self.has_returned(state, leader_view, primary))
        };
        let is_default_unused = state.is_default_unused();
        let is_unused = |row: &ShardRow| is_default_unused && state.collection_of(row.id).is_default();
        let expected = state.shards().filter(|row| is_active(state, row.id) && !is_unused(row));
        expected.filter(|row| serves(row) != Some(true)).count() as u64
    }
}
