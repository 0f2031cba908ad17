//! On healthy nodes, repairs reach a correct placement from every initial placement, at every replication factor.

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
    problem.replication_factor = factor;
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
            assert_eq!(problem.shards[0].copies.len(), problem.replication_factor, "{start:?}");
            assert_eq!(worst_crowding(&problem, 0), 0, "{start:?}");
            return;
        }
        solution.steps.truncate(steps);
        carry_out(&mut problem, &solution);
    }
    panic!("the plans never end: {start:?}");
}

#[test]
fn every_placement_is_repaired() {
    for cluster in CLUSTERS {
        let nodes = cluster.0.len();
        for set in 1..1_usize << nodes {
            let mut holders: Vec<usize> = (0..nodes).filter(|node| set >> node & 1 == 1).collect();
            for _ in 0..holders.len() {
                holders.rotate_left(1);
                for factor in 1..=5 {
                    let problem = one_shard(cluster, &holders, factor);
                    // The coordinator plans again after each step of a shard.
                    assert_converges(&problem, None, 1);
                    assert_converges(&problem, Some(Balancing::FULL), usize::MAX);
                }
            }
        }
    }
}

#[test]
fn two_pairs_of_copies_stay_while_the_third_rack_is_full() {
    let mut problem = one_shard(CLUSTERS[0], &[0, 1, 2, 3], 3);
    problem.nodes[4..].iter_mut().for_each(|node| node.usage = NodeUse::Full);
    let solution = solve(&problem, Some(Balancing::FULL));
    assert_eq!(solution.steps, []);
    assert_eq!(solution.unplaced, [(0, Blocked::NoSpace)]);
}
