//! Tests of the balancing of disks where the counts come first.

use proptest::prelude::*;

use super::super::goal::{Goal, Stage};
use super::super::layout::Layout;
use super::super::objective::{Loads, Resource};
use super::super::problem::{Action, NodeUse, Problem, ShardUse, Step, Why};
use super::super::relief::MAX_STEPS;
use super::super::solve::{Balancing, Solution, solve, solve_for};
use super::load::{START, STOP, are_counts_missed, goal, hottest, plan_for, unevenness, zipf};
use super::{carry_out, cases, counts, node, on_disk, problems, settled};

const GIB: u64 = 1 << 30;

/// Plans like the coordinator does when all sizes are known.
fn plan(problem: &Problem, loads: Option<&Loads>, start: u64) -> Solution {
    let bytes = if start == STOP { Stage::Begun } else { Stage::Watched };
    plan_for(problem, &Goal { bytes, may_unbalance_counts: false, ..goal(loads) })
}

/// Returns the fullest node's bytes divided by the mean, in thousandths.
fn fullest(problem: &Problem) -> u64 {
    let objective = Layout::new(problem).rate(&[], None, STOP);
    objective.map_or(0, |it| it.nodes().map(|node| it.factor(node, Resource::Disk)).max().unwrap())
}

/// Plans and applies until a plan is empty. Returns the number of steps.
fn spread(problem: &mut Problem, loads: Option<&Loads>) -> usize {
    let mut steps = 0;
    for _ in 0..32 {
        let solution = plan(problem, loads, STOP);
        assert!(solution.steps.len() <= MAX_STEPS);
        let is_wanted =
            |step: &Step| step.why == Why::BalanceBytes || (loads.is_some() && step.why == Why::BalanceLoad);
        assert!(solution.steps.iter().all(is_wanted), "{:?}", solution.steps);
        if solution.steps.is_empty() {
            return steps;
        }
        steps += solution.steps.len();
        carry_by_exchange(problem, &solution, loads);
    }
    panic!("it does not come to rest: {steps} steps");
}

/// Applies a solution swap by swap, and checks the invariants in between. This catches a single step that is mistaken for half of
/// the following swap.
fn carry_by_exchange(problem: &mut Problem, solution: &Solution, loads: Option<&Loads>) {
    let mut steps = &solution.steps[..];
    while let Some(first) = steps.first() {
        let halves = 1 + usize::from(steps.get(1).is_some_and(|second| comes_back(first, second)));
        let (exchange, rest) = steps.split_at(halves);
        steps = rest;
        let was_missed = are_counts_missed(problem);
        let before = unevenness(problem, &goal(loads));
        let part = Solution { steps: exchange.to_vec(), assigned: Vec::new(), ..solution.clone() };
        carry_out(problem, &part);
        assert!(was_missed || !are_counts_missed(problem), "{exchange:?}");
        assert!(unevenness(problem, &goal(loads)) < before, "{exchange:?}");
    }
}

fn comes_back(first: &Step, second: &Step) -> bool {
    matches!(
        (first.action, second.action),
        (Action::Move { from, to }, Action::Move { from: other, to: back })
            | (Action::Promote { from, to }, Action::Promote { from: other, to: back }) if (from, to) == (back, other)
    )
}

/// Eight nodes in four racks; sizes from 16 GiB down to 1, the biggest shards led by few nodes.
fn skewed(shards: usize) -> Problem {
    let mut problem = settled(shards, (0..8).map(|place| node(1_000, place % 4)).collect());
    let mut order: Vec<usize> = (0..shards).collect();
    order.sort_by_key(|shard| (problem.shards[*shard].copies[0].node, *shard));
    for (rank, shard) in order.into_iter().enumerate() {
        problem.shards[shard].size = on_disk(GIB * (16 / (1 + 16 * rank as u64 / shards as u64)));
    }
    problem
}

#[test]
fn large_shards_are_swapped_with_small_ones_until_balanced() {
    for shards in [96, 256, 1_000] {
        let mut problem = skewed(shards);
        let (before, held) = (fullest(&problem), counts(&problem));
        assert!(before > 1_300, "{before}");
        let steps = spread(&mut problem, None);
        let after = fullest(&problem);
        println!("{shards} shards: {before} -> {after} by {steps} steps");
        assert!(after <= STOP, "{before} to {after}");
        assert!(steps <= shards, "{steps} steps");
        let even = held.iter().zip(counts(&problem)).all(|(was, is)| was.abs_diff(is) <= 1 + was / 20);
        assert!(even && !are_counts_missed(&problem), "{:?}", counts(&problem));
        assert_eq!(plan(&problem, None, START).steps, []);
    }
}

#[test]
fn bytes_follow_capacity_and_balance_above_start_threshold() {
    let mut problem = settled(96, vec![node(1_000, 0), node(1_000, 0), node(2_000, 0), node(2_000, 0)]);
    problem.shards.iter_mut().for_each(|shard| shard.size = on_disk(4 * GIB));
    assert_eq!(plan(&problem, None, STOP).steps, []);
    let led = |problem: &Problem, shard: usize| problem.shards[shard].copies[0].node == 0;
    for shard in (0..96).filter(|shard| led(&problem, *shard)).collect::<Vec<_>>() {
        problem.shards[shard].size = on_disk(6 * GIB);
    }
    let between = fullest(&problem);
    assert!((STOP + 1..=START).contains(&between), "{between}");
    assert_eq!(plan(&problem, None, START).steps, []);
    assert!(!plan(&problem, None, STOP).steps.is_empty());
}

#[test]
fn byte_balancing_does_not_unbalance_load() {
    for shards in [96, 256] {
        let mut problem = skewed(shards);
        // All shards have similar load, so a swap that the counts allow hardly changes a node's load.
        let mut loads = zipf(shards, (0, 0), |_| 0);
        for shard in 0..shards {
            loads.reads[shard] = 90_000 + 7_919 * shard as u64 % 20_000;
            loads.writes[shard] = 45_000 + 104_729 * shard as u64 % 10_000;
        }
        assert!(hottest(&problem, &loads) <= STOP, "{}", hottest(&problem, &loads));
        let before = fullest(&problem);
        let steps = spread(&mut problem, Some(&loads));
        println!("{shards} shards with load: {before} -> {} by {steps} steps", fullest(&problem));
        assert!(steps > 0 && fullest(&problem) <= START, "{before} to {}", fullest(&problem));
        assert!(hottest(&problem, &loads) <= STOP, "{}", hottest(&problem, &loads));
        assert_eq!(plan(&problem, Some(&loads), START).steps, []);
        // One shard's reads exceed a node's share. Load can't be balanced, but bytes still are.
        let mut problem = skewed(shards);
        loads.reads[shards - 1] = 500_000_000;
        let hot = hottest(&problem, &loads);
        let solution = plan(&problem, Some(&loads), STOP);
        assert_eq!(solution.steps[0].why, Why::BalanceLoad, "the hot shard's node comes first");
        for _ in 0..32 {
            let solution = plan(&problem, Some(&loads), STOP);
            carry_by_exchange(&mut problem, &solution, Some(&loads));
        }
        assert_eq!(plan(&problem, Some(&loads), STOP).steps, []);
        assert!(hottest(&problem, &loads) <= hot && fullest(&problem) < before);
    }
}

/// An operator's plan does both at once, and changes each shard at most once.
#[test]
fn bytes_and_load_share_a_plans_step_limit() {
    let (problem, loads) = (skewed(256), zipf(256, (1, 1), |shard| shard));
    let goal = Goal { is_complete: true, ..goal(Some(&loads)) };
    let solution = solve_for(&problem, Some(Balancing::FULL), Some(&goal));
    let has = |why| solution.steps.iter().any(|step| step.why == why);
    assert!(has(Why::BalanceLoad) && has(Why::BalanceBytes) && solution.steps.len() <= MAX_STEPS);
    let mut shards: Vec<usize> = solution.steps.iter().map(|step| step.shard).collect();
    shards.sort_unstable();
    shards.dedup();
    assert_eq!(shards.len(), solution.steps.len());
}

#[test]
fn bytes_below_1_gib_per_node_count_as_balanced() {
    let mut problem = skewed(96);
    let bytes: u64 = problem.shards.iter().map(|shard| 3 * shard.size.disk).sum();
    let per_node = bytes / 8;
    let shrunk =
        |bytes: u64, to: u64| u64::try_from(u128::from(bytes) * u128::from(to) / u128::from(per_node));
    let sizes: Vec<u64> = problem.shards.iter().map(|shard| shard.size.disk).collect();
    let mut sized = |to: u64| {
        for (shard, bytes) in problem.shards.iter_mut().zip(&sizes) {
            shard.size = on_disk(shrunk(*bytes, to).unwrap());
        }
        plan(&problem, None, START).steps.len()
    };
    assert_eq!(sized(GIB - 1), 0);
    assert!(sized(GIB + 1_000) > 0);
}

#[test]
fn a_shard_of_more_than_a_nodes_share_ends_without_thrash() {
    let mut problem = skewed(96);
    problem.shards[17].size = on_disk(10_000 * GIB);
    let holders = |problem: &Problem| problem.shards[17].copies.clone();
    let held = holders(&problem);
    let steps = spread(&mut problem, None);
    assert!(steps <= 96, "{steps} steps");
    assert_eq!(holders(&problem), held, "wherever it goes, it is as much");
    assert_eq!(plan(&problem, None, START).steps, []);
}

#[test]
fn huge_sizes_do_not_overflow() {
    let mut problem = settled(64, vec![node(1_000, 0); 5]);
    problem.nodes[0].capacity = (1 << 49) - 1;
    for huge in [1 << 63, u64::MAX] {
        problem.shards.iter_mut().for_each(|shard| shard.size = on_disk(huge));
        plan(&problem, None, STOP);
        problem.shards[0].size = on_disk(1);
        plan(&problem, None, STOP);
        problem.shards.iter_mut().skip(1).for_each(|shard| shard.size = on_disk(1));
        problem.shards[0].size = on_disk(huge);
        plan(&problem, None, STOP);
    }
}

proptest! {
    #![proptest_config(cases(192))]

    #[test]
    fn byte_balancing_keeps_rules_counts_and_load(
        mut problem in problems(),
        draws in prop::collection::vec((0_u64..2_000_000, 0_u64..500_000, 0_u32..37, 0_u8..8), 60),
        is_idle in any::<bool>(),
        room in prop::collection::vec(0_i64..(1 << 39), 14),
    ) {
        for (place, shard) in problem.shards.iter_mut().enumerate() {
            shard.copies.iter_mut().for_each(|copy| copy.in_sync = true);
            shard.usage = if problem.nodes[shard.copies[0].node].usage.is_up() { ShardUse::Open } else { ShardUse::Pinned };
            let draw = draws[place];
            shard.size = on_disk((1 << draw.2) + draw.0);
        }
        for _ in 0..2 {
            let solution = solve(&problem, Some(Balancing::FULL));
            carry_out(&mut problem, &solution);
        }
        for (node, room) in problem.nodes.iter_mut().zip(&room).filter(|(node, _)| node.usage == NodeUse::Open) {
            node.space.disk = Some(*room);
        }
        let of = |part: fn(&(u64, u64, u32, u8)) -> u64| draws.iter().map(part).take(problem.shards.len()).collect::<Vec<_>>();
        let loads = Loads { reads: of(|draw| draw.0), writes: of(|draw| draw.1), least: 1_000, light: 50_000 };
        let loads = (!is_idle).then_some(&loads);
        let bytes = |problem: &Problem| unevenness(problem, &goal(loads));
        for round in 0.. {
            prop_assert!(round < 64, "it does not come to rest");
            let solution = plan(&problem, loads, STOP);
            if solution.steps.is_empty() {
                break;
            }
            let of_bytes = solution.steps.iter().filter(|step| step.why.is_for_resources()).count();
            prop_assert!(of_bytes == 0 || of_bytes == solution.steps.len(), "they come last, and alone");
            if of_bytes == 0 {
                carry_out(&mut problem, &solution);
                continue;
            }
            let (before, held) = (bytes(&problem), counts(&problem));
            let mut free: Vec<Option<i64>> = problem.nodes.iter().map(|node| node.space.disk).collect();
            for step in &solution.steps {
                let Action::Move { from, to } = step.action else {
                    prop_assert_eq!(step.why, Why::BalanceLoad, "bytes go with copies");
                    continue;
                };
                prop_assert!(problem.nodes[from].usage.gives() && problem.nodes[to].usage.takes());
                let bytes = problem.shards[step.shard].size.disk as i64;
                prop_assert!(free[to].is_none_or(|free| free >= bytes), "no room: {:?}", step);
                free[to] = free[to].map(|free| free - bytes);
                free[from] = free[from].map(|free| free + bytes);
            }
            carry_by_exchange(&mut problem, &solution, loads);
            prop_assert!(bytes(&problem) < before, "{} to {}", before, bytes(&problem));
            for (place, node) in problem.nodes.iter().enumerate() {
                prop_assert!(node.usage.gives() || counts(&problem)[place] == held[place]);
            }
        }
    }
}
