//! The command line's check whether a data node can be stopped, for clusters before 0.1.16. A newer leader decides that itself
//! (`coordinator/maintenance.rs`).
//!
//! - A node in maintenance is safe to stop if two conditions hold. First, the node holds no primaries. Second, each of the node's
//!   shards keeps at least `replication_factor - 1` in-sync copies, and at least `min_in_sync`. Copies don't
//!   count if their node is in maintenance, suspect or down. Both settings are those of the shard's collection, even if that is
//!   dropped or still being created.
//! - A draining node is safe to stop once the drain has finished.
//!
//! The decision needs only the nodes and shards that the API returns.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::operator::NodeDetails;
use ruvector_cluster_protocol::wire::{Intent, NodeStatus, ShardDetails};

/// The settings of a shard's collection that say how many copies it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Redundancy {
    pub(crate) replication_factor: u32,
    pub(crate) min_in_sync: u32,
}

/// A shard that would have too few copies.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shortfall<'a> {
    pub(crate) shard: &'a ShardDetails,
    /// The number of in-sync copies that would remain.
    pub(crate) remaining: usize,
    /// The nodes whose copies don't count.
    pub(crate) unavailable: Vec<&'a NodeId>,
}

/// How a drain that is no longer in progress has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DrainEnd {
    /// The node is empty, and safe to stop.
    Emptied,
    /// The node is down, and its copies were rebuilt on other nodes.
    Rebuilt,
    /// The node may still have copies.
    Cancelled,
}

/// Returns the first of `shards` whose primary is on `node`.
pub(crate) fn first_primary(node: &NodeId, shards: &[ShardDetails]) -> Option<ShardId> {
    let mut shards = shards.iter().map(|details| &details.shard);
    shards.find(|shard| shard.primary.as_ref() == Some(node)).map(|shard| shard.id)
}

/// Returns the first of `shards` that would have too few copies if all nodes in maintenance were stopped.
/// Copies that are out of sync, or on a suspect or down node, don't count.
pub(crate) fn first_shortfall<'a>(
    shards: &'a [ShardDetails],
    nodes: &[NodeDetails],
    redundancy_of: impl Fn(&ShardDetails) -> Redundancy,
) -> Option<Shortfall<'a>> {
    let nodes = nodes.iter().map(|details| &details.node);
    let staying = nodes.filter(|node| node.status == NodeStatus::Alive && node.intent != Intent::Maintenance);
    let staying: BTreeSet<&NodeId> = staying.map(|node| &node.id).collect();
    shards.iter().find_map(|details| {
        let (shard, Redundancy { replication_factor, min_in_sync }) =
            (&details.shard, redundancy_of(details));
        let needed = replication_factor.saturating_sub(1).max(min_in_sync) as usize;
        let copies = shard.primary.iter().chain(&shard.replicas);
        let (remaining, unavailable): (Vec<&NodeId>, Vec<_>) =
            copies.partition(|node| staying.contains(node) && shard.in_sync.contains(node));
        let shortfall = Shortfall { shard: details, remaining: remaining.len(), unavailable };
        (shortfall.remaining < needed).then_some(shortfall)
    })
}

/// Classifies a node that was draining and no longer is.
pub(crate) fn drain_end(NodeDetails { node, .. }: &NodeDetails) -> DrainEnd {
    match (node.intent, node.status) {
        (Intent::Drained, NodeStatus::Down) => DrainEnd::Rebuilt,
        (Intent::Drained, _) => DrainEnd::Emptied,
        _ => DrainEnd::Cancelled,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(id: &str, status: NodeStatus, intent: Intent) -> NodeDetails {
        let node = json!({
            "id": id, "addr": "host:1", "store_id": "s", "labels": {}, "capacity": 1, "status": status, "intent": intent,
            "incarnation": 1, "shards": [], "primaries": 0, "revision": 1,
        });
        serde_json::from_value(node).unwrap()
    }

    fn three_copies(min_in_sync: u32) -> Redundancy {
        Redundancy { replication_factor: 3, min_in_sync }
    }

    /// Builds shard 7 with its primary on b, and replicas on a and c.
    fn shard(in_sync: &[&str]) -> [ShardDetails; 1] {
        let shard = json!({
            "id": 7, "epoch": 1, "primary": "b", "replicas": ["a", "c"], "learners": [], "in_sync": in_sync,
            "in_sync_version": 1, "status": "active", "revision": 1,
        });
        [serde_json::from_value(shard).unwrap()]
    }

    /// Returns the unavailable nodes of the shortfall, if any, while a is in maintenance.
    fn unavailable(in_sync: &[&str], status_of_c: NodeStatus, intent_of_c: Intent) -> Option<String> {
        let nodes = [
            node("a", NodeStatus::Alive, Intent::Maintenance),
            node("b", NodeStatus::Alive, Intent::Schedulable),
            node("c", status_of_c, intent_of_c),
        ];
        let shards = shard(in_sync);
        let shortfall = first_shortfall(&shards, &nodes, |_| three_copies(1))?;
        assert_eq!((shortfall.shard.shard.id, shortfall.remaining), (ShardId(7), 1));
        Some(shortfall.unavailable.iter().map(|node| node.as_str()).collect())
    }

    #[test]
    fn a_primary_blocks_only_its_own_node() {
        assert_eq!(first_primary(&"b".parse().unwrap(), &shard(&["b"])), Some(ShardId(7)));
        assert_eq!(first_primary(&"a".parse().unwrap(), &shard(&["b"])), None);
    }

    #[test]
    fn one_missing_copy_is_safe() {
        assert_eq!(unavailable(&["a", "b", "c"], NodeStatus::Alive, Intent::Schedulable), None);
        assert_eq!(unavailable(&["b", "c"], NodeStatus::Alive, Intent::Draining), None);
    }

    #[test]
    fn one_missing_copy_is_unsafe_if_writes_need_it() {
        let nodes = [("a", Intent::Maintenance), ("b", Intent::Schedulable), ("c", Intent::Schedulable)];
        let nodes = nodes.map(|(id, intent)| node(id, NodeStatus::Alive, intent));
        let shards = shard(&["a", "b", "c"]);
        assert_eq!(first_shortfall(&shards, &nodes, |_| three_copies(2)), None);
        assert_eq!(first_shortfall(&shards, &nodes, |_| three_copies(3)).unwrap().remaining, 2);
    }

    #[test]
    fn each_shard_needs_the_copies_of_its_own_collection() {
        let nodes = [("a", Intent::Maintenance), ("b", Intent::Schedulable), ("c", Intent::Schedulable)];
        let nodes = nodes.map(|(id, intent)| node(id, NodeStatus::Alive, intent));
        let ([of_default], [mut named]) = (shard(&["a", "b", "c"]), shard(&["a", "b", "c"]));
        named.collection = Some(ruvector_cluster_protocol::ids::CollectionId(7));
        let shards = [of_default, named];
        let redundancy_of =
            |shard: &ShardDetails| three_copies(if shard.collection.is_some() { 3 } else { 1 });
        assert_eq!(first_shortfall(&shards, &nodes, redundancy_of).unwrap().shard, &shards[1]);
    }

    #[test]
    fn a_second_missing_copy_is_unsafe() {
        let all = ["a", "b", "c"];
        for found in [
            unavailable(&["a", "b"], NodeStatus::Alive, Intent::Schedulable),
            unavailable(&all, NodeStatus::Suspect, Intent::Schedulable),
            unavailable(&all, NodeStatus::Down, Intent::Schedulable),
            unavailable(&all, NodeStatus::Alive, Intent::Maintenance),
        ] {
            assert_eq!(found.as_deref(), Some("ac"));
        }
    }

    #[test]
    fn only_a_drained_node_has_finished_its_drain() {
        assert_eq!(drain_end(&node("a", NodeStatus::Alive, Intent::Drained)), DrainEnd::Emptied);
        assert_eq!(drain_end(&node("a", NodeStatus::Down, Intent::Drained)), DrainEnd::Rebuilt);
        assert_eq!(drain_end(&node("a", NodeStatus::Alive, Intent::Schedulable)), DrainEnd::Cancelled);
    }
}
