//! On healthy nodes, repairs reach a correct placement from every initial placement, at every replication factor.

use ruvector_cluster_effort::quick_or_full;

use super::*;

/// For each cluster: the rack of each node, and the zone of each rack.
const CLUSTERS: [(&[usize], &[usize]); 8] = [
    (&[0, 0, 1, 1, 2, 2], &[0, 0, 0]),
    (&[0, 0, 1, 1, 2, 2], &[0, 0, 1]),
    (&[0, 0, 1, 1, 2, 2], &[0, 1, 2]),
    (&[0, 0, 0, 1, 1, 1, 2, 3], &[0, 0, 0, 0]),
    (&[0, 0, 0, 1, 1, 1, 2, 3], &[0, 0, 1, 1]),
    (&[0, 0, 0, 1, 1, 1, 2, 3], &[0, 1, 0, 1]),
    (&[0, 0, 1, 1, 2, 2, 3, 4], &[0, 1, 2, 0, 1]),
    (&[0, 0, 1, 2, 3, 3, 4, 5], &[0, 0, 1, 1, 2, 3]),
];

/// Returns a problem with one shard, whose copies are on `holders`, the primary first.
fn one_shard((racks, zones): (&[usize], &[usize]), holders: &[usize], factor: usize) -> Problem {
    let mut problem = fresh(1, racks.iter().map(|rack| node(1_000, *rack)).collect());
    problem.zone_of_rack = zones.to_vec();
    problem.zones = zones.iter().max().unwrap() + 1;
    problem.classes[0].replication_factor = factor;
    let shard = &mut problem.shards[0];
    shard.copies = holders.iter().map(|node| Copy { node: *node, in_sync: true }).collect();
    (shard.usage, shard.has_primary) = (ShardUse::Open, true);
    problem
}

/// Plans repeatedly, and carries out at most `steps` of each plan.
fn assert_converges(start: &Problem, balancing: Option<Balancing>, steps: usize) {
    let mut problem = start.clone();
    for _ in 0..3 * problem.nodes.len() {
        let mut solution = solve(&problem, balancing);
        assert_eq!(solution.unplaced, [], "{start:?}");
        if solution.steps.is_empty() {
            assert_eq!(problem.shards[0].copies.len(), problem.classes[0].replication_factor, "{start:?}");
            assert_eq!(worst_crowding(&problem, 0), 0, "{start:?}");
            return;
        }
        solution.steps.truncate(steps);
        carry_out(&mut problem, &solution);
    }
    panic!("the plans never end: {start:?}");
}

/// Returns every set of holders on each cluster, with each holder as the primary, at factors 1 to 5.
fn placements() -> impl Iterator<Item = Problem> {
    let mut problems = Vec::new();
    for cluster in CLUSTERS {
        let nodes = cluster.0.len();
        for set in 1..1_usize << nodes {
            let mut holders: Vec<usize> = (0..nodes).filter(|node| set >> node & 1 == 1).collect();
            for _ in 0..holders.len() {
                holders.rotate_left(1);
                problems.extend((1..=5).map(|factor| one_shard(cluster, &holders, factor)));
            }
        }
    }
    problems.into_iter()
}

#[test]
fn every_placement_is_repaired() {
    for problem in placements().step_by(quick_or_full(23, 1)) {
        // The coordinator plans again after each step of a shard.
        assert_converges(&problem, None, 1);
        assert_converges(&problem, Some(Balancing::FULL), usize::MAX);
    }
}

#[test]
fn two_pairs_of_copies_stay_while_the_third_rack_is_full() {
    let mut problem = one_shard(CLUSTERS[0], &[0, 1, 2, 3], 3);
    problem.nodes[4..].iter_mut().for_each(|node| node.usage = NodeUse::Closed);
    let solution = solve(&problem, Some(Balancing::FULL));
    assert_eq!(solution.steps, []);
    assert_eq!(solution.unplaced, [(0, Blocked::NoSpace)]);
}

#[test]
fn working_copies_are_not_removed_in_favor_of_one_that_is_out_of_sync() {
    for holders in [&[0, 1, 2, 3, 4][..], &[0, 1, 2, 4]] {
        let mut problem = one_shard((&[0, 0, 1, 1, 2], &[0, 0, 0]), holders, 3);
        problem.shards[0].copies.last_mut().unwrap().in_sync = false;
        let solution = solve(&problem, Some(Balancing::FULL));
        carry_out(&mut problem, &solution);
        assert_eq!(answering(&problem, 0), holders.len() - 1, "{:?}", solution.steps);
    }
}

#[test]
fn no_plan_leaves_fewer_working_copies_than_the_factor() {
    for mut start in
        placements().step_by(quick_or_full(23, 1)).filter(|problem| problem.shards[0].copies.len() > 1)
    {
        start.shards[0].copies[1].in_sync = false;
        for balancing in [None, Some(Balancing::FULL)] {
            let mut problem = start.clone();
            carry_out(&mut problem, &solve(&start, balancing));
            assert!(
                answering(&problem, 0) >= answering(&start, 0).min(start.classes[0].replication_factor),
                "{start:?}"
            );
        }
    }
}
