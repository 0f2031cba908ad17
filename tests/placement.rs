//! Placement as an operator sees it: a cluster in, a plan out.

mod cluster;
mod explain;
mod first;
mod golden;

use cluster::{Cluster, Condition, NOW_MS, Node};
use ruvector_cluster::unstable::placement::{PlanOptions, Planned, planned};
use ruvector_cluster_protocol::wire::RebalancePolicy;

fn plan(cluster: &Cluster) -> Planned {
    let policy = RebalancePolicy { down_grace_ms: 0, ..RebalancePolicy::default() };
    let (metadata, soft) = cluster.state();
    planned(&metadata, &soft, &policy, &PlanOptions::for_operator(NOW_MS, &policy))
}

#[test]
fn plan_does_not_depend_on_the_order_of_the_description() {
    let mut cluster = Cluster::empty(200, 12, 4);
    let first = plan(&cluster);
    assert_eq!(cluster.carry_out(&first).first(), None);
    cluster.set_condition(3, Condition::Down);
    cluster.set_condition(7, Condition::Draining);
    let planned = plan(&cluster);
    assert!(planned.plan.moves.len() > 50);
    let mut reversed = cluster.clone();
    reversed.nodes.reverse();
    let last = reversed.nodes.len() - 1;
    for copy in reversed.shards.iter_mut().flat_map(|shard| &mut shard.copies) {
        *copy = last - *copy;
    }
    assert_eq!(plan(&reversed).plan.moves, planned.plan.moves);
}

#[test]
fn small_collections_are_as_even_as_one_large_one() {
    let mut cluster = Cluster { collections: 200, ..Cluster::empty(200, 6, 1) };
    let first = plan(&cluster);
    assert_eq!((first.plan.after.min_copies, first.plan.after.max_copies), (100, 100));
    assert_eq!(cluster.carry_out(&first).first(), None);
    cluster.nodes.push(Node::new("n99999", "r000"));
    let joined = plan(&cluster);
    assert_eq!((joined.plan.after.min_copies, joined.plan.after.max_copies), (85, 86));
    assert_eq!(cluster.carry_out(&joined).first(), None);
    assert_eq!(plan(&cluster).plan.moves, []);
}
