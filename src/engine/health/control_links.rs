//! Combines the control nodes' probes of each other. They show which links are slow, and which nodes are running although the
//! leader can't reach them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::Healthy;

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use crate::engine::text::some;

/// From about this round trip on, the default election timeout grows.
const SLOW_MS: u64 = 40;

/// The control nodes that respond to one node's probes, each with its sustained round trip in milliseconds, if known.
pub(crate) type RoundTrips = BTreeMap<NodeId, Option<u64>>;

/// The round trips that each responding control node reports.
#[derive(Debug, Default)]
pub(crate) struct ControlLinks(pub(crate) BTreeMap<NodeId, RoundTrips>);

impl ControlLinks {
    /// Returns whether a control node is known to run. One that nobody reaches may run too.
    pub(crate) fn is_running(&self, node: &NodeId) -> bool {
        self.0.iter().any(|(reporter, reached)| reporter == node || reached.contains_key(node))
    }

    /// Returns a notice that names the slow links, slowest first. They reduce no redundancy, so the cluster stays healthy.
    pub(super) fn slow(&self) -> Option<Issue> {
        let mut links = BTreeMap::new();
        for (from, round_trips) in &self.0 {
            for (to, ms) in round_trips {
                let longest = links.entry((from.min(to), from.max(to))).or_insert(0);
                *longest = ms.unwrap_or(0).max(*longest);
            }
        }
        let mut slow: Vec<_> = links.into_iter().filter(|(_, ms)| *ms >= SLOW_MS).collect();
        slow.sort_by_key(|(_, ms)| Reverse(*ms));
        let ((one, other), _) = *slow.first()?;
        let named = some(slow.iter().map(|((one, other), ms)| format!("{ms} ms between {one} and {other}")));
        let detail = format!("links between control nodes are slow, with a round trip of {named}");
        Some(Issue::new(Code::ControlLinksSlow, Healthy, detail).about([one, other]).remedy(
            "Writes and leader failover take longer over these links. Unless the nodes are meant to be this far apart, check \
             their network and CPU. If you set --election-timeout, allow four round trips. To list their addresses",
            Remedy::ListMembers,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    #[test]
    fn each_slow_link_is_named_once_with_its_round_trip() {
        let mut links = ControlLinks::default();
        links.0.insert(id("b"), [(id("a"), Some(39)), (id("c"), None)].into());
        assert_eq!(links.slow(), None);
        assert_eq!(["a", "b", "c", "d"].map(|name| links.is_running(&id(name))), [true, true, true, false]);

        links.0.insert(id("a"), [(id("b"), Some(50)), (id("c"), Some(200))].into());
        let Issue { status, detail, .. } = links.slow().unwrap();
        assert_eq!(status, Healthy);
        assert!(
            detail.ends_with("round trip of 200 ms between a and c, 50 ms between a and b"),
            "{detail:?}"
        );
    }
}
