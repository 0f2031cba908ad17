//! Compares plans with the exact oracle and the lower bound.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::super::balance::Targets;
use super::super::bound::Marks;
use super::super::forced::force;
use super::super::layout::{Layout, Unit};
use super::super::problem::{Action, Class, Copies, Copy, NodeSpec, NodeUse, Problem, ShardSpec, ShardUse};
use super::super::solve::{Balancing, Solution, solve};
use super::oracle::{Quality, best};
use super::{carry_out, cases, counts, node, same_cases, settled, worst_crowding};

pub(super) fn transfers(solution: &Solution) -> u64 {
    let copies = |action| matches!(action, Action::Move { .. } | Action::Add { .. });
    solution.steps.iter().filter(|step| copies(step.action)).count() as u64
}

/// Returns each node's final range of copies. A node that can only give keeps its share.
pub(super) fn marks(problem: &Problem) -> Vec<Marks> {
    let mut layout = Layout::new(problem);
    force(&mut layout);
    let shares = layout.shares(Unit::Copies);
    let targets = Targets::of(&layout, &shares, 1_000);
    let nodes = targets.marks.iter().enumerate();
    nodes
        .map(|(node, marks)| match problem.nodes[node].usage {
            NodeUse::Closed => Marks { low: layout.count()[node].min(shares.ceil(node)), ..*marks },
            _ => *marks,
        })
        .collect()
}

fn quality(problem: &Problem, marks: &[Marks], transfers: u64) -> Quality {
    let outside = |(count, marks): (&u64, &Marks)| {
        (count.saturating_sub(marks.high) + marks.low.saturating_sub(*count)) as i64
    };
    let uneven = counts(problem).iter().zip(marks).map(outside).sum();
    Quality { uneven, transfers: transfers as i64 }
}

prop_compose! {
    fn clusters()(
        nodes in prop::collection::vec((1_u64..4, 0_usize..4, 0_u8..16), 2..9),
        zones in 1_usize..3,
        replication_factor in 1_usize..4,
        shards in prop::collection::vec(prop::collection::vec(0_usize..1_000, 3), 1..14),
    ) -> Problem {
        let nodes: Vec<NodeSpec> = nodes.into_iter().map(|(weight, rack, usage)| NodeSpec {
            capacity: weight * 500,
            rack,
            usage: match usage {
                0 => NodeUse::Closed,
                1 => NodeUse::Away,
                2 => NodeUse::Draining,
                3 => NodeUse::Dead,
                _ => NodeUse::Open,
            },
            space: Default::default(),
        }).collect();
        let shards = shards.into_iter().map(|draws| {
            let mut copies = Copies::new();
            for node in draws.into_iter().map(|draw| draw % nodes.len()).take(replication_factor) {
                if copies.iter().all(|copy| copy.node != node) {
                    copies.push(Copy { node, in_sync: true });
                }
            }
            ShardSpec { usage: ShardUse::Open, copies, has_primary: true, ..super::unassigned() }
        }).collect();
        let classes = vec![Class::unrestricted(replication_factor)];
        Problem { nodes, zone_of_rack: (0..4).map(|rack| rack % zones).collect(), zones, shards, collections: vec![0], urgent: [].into(), last_resort: vec![], weights: vec![], failed_targets: [].into(), duplicates: [].into(), classes }
    }
}

/// Returns the plan's quality, the optimum and the lower bound, or `None` if some copy can't be placed.
fn planned_and_best(problem: &Problem) -> Option<(Quality, Quality, u64)> {
    let marks = marks(problem);
    let solution = solve(problem, Some(Balancing::FULL));
    let exact = best(problem, &marks);
    assert_eq!(exact.is_none(), !solution.unplaced.is_empty(), "what has a place gets it");
    let mut after = problem.clone();
    carry_out(&mut after, &solution);
    exact.map(|exact| (quality(&after, &marks, transfers(&solution)), exact, solution.lower_bound))
}

/// Plans always reach the optimal balance. They rarely exceed the minimum number of transfers, and then only by one.
#[test]
fn plans_match_the_exact_oracle() {
    let mut runner = TestRunner::new_with_rng(cases(1), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let (mut all, mut worse) = (0, 0);
    for _ in 0..cases(2_000).cases {
        let problem = clusters().new_tree(&mut runner).unwrap().current();
        let Some((planned, exact, bound)) = planned_and_best(&problem) else { continue };
        all += 1;
        assert_eq!(planned.uneven, exact.uneven, "{problem:?}");
        assert!(bound <= exact.transfers as u64, "the bound is one: {problem:?}");
        assert!(planned.transfers <= exact.transfers + 1, "{planned:?} {exact:?} {problem:?}");
        worse += u64::from(planned > exact);
    }
    println!("of {all} plans {worse} copy once more than the best");
    assert!(all > 1_000 && worse * 200 <= all, "of {all} plans {worse} are not the best");
}

/// The cheapest chain moves one shard twice into a rack that may hold only one of its copies. The planner must roll that chain
/// back and find another one.
#[test]
fn conflicting_chain_is_replaced_by_another() {
    let nodes = [
        (500, 0, 3),
        (500, 0, 1),
        (1_500, 0, 1),
        (500, 1, 1),
        (1_000, 3, 1),
        (1_500, 1, 3),
        (2_000, 2, 3),
        (2_000, 2, 3),
        (1_500, 3, 1),
        (1_000, 1, 1),
        (1_500, 3, 2),
        (1_000, 4, 3),
        (1_000, 2, 2),
        (2_000, 1, 1),
        (500, 4, 1),
        (1_000, 0, 3),
        (2_000, 1, 1),
        (500, 3, 1),
    ];
    let mut problem = settled(49, nodes.iter().map(|(weight, rack, _)| node(*weight, *rack)).collect());
    for (node, (weight, _, factor)) in problem.nodes.iter_mut().zip(nodes) {
        node.capacity = weight * factor / 2;
    }
    let (planned, best, _) = planned_and_best(&problem).unwrap();
    assert_eq!((planned.uneven, best.uneven), (0, 0));
}

prop_compose! {
    /// Open nodes with random weights and racks.
    fn open_nodes()(nodes in prop::collection::vec((1_u64..5, 0_usize..5), 5..30)) -> Vec<NodeSpec> {
        nodes.into_iter().map(|(weight, rack)| NodeSpec {
            capacity: weight * 500,
            rack,
            usage: NodeUse::Open,
            space: Default::default(),
        }).collect()
    }
}

/// Whether every node is within one copy of its share.
pub(super) fn is_even(problem: &Problem) -> bool {
    let mut layout = Layout::new(problem);
    let shares = layout.shares(Unit::Copies);
    !Targets::of(&layout, &shares, 1_000).are_missed(&layout)
}

pub(super) fn copying_steps(solution: &Solution) -> impl Iterator<Item = Action> {
    let actions = solution.steps.iter().map(|step| step.action);
    actions.filter(|action| !matches!(action, Action::Promote { .. } | Action::Remove { .. }))
}

proptest! {
    #![proptest_config(same_cases(96))]

    /// With weights but no racks, a plan has the minimum number of transfers, and none between the other nodes.
    #[test]
    fn a_join_moves_only_to_the_newcomer_and_a_leave_only_from_the_leaver(
        nodes in open_nodes(),
        weight in 1_u64..5,
        shards in 1_usize..200,
    ) {
        let rackless = nodes.into_iter().map(|node| NodeSpec { rack: 0, ..node }).collect();
        let mut problem = settled(shards, rackless);
        prop_assert!(is_even(&problem));
        let newcomer = problem.nodes.len();
        problem.nodes.push(NodeSpec { capacity: weight * 500, ..problem.nodes[0].clone() });
        let joined = solve(&problem, Some(Balancing::FULL));
        let is_to_newcomer = |action| matches!(action, Action::Move { to, .. } if to == newcomer);
        // If the new node's share is below one copy, a node with a larger deficit may get the copy instead.
        let has_its_share = transfers(&joined) == marks(&problem)[newcomer].low;
        prop_assert!(!has_its_share || copying_steps(&joined).all(is_to_newcomer), "{:?}", joined.steps);
        prop_assert_eq!(transfers(&joined), joined.lower_bound);
        carry_out(&mut problem, &joined);
        prop_assert!(is_even(&problem));
        problem.nodes[0].usage = NodeUse::Draining;
        let left = solve(&problem, Some(Balancing::FULL));
        let is_from_leaver = |action| matches!(action, Action::Move { from: 0, .. });
        if !copying_steps(&left).all(is_from_leaver) || transfers(&left) != left.lower_bound {
            // The emptiest node may already hold all shards that leave. Then no plan is cheaper.
            let exact = best(&problem, &marks(&problem));
            prop_assert_eq!(exact.map(|exact| exact.transfers as u64), Some(transfers(&left)));
        }
        carry_out(&mut problem, &left);
        prop_assert!(is_even(&problem));
    }

    /// With mixed weights and racks, the result is balanced and no rack exceeds its cap.
    #[test]
    fn mixed_weights_are_balanced_as_far_as_racks_allow(
        nodes in open_nodes(),
        factors in prop::collection::vec(1_u64..4, 30),
        shards in 1_usize..120,
    ) {
        let mut problem = settled(shards, nodes);
        for (node, factor) in problem.nodes.iter_mut().zip(factors) {
            node.capacity = node.capacity * factor / 2;
        }
        let before = problem.clone();
        let solution = solve(&problem, Some(Balancing::FULL));
        carry_out(&mut problem, &solution);
        if !is_even(&problem) {
            let uneven = planned_and_best(&before).map(|(planned, best, _)| (planned.uneven, best.uneven));
            prop_assert!(uneven.is_some_and(|(planned, best)| planned == best), "{uneven:?}");
        }
        prop_assert!((0..shards).all(|shard| worst_crowding(&problem, shard) == 0));
        prop_assert!(transfers(&solution) >= solution.lower_bound);
        prop_assert_eq!(solve(&problem, Some(Balancing::FULL)).steps, vec![]);
    }
}
