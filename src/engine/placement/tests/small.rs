//! Small problems whose solution is obvious.

use super::*;

#[test]
fn first_copies_are_even_and_in_different_racks() {
    let problem =
        settled(64, vec![node(1_000, 0), node(1_000, 0), node(1_000, 1), node(1_000, 1), node(1_000, 2)]);
    // The one node of the third rack must hold a copy of each shard.
    assert_eq!(counts(&problem), [32, 32, 32, 32, 64]);
    let primaries = primaries(&problem);
    assert!(primaries.iter().all(|count| (12..=13).contains(count)), "{primaries:?}");
}

#[test]
fn a_newcomer_gets_its_share_and_nothing_moves_between_the_others() {
    let mut problem = settled(64, vec![node(1_000, 0); 5]);
    problem.nodes.push(node(1_000, 0));
    let solution = settle(&mut problem);
    let moves: Vec<_> = solution.steps.iter().filter(|step| step.why == Why::Balance).collect();
    assert_eq!(moves.len(), 32);
    assert_eq!(solution.lower_bound, 32);
    assert!(moves.iter().all(|step| matches!(step.action, Action::Move { to: 5, .. })));
    assert_eq!(counts(&problem), [32; 6]);
    assert!(primaries(&problem).iter().all(|count| (10..=11).contains(count)));
}

#[test]
fn drain_takes_one_move_per_copy() {
    let mut problem = settled(
        60,
        vec![node(1_000, 0), node(1_000, 1), node(1_000, 2), node(1_000, 0), node(1_000, 1), node(1_000, 2)],
    );
    problem.nodes[0].usage = NodeUse::Draining;
    let solution = settle(&mut problem);
    assert_eq!(counts(&problem)[0], 0);
    let moves = solution.steps.iter().filter(|step| matches!(step.action, Action::Move { .. })).count();
    assert_eq!(moves as u64, 30);
    assert_eq!(solution.lower_bound, 30);
}

#[test]
fn unplaceable_copy_is_reported_and_stays() {
    let mut problem = settled(8, vec![node(1_000, 0); 3]);
    problem.nodes[1].usage = NodeUse::Draining;
    let solution = solve(&problem, Some(Balancing::FULL));
    assert_eq!(solution.unplaced.len(), 8);
    assert!(solution.unplaced.iter().all(|(_, why)| *why == Blocked::TooFewNodes));
    assert!(solution.steps.iter().all(|step| matches!(step.action, Action::Promote { .. })));
    problem.nodes[1].usage = NodeUse::Open;
    problem.nodes[2].usage = NodeUse::Dead;
    problem.nodes.push(NodeSpec { usage: NodeUse::Closed, ..node(1_000, 0) });
    assert!(solve(&problem, None).unplaced.iter().all(|(_, why)| *why == Blocked::NoSpace));
}

#[test]
fn fewer_nodes_than_copies_wanted_get_one_each() {
    let mut problem = fresh(4, vec![node(1_000, 0), node(1_000, 1)]);
    let solution = solve(&problem, Some(Balancing::FULL));
    assert_eq!(solution.unplaced.len(), 4);
    carry_out(&mut problem, &solution);
    assert_eq!(counts(&problem), [4, 4]);
    problem.nodes.push(node(1_000, 1));
    let solution = settle(&mut problem);
    assert_eq!(solution.steps.iter().filter(|step| step.why == Why::Missing).count(), 4);
    assert_eq!(counts(&problem), [4, 4, 4]);
}

#[test]
fn copies_that_share_a_rack_move_to_a_new_one() {
    let mut problem = settled(30, vec![node(1_000, 0), node(1_000, 0), node(1_000, 1), node(1_000, 1)]);
    problem.zone_of_rack.push(0);
    problem.nodes.push(node(1_000, 2));
    let solution = settle(&mut problem);
    assert_eq!(solution.steps.iter().filter(|step| step.why == Why::Spread).count(), 30);
    assert!((0..30).all(|shard| worst_crowding(&problem, shard) == 0));
}

#[test]
fn a_lost_copy_is_readmitted_where_it_was() {
    let mut problem = settled(6, vec![node(1_000, 0); 4]);
    let lost = problem.shards[2].copies.pop().unwrap().node;
    problem.shards[2].idle.push(lost);
    let solution = settle(&mut problem);
    assert_eq!(solution.steps.len(), 1);
    assert_eq!((solution.steps[0].action, solution.steps[0].why), (Action::Add { to: lost }, Why::Readmit));
}

/// Balancing redirects the copy that would refill the idle one to a node with a deficit. The same plan must remove the idle copy.
#[test]
fn idle_copy_skipped_by_balancing_is_removed_in_the_same_plan() {
    let mut problem = settled(6, vec![node(1_000, 0); 4]);
    // Three nodes hold 3 copies, d two, and one more is to be filled on c.
    let copies = [[0, 1], [0, 1], [2, 0], [2, 1], [2, 3], [0, 3]];
    for (shard, nodes) in problem.shards.iter_mut().zip(copies) {
        shard.copies = nodes.map(|node| Copy { node, in_sync: true }).into_iter().collect();
    }
    problem.classes[0].replication_factor = 2;
    problem.shards[5].copies.truncate(1);
    problem.shards[5].idle.push(2);
    let solution = settle(&mut problem);
    let actions: Vec<_> = solution.steps.iter().map(|step| step.action).collect();
    assert!(
        actions.contains(&Action::Add { to: 3 }) && actions.contains(&Action::Remove { from: 2 }),
        "{actions:?}"
    );
}

/// Apply rejects a move onto an idle copy, so the planner would propose it forever (simulation seed 200028).
#[test]
fn balancing_does_not_move_onto_a_refilled_idle_copy() {
    let mut problem = settled(6, vec![node(1_000, 0); 4]);
    // a holds five copies; one of them leaves for d, and the shard's missing one is filled again on c.
    let copies = [[0, 1], [0, 1], [0, 2], [0, 3], [1, 2], [0, 2]];
    for (shard, nodes) in problem.shards.iter_mut().zip(copies) {
        shard.copies = nodes.map(|node| Copy { node, in_sync: true }).into_iter().collect();
    }
    problem.classes[0].replication_factor = 2;
    for shard in 0..6 {
        let mut problem = problem.clone();
        let idle = problem.shards[shard].copies.pop().unwrap().node;
        problem.shards[shard].idle.push(idle);
        settle(&mut problem);
    }
}

#[test]
fn surplus_copy_is_removed_from_the_shared_rack() {
    for busy in 0..4 {
        // Nodes 0 and 3 share a rack. The nodes' counts must not affect the choice.
        let mut problem = fresh(3, [0, 1, 2, 0].map(|rack| node(1_000, rack)).to_vec());
        for (number, shard) in problem.shards.iter_mut().enumerate() {
            let nodes = if number == 0 { vec![0, 1, 2, 3] } else { vec![busy] };
            shard.copies = nodes.into_iter().map(|node| Copy { node, in_sync: true }).collect();
            (shard.usage, shard.has_primary) = (ShardUse::Open, true);
        }
        let solution = solve(&problem, None);
        carry_out(&mut problem, &solution);
        let mut nodes: Vec<usize> = problem.shards[0].copies.iter().map(|copy| copy.node).collect();
        nodes.sort_unstable();
        assert!(nodes == [0, 1, 2] || nodes == [1, 2, 3], "{nodes:?}");
    }
}

#[test]
fn maintenance_moves_primaries_and_no_copy() {
    let mut problem = settled(12, vec![node(1_000, 0); 4]);
    problem.nodes[3].usage = NodeUse::Maintenance;
    let solution = settle(&mut problem);
    assert!(!solution.steps.is_empty());
    assert!(solution.steps.iter().all(|step| matches!(step.action, Action::Promote { .. })));
    assert_eq!(primaries(&problem), [4, 4, 4, 0]);
}

#[test]
fn dead_nodes_copies_are_replaced_the_shards_in_danger_first() {
    let mut problem = settled(40, vec![node(1_000, 0); 6]);
    for (id, shard) in problem.shards.iter_mut().enumerate() {
        let nodes = if id % 4 == 0 { [2, 0, 1] } else { [4, id % 2, 2 + id % 2] };
        shard.copies = nodes.map(|node| Copy { node, in_sync: true }).into_iter().collect();
    }
    for dead in [0, 1] {
        problem.nodes[dead].usage = NodeUse::Dead;
    }
    let left = |problem: &Problem, shard: usize| {
        problem.shards[shard].copies.iter().filter(|copy| copy.node > 1).count()
    };
    let solution = solve(&problem, None);
    let safety: Vec<_> = solution.steps.iter().map(|step| left(&problem, step.shard)).collect();
    assert!(safety.is_sorted() && safety.contains(&1) && safety.contains(&2), "{safety:?}");
    settle(&mut problem);
    assert_eq!(counts(&problem)[..2], [0, 0]);
}

#[test]
fn balancing_respects_start_and_stop_thresholds() {
    use crate::engine::placement::problem::Tolerance;
    let mut problem = settled(1_000, vec![node(1_000, 0); 10]);
    problem.nodes.push(node(1_000, 0));
    let tolerance = |upto_thousandths| Tolerance { upto_thousandths };
    let balancing = Balancing::between(tolerance(1_100), tolerance(1_050));
    let solution = solve(&problem, Some(balancing));
    carry_out(&mut problem, &solution);
    let counts = counts(&problem);
    // The share is 272.7: nodes within 5 % of it are left alone.
    assert!(counts.iter().all(|count| (259..=286).contains(count)), "{counts:?}");
    assert!(solve(&problem, Some(balancing)).steps.is_empty());
    let narrower = Balancing::between(tolerance(1_000), tolerance(1_000));
    assert!(!solve(&problem, Some(narrower)).steps.is_empty());
}

/// If the shard's balancing step came first, its cool-down could delay the missing copy again and again.
#[test]
fn missing_copy_does_not_wait_for_balancing() {
    let nodes = [1, 2, 0, 1, 2, 0].map(|rack| node(1_000, rack));
    let shard = |copies: &[usize], idle: &[usize]| ShardSpec {
        usage: ShardUse::Open,
        copies: copies.iter().map(|node| Copy { node: *node, in_sync: true }).collect(),
        has_primary: true,
        idle: idle.to_vec(),
        barred: Vec::new(),
        size: super::on_disk(1),
        collection: 0,
    };
    let problem = Problem {
        nodes: nodes.to_vec(),
        zone_of_rack: vec![0; 3],
        zones: 1,
        shards: vec![
            shard(&[2, 4], &[3]),
            shard(&[0, 5, 4], &[]),
            shard(&[2, 3, 4], &[]),
            shard(&[2, 4, 3], &[]),
            shard(&[2, 3, 1], &[]),
        ],
        collections: vec![0],
        urgent: [].into(),
        last_resort: vec![],
        weights: vec![],
        failed_targets: [].into(),
        duplicates: [].into(),
        classes: vec![Class::unrestricted(3)],
    };
    let steps = solve(&problem, Some(Balancing::FULL)).steps;
    assert!(steps.iter().filter(|step| step.shard == 0).count() > 1, "it is also balanced: {steps:?}");
    assert!(steps[0].shard == 0 && matches!(steps[0].action, Action::Add { .. }), "{steps:?}");
}

/// Apply rejects such a move, so the planner would propose it again until the copy is deleted.
#[test]
fn a_node_that_still_deletes_a_copy_is_not_planned_to_take_another() {
    let mut problem = fresh(1, vec![node(1_000, 0), node(1_000, 1), node(1_000, 2)]);
    problem.classes[0].replication_factor = 2;
    let copies = Copies::from_iter([Copy { node: 0, in_sync: true }]);
    problem.nodes[2].usage = NodeUse::Dead;
    problem.shards[0] =
        ShardSpec { usage: ShardUse::Open, copies, has_primary: true, barred: vec![1], ..unassigned() };
    let solution = solve(&problem, Some(Balancing::FULL));
    assert_eq!(solution.steps, vec![]);
    assert_eq!(solution.unplaced, vec![(0, Blocked::NoSpace)]);
    problem.shards[0].barred.clear();
    assert_eq!(solve(&problem, Some(Balancing::FULL)).steps.len(), 1);
}

/// The rack without a full copy has an idle one. The first plan removes that, and the second moves a copy there.
#[test]
fn node_takes_a_copy_after_its_idle_copy_is_removed() {
    let mut problem = fresh(1, vec![node(500, 1), node(500, 0), node(500, 0)]);
    problem.classes[0].replication_factor = 2;
    let copies = Copies::from_iter([2, 1].map(|node| Copy { node, in_sync: true }));
    problem.shards[0] =
        ShardSpec { usage: ShardUse::Open, copies, has_primary: true, idle: vec![0], ..unassigned() };
    let actions = |solution: &Solution| solution.steps.iter().map(|step| step.action).collect::<Vec<_>>();
    let first = solve(&problem, Some(Balancing::FULL));
    assert_eq!(actions(&first), [Action::Remove { from: 0 }]);
    carry_out(&mut problem, &first);
    let second = solve(&problem, Some(Balancing::FULL));
    assert_eq!(actions(&second), [Action::Move { from: 1, to: 0 }]);
    carry_out(&mut problem, &second);
    assert_eq!(solve(&problem, Some(Balancing::FULL)).steps, vec![]);
}

#[test]
fn copies_are_spread_to_a_failed_target_only_if_there_is_no_other() {
    let mut problem = super::fresh(1, [0, 0, 1, 2, 2].map(|rack| node(1_000, rack)).to_vec());
    let copies = [0, 1, 2].map(|node| Copy { node, in_sync: true }).into_iter().collect();
    problem.shards[0] = ShardSpec { usage: ShardUse::Open, has_primary: true, copies, ..super::unassigned() };
    let moves =
        |problem: &Problem| solve(problem, None).steps.iter().map(|step| step.action).collect::<Vec<_>>();
    problem.failed_targets.insert((0, 3), 2);
    assert_eq!(moves(&problem), [Action::Move { from: 1, to: 4 }]);

    (problem.nodes[4].usage, problem.last_resort) = (NodeUse::Closed, vec![4]);
    assert_eq!(moves(&problem), [Action::Move { from: 1, to: 3 }]);
}
