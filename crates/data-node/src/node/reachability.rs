//! Checks whether other data nodes can be reached at the addresses that they registered.
//!
//! Even if a node's heartbeats reach the leader, other data nodes may be unable to reach that node, because of a firewall, a
//! mistyped address or a reassigned address. So the data nodes check each other. They form a ring, ordered by name, and once per
//! second each node checks the next [`CHECKED`] nodes in the ring. So every node, even one without copies, is checked by
//! `CHECKED` other nodes. A node lists the unreachable nodes in its heartbeats, and the leader decides what to do.
//!
//! The checks also feed the failure detector (`copies/suspects.rs`), so a node that fails is noticed even in an idle cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::wire::{NodeAddr, NodeStatus, UnreachableNode};

use super::peer_error::{Cause, PeerError, has_responded};
use super::peers::Peers;
use crate::agent::LeaseWatch;
use crate::copies::Suspects;

/// How many successors in the ring each node checks. With three, a node that is itself partitioned is outvoted.
const CHECKED: usize = 3;
/// The interval of the checks.
const EVERY: Duration = Duration::from_secs(1);
/// The timeout of a check, in milliseconds. Even a busy node responds sooner.
const TIMEOUT_MS: u64 = 1_500;
/// Consecutive failures before a node counts as unreachable.
const FAILURES: u32 = 2;

/// The results of the checks. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Reachability(Arc<Mutex<BTreeMap<NodeId, Finding>>>);

#[derive(Clone, Debug)]
struct Finding {
    addr: String,
    failures: u32,
    detail: String,
}

impl Reachability {
    fn findings(&self) -> MutexGuard<'_, BTreeMap<NodeId, Finding>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the nodes that count as unreachable, in ascending order.
    pub(super) fn unreachable(&self) -> Vec<UnreachableNode> {
        let findings = self.findings();
        let lasting = findings.iter().filter(|(_, finding)| finding.failures >= FAILURES);
        let report = |(node, finding): (&NodeId, &Finding)| UnreachableNode {
            node: node.clone(),
            addr: finding.addr.clone(),
            detail: finding.detail.clone(),
        };
        lasting.map(report).collect()
    }

    /// Records one round of results: node, address, and the error if the check failed. Returns whether the set of unreachable
    /// nodes has changed.
    fn note(&self, round: Vec<(NodeId, String, Option<String>)>) -> bool {
        let before = self.unreachable();
        let mut findings = self.findings();
        let known = std::mem::take(&mut *findings);
        for (node, addr, failed) in round {
            let Some(detail) = failed else { continue };
            let earlier = known.get(&node).filter(|finding| finding.addr == addr);
            let failures = earlier.map_or(0, |finding| finding.failures).saturating_add(1);
            if failures == FAILURES {
                tracing::warn!(%node, addr, detail, "cannot reach another data node");
            }
            findings.insert(node, Finding { addr, failures, detail });
        }
        drop(findings);
        before != self.unreachable()
    }
}

/// Returns the successors of `own` in the ring, with their addresses.
fn next_in_ring(own: &NodeId, nodes: &BTreeMap<NodeId, String>) -> Vec<(NodeId, String)> {
    let after = nodes.range::<NodeId, _>((std::ops::Bound::Excluded(own), std::ops::Bound::Unbounded));
    let before = nodes.range::<NodeId, _>(..own);
    after.chain(before).take(CHECKED).map(|(node, addr)| (node.clone(), addr.clone())).collect()
}

/// Checks other nodes periodically, until it is dropped. Triggers a heartbeat when the set of unreachable nodes changes.
pub(super) async fn check_others(
    own: NodeId,
    map: MapCache,
    (peers, suspects): (Peers, Suspects),
    reachability: Reachability,
    lease: LeaseWatch,
) {
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let nodes = match map.load() {
            Some(map) => {
                let alive = map.nodes().filter(|node| node.status() != Some(NodeStatus::Down));
                let wire = alive.filter_map(|node| node.to_wire());
                wire.map(|node| (node.id, node.addr)).collect::<BTreeMap<_, _>>()
            }
            None => continue,
        };
        let checks = next_in_ring(&own, &nodes).into_iter().map(|(node, addr)| async {
            let to = NodeAddr { node, addr };
            let probed =
                suspects.watch(&to, peers.probe(&to.node, &to.addr, TIMEOUT_MS), has_responded).await;
            (to.node, to.addr, probed.err().map(|error| detail(&error)))
        });
        if reachability.note(join_all(checks).await) {
            lease.renew_soon();
        }
    }
}

fn detail(error: &PeerError) -> String {
    match error {
        PeerError::NotReached(cause @ Cause::OtherLayout { .. }) => cause.to_string(),
        PeerError::NotReached(Cause::Misdirected) => "a different node responds at this address".to_owned(),
        PeerError::NotReached(_) => "cannot connect".to_owned(),
        PeerError::NoAnswer(_) => "no response".to_owned(),
        PeerError::Status(status) => format!("the server at this address responds with {status}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    #[test]
    fn every_node_is_checked_equally_often() {
        let nodes: BTreeMap<NodeId, String> =
            (0..9).map(|n| (id(&format!("d{n}")), format!("h:{n}"))).collect();
        let mut by: BTreeMap<NodeId, usize> = BTreeMap::new();
        for own in nodes.keys() {
            for (other, _) in next_in_ring(own, &nodes) {
                assert_ne!(other, *own);
                *by.entry(other).or_default() += 1;
            }
        }
        assert!(by.len() == 9 && by.values().all(|count| *count == CHECKED), "{by:?}");
        let two: BTreeMap<NodeId, String> = nodes.into_iter().take(2).collect();
        assert_eq!(next_in_ring(&id("d0"), &two), [(id("d1"), "h:1".to_owned())]);
    }

    #[test]
    fn unreachable_after_two_failures_until_one_success() {
        let reachability = Reachability::default();
        let round = |failed: Option<&str>| vec![(id("d1"), "h:1".to_owned(), failed.map(str::to_owned))];
        assert!(!reachability.note(round(Some("no answer"))));
        assert!(reachability.note(round(Some("no answer"))));
        assert_eq!(reachability.unreachable()[0].node, id("d1"));
        assert!(!reachability.note(round(Some("no answer"))));
        assert!(reachability.note(round(None)));
        assert!(reachability.unreachable().is_empty());
        reachability.note(round(Some("no answer")));
        assert!(
            !reachability.note(vec![(id("d1"), "h:2".to_owned(), Some("no answer".to_owned()))]),
            "it moved"
        );
    }
}
