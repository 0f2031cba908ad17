//! Placement as an operator sees it: a cluster in, a plan out.

mod cluster;
mod explain;
mod first;
mod golden;

use cluster::{Cluster, Condition, NOW_MS};
use ruvector_cluster::placement::{PlanOptions, Planned, planned};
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
