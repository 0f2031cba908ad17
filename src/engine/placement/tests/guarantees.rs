//! Tests the guarantees of docs/internals/planner.md: moves compared with the lower bound, nodes within one copy of their share,
//! which nodes are sources and targets, and the rules in every intermediate state.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::super::problem::{Action, Copy, NodeSpec, NodeUse, Problem, ShardUse};
use super::super::solve::{Balancing, Solution, solve};
use super::oracle::best;
use super::quality::{copying_steps, is_even, marks, transfers};
use super::{carry_out, cases, counts, fresh, node, same_cases, settle, settled, worst_crowding};

/// Asserts that each node holds its weighted quota, rounded down or up. Valid only if no rack is too small.
fn assert_within_one_of_quota(problem: &Problem) {
    let counts = counts(problem);
    let due = |node: &NodeSpec| if node.usage.keeps() { u128::from(node.capacity) } else { 0 };
    let weight: u128 = problem.nodes.iter().map(due).sum();
    let copies: u128 = counts.iter().map(|count| u128::from(*count)).sum();
    for (number, node) in problem.nodes.iter().enumerate() {
        let quota = copies * due(node);
        let held = u128::from(counts[number]);
        assert!((quota / weight..=quota.div_ceil(weight)).contains(&held), "node {number} of {counts:?}");
    }
}

/// A move to a second rack leaves two copies in each rack. Removing the surplus then would leave one rack with a single copy.
#[test]
fn surplus_copy_stays_if_a_move_of_the_same_plan_makes_it_useful() {
    use NodeUse::{Closed, Draining, Open};
    let nodes = [
        (0, Closed),
        (0, Closed),
        (1, Open),
        (3, Draining),
        (0, Closed),
        (3, Open),
        (1, Closed),
        (1, Open),
        (1, Closed),
        (0, Closed),
        (0, Closed),
    ];
    let mut problem = fresh(1, nodes.map(|(rack, usage)| NodeSpec { usage, ..node(500, rack) }).to_vec());
    (problem.zone_of_rack, problem.zones, problem.classes[0].replication_factor) = (vec![0, 1, 0, 1], 2, 3);
    let shard = &mut problem.shards[0];
    shard.copies = [6, 2, 3, 7].into_iter().map(|node| Copy { node, in_sync: true }).collect();
    (shard.usage, shard.has_primary) = (ShardUse::Open, true);
    let solution = solve(&problem, Some(Balancing::FULL));
    carry_out(&mut problem, &solution);
    assert_eq!(problem.shards[0].copies.len(), 4, "{:?}", solution.steps);
}

/// Builds a cluster of 45 nodes in 5 racks, with the given weights and 600 shards.
fn cluster(weight: impl Fn(usize) -> u64) -> Problem {
    let problem = settled(600, (0..45).map(|number| node(weight(number), number % 5)).collect());
    assert_within_one_of_quota(&problem);
    problem
}

/// A change to a cluster, and the node that must be the source or target of every transfer, if any.
struct Event {
    name: &'static str,
    change: fn(&mut Problem),
    source: Option<usize>,
    target: Option<usize>,
}

const EVENTS: [Event; 6] = [
    Event {
        name: "join",
        change: |problem| problem.nodes.push(node(1_000, 0)),
        source: None,
        target: Some(45),
    },
    Event {
        name: "drain",
        change: |problem| problem.nodes[22].usage = NodeUse::Draining,
        source: Some(22),
        target: None,
    },
    Event { name: "loss", change: lose_the_seventh, source: Some(7), target: None },
    Event {
        name: "twice the weight",
        change: |problem| problem.nodes[13].capacity *= 2,
        source: None,
        target: Some(13),
    },
    Event {
        name: "half the weight",
        change: |problem| problem.nodes[13].capacity /= 2,
        source: Some(13),
        target: None,
    },
    Event {
        name: "five join, one a rack",
        change: |problem| problem.nodes.extend((0..5).map(|rack| node(1_000, rack))),
        source: None,
        target: None,
    },
];

fn lose_the_seventh(problem: &mut Problem) {
    problem.nodes[7].usage = NodeUse::Dead;
    fail_over(problem);
}

/// Fails over like the coordinator does before it plans. A shard without a reachable in-sync copy becomes unavailable.
fn fail_over(problem: &mut Problem) {
    for shard in &mut problem.shards {
        let answers = |node: usize| problem.nodes[node].usage.is_up();
        match shard.copies.iter().position(|copy| copy.in_sync && answers(copy.node)) {
            Some(0) => {}
            Some(place) => shard.copies.swap(0, place),
            None => shard.usage = ShardUse::Unavailable,
        }
    }
}

fn assert_goes_between(solution: &Solution, event: &Event) {
    for action in copying_steps(solution) {
        let Action::Move { from, to } = action else { panic!("{}: {action:?}", event.name) };
        assert!(event.source.is_none_or(|source| source == from), "{}: {action:?}", event.name);
        assert!(event.target.is_none_or(|target| target == to), "{}: {action:?}", event.name);
    }
}

/// The ratio of moves to the lower bound is 1.00, and nothing moves between unaffected nodes.
#[test]
fn joins_leaves_and_weight_changes_meet_the_lower_bound() {
    for event in &EVENTS {
        let mut problem = cluster(|_| 1_000);
        (event.change)(&mut problem);
        let solution = settle(&mut problem);
        assert!(transfers(&solution) >= 15, "{}: there is something to do", event.name);
        assert_eq!(transfers(&solution), solution.lower_bound, "{}", event.name);
        assert_goes_between(&solution, event);
        assert_within_one_of_quota(&problem);
        assert!((0..600).all(|shard| worst_crowding(&problem, shard) == 0), "{}", event.name);
    }
}

/// The same with weights of 1 to 4.
#[test]
fn mixed_weights_stay_near_the_lower_bound() {
    for event in &EVENTS {
        let mut problem = cluster(|number| 1_000 * (1 + number as u64 % 4));
        (event.change)(&mut problem);
        let solution = settle(&mut problem);
        assert!(transfers(&solution) * 100 <= solution.lower_bound * 105, "{}", event.name);
        assert_within_one_of_quota(&problem);
        assert!((0..600).all(|shard| worst_crowding(&problem, shard) == 0), "{}", event.name);
    }
}

prop_compose! {
    /// Weights of 1 to 4, and of half to one and a half times that, in racks of random sizes.
    fn reweighed()(
        nodes in prop::collection::vec((1_u64..5, 0_usize..6, 1_u64..4), 24..40),
        shards in 150_usize..300,
    ) -> (Problem, Vec<u64>) {
        let specs = nodes.iter().map(|(weight, rack, _)| node(weight * 500, *rack)).collect();
        let weights = nodes.iter().map(|(weight, _, factor)| weight * factor * 250).collect();
        (settled(shards, specs), weights)
    }
}

/// Weights and racks are random, and all weights change at once. The bound may be unreachable, so the plans furthest from it are
/// compared with the exact oracle.
#[test]
fn mixed_weights_and_racks_stay_within_5_percent_of_optimum() {
    let mut runner = TestRunner::new_with_rng(cases(1), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let (mut copied, mut least, mut worst) = (0, 0, 1_000);
    for _ in 0..cases(40).cases {
        let (mut problem, weights) = reweighed().new_tree(&mut runner).unwrap().current();
        problem.nodes.iter_mut().zip(weights).for_each(|(node, weight)| node.capacity = weight);
        let before = problem.clone();
        let solution = settle(&mut problem);
        assert!(is_even(&problem));
        let (transfers, bound) = (transfers(&solution), solution.lower_bound);
        copied += transfers;
        least += bound;
        if transfers * 100 > bound * 102 {
            let exact = best(&before, &marks(&before)).unwrap().transfers as u64;
            println!("{transfers} transfers; the lower bound is {bound}, and the optimum is {exact}");
            assert!(exact >= bound && transfers * 100 <= exact * 105);
            worst = worst.max(transfers * 1_000 / exact);
        }
    }
    let report = format!(
        "{copied} transfers; the lower bounds add up to {least}; the worst checked plan needs {worst} thousandths of the optimum"
    );
    println!("{report}");
    assert!(copied * 100 <= least * 105, "{report}");
}

/// A change to one node.
#[derive(Clone, Copy, Debug)]
enum Change {
    Joins { weight: u64, rack: usize },
    Becomes(NodeUse),
    Weighs(u64),
    HasSpaceFor(i64),
}

fn change() -> impl Strategy<Value = (Change, usize)> {
    let usage = prop::sample::select(vec![
        NodeUse::Closed,
        NodeUse::Queued,
        NodeUse::Maintenance,
        NodeUse::Away,
        NodeUse::Draining,
        NodeUse::Dead,
    ]);
    let change = prop_oneof![
        (1_u64..5, 0_usize..5).prop_map(|(weight, rack)| Change::Joins { weight: weight * 500, rack }),
        usage.prop_map(Change::Becomes),
        (0_u64..5).prop_map(|weight| Change::Weighs(weight * 500)),
        (0_i64..40).prop_map(Change::HasSpaceFor),
    ];
    (change, any::<usize>())
}

fn happens(problem: &mut Problem, (change, draw): (Change, usize)) {
    let place = draw % problem.nodes.len();
    match change {
        Change::Joins { weight, rack } => problem.nodes.push(node(weight, rack)),
        Change::Becomes(usage) => problem.nodes[place].usage = usage,
        Change::Weighs(weight) => problem.nodes[place].capacity = weight,
        Change::HasSpaceFor(bytes) => problem.nodes[place].space.disk = Some(bytes),
    }
}

/// Bytes of all copies on each node.
fn bytes(problem: &Problem) -> Vec<i64> {
    let mut bytes = vec![0; problem.nodes.len()];
    for shard in &problem.shards {
        shard.copies.iter().for_each(|copy| bytes[copy.node] += shard.size.disk as i64);
    }
    bytes
}

proptest! {
    #![proptest_config(same_cases(96))]

    /// Combines joins, drains, failures, full disks, maintenance and weight changes. `carry_out` checks every intermediate state.
    #[test]
    fn plan_after_any_changes_keeps_the_rules_and_is_final(
        nodes in prop::collection::vec((1_u64..5, 0_usize..5), 4..16),
        shards in 1_usize..100,
        changes in prop::collection::vec(change(), 1..8),
    ) {
        let mut problem = settled(shards, nodes.into_iter().map(|(weight, rack)| node(weight * 500, rack)).collect());
        for (number, shard) in problem.shards.iter_mut().enumerate() {
            shard.size = super::on_disk(1 + number as u64 % 5);
        }
        problem.zone_of_rack = vec![0; 5];
        changes.into_iter().for_each(|change| happens(&mut problem, change));
        fail_over(&mut problem);
        let before = bytes(&problem);
        let solution = solve(&problem, Some(Balancing::FULL));
        prop_assert!(solution.lower_bound <= transfers(&solution));
        carry_out(&mut problem, &solution);
        let after = bytes(&problem);
        for (number, node) in problem.nodes.iter().enumerate() {
            let came = after[number] - before[number];
            prop_assert!(node.space.disk.is_none_or(|free| came <= free), "node {} takes {}", number, came);
            // Rolled-back trial moves must not leave extra free space.
            let left = node.space.disk.map(|free| free + before[number] - after[number]);
            prop_assert_eq!(solution.space_left[number].disk, left, "room on node {}", number);
        }
        for (number, shard) in problem.shards.iter().enumerate() {
            if solution.unplaced.iter().all(|(of, _)| *of != number) {
                prop_assert_eq!(shard.copies.len(), problem.classes[0].replication_factor);
                prop_assert!(shard.copies.iter().all(|copy| problem.nodes[copy.node].usage.keeps()));
            }
        }
        // If a node can only give or only keep, balance may be unreachable. quality.rs checks those cases against the oracle.
        let is_free = |node: &NodeSpec| {
            let is_plain = matches!(node.usage, NodeUse::Open | NodeUse::Draining | NodeUse::Dead);
            is_plain && node.capacity > 0 && node.space.disk.is_none()
        };
        if problem.nodes.iter().all(is_free) && solution.unplaced.is_empty() {
            prop_assert!(is_even(&problem));
        }
        // Update the free space, as later heartbeats would.
        for (number, node) in problem.nodes.iter_mut().enumerate() {
            node.space.disk = node.space.disk.map(|free| free + before[number] - after[number]);
        }
        prop_assert_eq!(solve(&problem, Some(Balancing::FULL)).steps, vec![]);
    }
}
