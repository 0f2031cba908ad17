//! Decides which data nodes are *slow*, from the peers that each node's primaries keep waiting for.
//!
//! A reporter has already watched its peer for 20 s, and compared it with the others. So one report is enough, as it must be if
//! only one shard is busy. But a slow node, or one end of a slow link, may take the others for slow. So a report counts only if
//! its reporter is named by fewer nodes than its subject. If all nodes name each other, none is slow.
//!
//! When an overload of all nodes ends, their reports end one by one. The last must not single out a node, so the recent ones are kept.
//!
//! Caveat: nobody measures a node that has only primaries.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::SlowPeer;
use serde::{Deserialize, Serialize};

use super::Liveness;
use crate::engine::metadata::Metadata;

/// How long a report is remembered: the period over which a reporter watches its peers.
const REMEMBERED_MS: u64 = 20_000;

/// The evidence against a slow node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Slow {
    pub(crate) reporters: Vec<NodeId>,
    /// The highest share of the time that a reporter has waited for it.
    pub(crate) percent: u64,
}

impl Slow {
    /// Describes the slowness as a phrase that follows the node's name.
    pub(crate) fn sentence(&self) -> String {
        let others = match self.reporters.len() {
            ..=1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        let first = self.reporters.first().map_or("", NodeId::as_str);
        format!("is slow (primaries on {first}{others} wait for it up to {}% of the time)", self.percent)
    }
}

/// The slow nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Slowness {
    nodes: BTreeMap<NodeId, Slow>,
    /// Since when the node that is set aside has not been slow. A new leader starts this again.
    fast_since_ms: Option<u64>,
    /// For each node that was named recently, its reporters and the time of their last report.
    recent: BTreeMap<NodeId, BTreeMap<NodeId, u64>>,
}

impl Slowness {
    pub(crate) fn get(&self, node: &NodeId) -> Option<&Slow> {
        self.nodes.get(node)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.keys()
    }

    /// Returns another node that is slow, or was named recently. The reports of `node` itself may follow from its slowness.
    pub(crate) fn other_than(&self, node: &NodeId) -> Option<&NodeId> {
        let named = self.recent.iter().filter(|(_, reporters)| reporters.keys().any(|by| by != node));
        self.nodes().chain(named.map(|(other, _)| other)).find(|other| *other != node)
    }

    /// Returns how long the node that is set aside has been fast.
    pub(crate) fn fast_for_ms(&self, boot_ms: u64) -> u64 {
        self.fast_since_ms.map_or(0, |since_ms| boot_ms.saturating_sub(since_ms))
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Liveness {
    pub(crate) fn slowness(&self) -> &Slowness {
        &self.slowness
    }

    /// Re-evaluates which nodes are slow, from the last heartbeat of each live node.
    pub(super) fn observe_slowness(&mut self, metadata: &Metadata, boot_ms: u64) {
        let mut named: BTreeMap<&NodeId, Slow> = BTreeMap::new();
        for (reporter, lease) in &self.nodes {
            for SlowPeer { node, percent, .. } in lease.report.slow_peers.iter().flatten() {
                if metadata.is_alive(reporter) && metadata.is_alive(node) {
                    let slow = named.entry(node).or_default();
                    slow.reporters.push(reporter.clone());
                    slow.percent = slow.percent.max(*percent).min(100);
                }
            }
        }
        let count = |node: &NodeId| named.get(node).map_or(0, |slow| slow.reporters.len());
        let stands_out = |slow: &Slow| slow.reporters.iter().any(|by| count(by) < slow.reporters.len());
        let slow = named.iter().filter(|(_, slow)| stands_out(slow));
        let nodes: BTreeMap<NodeId, Slow> =
            slow.map(|(node, slow)| ((*node).clone(), slow.clone())).collect();
        let is_fast = metadata.set_aside().is_some_and(|(node, _)| !nodes.contains_key(node));
        let fast_since_ms = is_fast.then(|| self.slowness.fast_since_ms.unwrap_or(boot_ms));
        let mut recent = std::mem::take(&mut self.slowness.recent);
        recent.retain(|_, reporters| {
            reporters.retain(|_, at_ms| boot_ms < *at_ms + REMEMBERED_MS);
            !reporters.is_empty()
        });
        for (node, slow) in named {
            let reports = slow.reporters.into_iter().map(|by| (by, boot_ms));
            recent.entry(node.clone()).or_default().extend(reports);
        }
        self.slowness = Slowness { nodes, fast_since_ms, recent };
    }
}
