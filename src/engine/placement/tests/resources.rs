//! Tests of plans for clusters that store enough for memory, disk and load to come before the counts.

mod fleet;
mod unequal;

use std::collections::BTreeSet;

use proptest::prelude::*;
use ruvector_cluster_effort::quick_or_full;

use super::super::goal::{Goal, Recent};
use super::super::layout::Layout;
use super::super::objective::{Loads, NoiseMargin, Resource};
use super::super::problem::{Action, NodeUse, Problem, ShardUse, Step, Why};
use super::super::solve::{Balancing, solve, solve_for};
use super::super::space::{Machine, Size, Space};
use super::load::{STOP, goal, plan_for, unevenness};
use super::quality::transfers;
use super::{carry_out, cases, counts, node, on_disk, problems, settled};
use fleet::{Fleet, GIB, Scenario};

#[test]
fn memory_and_load_end_near_the_mean_where_the_largest_shard_allows() {
    for (scenario, seed) in
        Scenario::ALL.into_iter().flat_map(|it| (0..quick_or_full(2, 10)).map(move |seed| (it, seed)))
    {
        let mut fleet = Fleet::of(scenario, seed);
        let copied = fleet.settle(0);
        for (resource, most) in [(Resource::Memory, 1_100), (Resource::Load, 1_200)] {
            let (peak, bound) = (fleet.peak(resource), fleet.bound(resource));
            assert!(
                peak * 1_000 <= most * bound,
                "{scenario:?}, seed {seed}: {resource:?} is at {peak}, and the bound is {bound}"
            );
        }
        assert_eq!(copied == 0, scenario == Scenario::Plain, "{scenario:?}, seed {seed}");
    }
}

/// The load of this cluster stays above the start threshold, and its counts stay unbalanced.
#[test]
fn noise_moves_nothing_in_a_cluster_that_cannot_be_balanced() {
    let mut fleet = Fleet::of(Scenario::Tenants, 9);
    fleet.settle(30);
    let steps = fleet.steps;
    assert!(fleet.peak(Resource::Load) > 1_500);
    fleet.settle(quick_or_full(20, 300));
    assert_eq!(fleet.steps, steps);
}

#[test]
fn join_copies_little_more_than_the_new_nodes_share() {
    for (scenario, zones) in [(Scenario::Tenants, 3), (Scenario::Tenants, 1), (Scenario::Teams, 3)] {
        let copied = |seed: u64| {
            let mut fleet = Fleet::of(scenario, seed);
            fleet.settle(0);
            (0..zones).for_each(|zone| fleet.add(zone, 64, 1_000));
            fleet.settle(0) * 1_500 / (fleet.stored() * zones as u64)
        };
        let mut percents: Vec<u64> = (0..5).map(copied).collect();
        percents.sort_unstable();
        assert!((90..=115).contains(&percents[2]), "{scenario:?} in {zones} zones: {percents:?}");
    }
}

#[test]
fn join_moves_no_bulky_copy_between_the_old_nodes_for_counts() {
    for seed in 0..quick_or_full(2, 6) {
        let mut fleet = Fleet::of(Scenario::Teams, seed);
        fleet.settle(0);
        fleet.add(0, 64, 1_000);
        let steps = fleet.plan_for_operator().steps;
        let is_bulky = |shard: usize| fleet.problem.shards[shard].size.stored >= fleet.stored() / 1_300;
        let moves: Vec<_> =
            steps.iter().filter(|step| step.why == Why::Balance && is_bulky(step.shard)).collect();
        assert!(
            moves.len() > 1 && moves.iter().all(|step| matches!(step.action, Action::Move { to: 12, .. })),
            "seed {seed}: {moves:?}"
        );
    }
}

/// A few shards of very different sizes leave many nodes far below their shares, which could fill each other in turn.
#[test]
fn join_comes_to_rest_beside_giant_shards() {
    for seed in 0..u64::from(cases(quick_or_full(20, 300)).cases) {
        let mut fleet = Fleet::lumpy(seed);
        fleet.settle(0);
        fleet.add(0, 256, 1_000);
        fleet.settle(0);
        assert!(fleet.plan().pending.is_some(), "seed {seed}: an empty plan did not look at the resources");
    }
}

/// No other node gets near the start threshold.
#[test]
fn node_whose_capacity_rises_is_filled() {
    let mut fleet = Fleet::new(&[(256, 1_000); 10]);
    fleet.create(300, |it| (((1.0 + 2.0 * it.uniform()) * 1e9) as u64, 0, 0), &[]);
    fleet.settle(0);
    let before = fleet.percent(0);
    fleet.problem.nodes[0].capacity = 1_300;
    fleet.settle(0);
    assert!(fleet.percent(0) * 100 >= before * 115, "from {before}% to {}%", fleet.percent(0));
}

#[test]
fn collection_spreads_once_its_rule_is_lifted() {
    let mut fleet = Fleet::new(&[(256, 1_000); 4]);
    fleet.create(12, |_| (2 * GIB, 0, 0), &[1, 2, 3, 5, 6, 7, 9, 10, 11]);
    fleet.create(72, |_| (GIB, 0, 0), &[0, 4, 8]);
    fleet.create(200, |_| (GIB * 5 / 4, 0, 0), &[]);
    fleet.problem.classes.iter_mut().for_each(|class| class.access.clear());
    for _ in 0..5 {
        let solution = fleet.plan_for_operator();
        carry_out(&mut fleet.problem, &solution);
    }
    let copies = fleet.problem.shards[..12].iter().flat_map(|spec| &spec.copies);
    let held = copies.filter(|copy| copy.node == 0).count();
    assert!(held <= 6, "{held}");
}

#[test]
fn stale_copy_is_refilled_in_place() {
    let mut fleet = Fleet::of(Scenario::Tenants, 1);
    fleet.settle(0);
    for shard in 0..48 {
        let before = fleet.problem.shards[shard].clone();
        let to = fleet.problem.shards[shard].copies.pop().unwrap().node;
        fleet.problem.shards[shard].idle.push(to);
        assert_eq!(fleet.plan().steps[0], Step { shard, action: Action::Add { to }, why: Why::Readmit });
        fleet.problem.shards[shard] = before;
    }
}

/// Once the small copies are spread evenly, the large one fits nowhere.
#[test]
fn drain_places_a_large_copy_before_small_ones_take_its_room() {
    let mut fleet = Fleet::new(&[(64, 1_000)]);
    fleet.create(10, |_| (2 * GIB, 0, 0), &[]);
    fleet.create(1, |_| (24 * GIB, 0, 0), &[]);
    (0..2).for_each(|_| fleet.add(0, 32, 1_000));
    fleet.problem.nodes[0].usage = NodeUse::Draining;
    let solution = fleet.plan();
    assert_eq!((transfers(&solution), solution.unplaced), (11, vec![]));
}

/// The shards that node 0 leads have twice the reads. Moving its replicas would relieve it of their writes.
#[test]
fn transfer_for_load_waits_for_a_handover_in_its_cool_down() {
    let mut problem = settled(48, vec![node(1_000, 0); 6]);
    problem.shards.iter_mut().for_each(|spec| spec.size = on_disk(GIB));
    let is_busy = |shard: &usize| problem.shards[*shard].copies[0].node == 0;
    let reads = (0..48).map(|shard| if is_busy(&shard) { 200_000 } else { 100_000 }).collect();
    let loads = Loads { reads, writes: vec![20_000; 48], least: 1_000, light: 50_000 };
    let recent = Recent { resting: (0..48).filter(is_busy).collect(), ..Recent::default() };
    let waiting = plan_for(&problem, &Goal { recent: &recent, ..goal(Some(&loads)) });
    assert_eq!((transfers(&waiting), waiting.pending.map(|pending| pending.load)), (0, Some(true)));

    let steps = plan_for(&problem, &goal(Some(&loads))).steps;
    assert!(matches!(steps[0].action, Action::Promote { from: 0, .. }), "{steps:?}");
}

/// Returns zones of two nodes with these GiB of memory, and 12 copies each. The capacities make their shares equal, so only
/// shedding relieves the small nodes.
fn with_equal_shares(small_gib: u64, large_gib: u64) -> Fleet {
    let mut fleet = Fleet::new(&[(small_gib, 1_000), (large_gib, 1_000)]);
    fleet.create(24, |_| (5 * GIB / 2, 0, 0), &[]);
    fleet.problem.nodes.iter_mut().step_by(2).for_each(|node| node.capacity = 1_000 * large_gib / small_gib);
    fleet
}

#[test]
fn node_over_its_watermark_sheds_to_ten_points_below_and_nothing_returns() {
    let mut fleet = with_equal_shares(32, 128);
    assert_eq!(fleet.percent(0), 96);
    assert_eq!(fleet.plan().steps[0].why, Why::ShedMemory);
    assert_eq!(fleet.settle(0), 3 * 3 * (5 * GIB / 2));
    assert_eq!([0, 1].map(|node| fleet.percent(node)), [73, 30]);
    assert_eq!(fleet.plan_for_operator().steps, []);
}

#[test]
fn nothing_is_shed_to_a_node_that_would_lack_its_margin() {
    let mut fleet = with_equal_shares(32, 41);
    assert_eq!([0, 1].map(|node| fleet.percent(node)), [96, 75]);
    assert_eq!(transfers(&fleet.plan_for_operator()), 0);
}

/// The new node has room for four copies.
#[test]
fn scarce_room_first_brings_all_nodes_below_their_watermarks() {
    let mut fleet = Fleet::new(&[(64, 1_000); 4]);
    fleet.create(96, |_| (12 * GIB / 5, 0, 0), &[]);
    fleet.add(0, 14, 1_000);
    fleet.settle(0);
    let percents = [0, 1, 2, 3, 12].map(|node| fleet.percent(node));
    assert!(percents.iter().all(|percent| *percent < 90), "{percents:?}");
}

/// Node 0 keeps reporting 92% of its 100 GiB.
#[test]
fn disk_that_frees_space_late_is_not_emptied() {
    let mut problem = settled(48, vec![node(1_000, 0); 6]);
    problem.shards.iter_mut().for_each(|spec| spec.size = on_disk(2 * GIB));
    problem.nodes[0].usage = NodeUse::Closed;
    let mut machines =
        [Machine { total: Size { disk: 100 * GIB, ..Size::default() }, ..Machine::default() }; 6];
    let mut recent = Recent::default();
    for _ in 0..6 {
        let disk = (counts(&problem)[0].cast_signed() - 1) * 2 * GIB.cast_signed();
        machines[0].for_copies = Space { disk: Some(disk), ..Space::default() };
        let solution = plan_for(&problem, &Goal { machines: &machines, recent: &recent, ..goal(None) });
        recent.shed.extend(
            solution.steps.iter().filter(|step| step.why == Why::ShedDisk).map(|step| (step.shard, 0)),
        );
        carry_out(&mut problem, &solution);
    }
    assert_eq!(counts(&problem)[0], 12);
}

/// Each remaining node must end at 83% of its memory, which is within the margin.
#[test]
fn rebuilds_that_use_up_the_margins_are_still_spread_evenly() {
    let mut fleet = Fleet::new(&[(128, 1_000); 17]);
    fleet.create(204, |_| (5_950 * GIB / 1_024, 0, 0), &[]);
    fleet.problem.nodes[..17].iter_mut().for_each(|node| node.usage = NodeUse::Draining);
    fleet.settle(0);
    assert_eq!(counts(&fleet.problem)[17..], [18; 34]);
}

#[test]
fn idle_collection_does_not_gather_on_one_node() {
    let mut fleet = Fleet::new(&[(64, 1_000); 4]);
    fleet.create(8, |_| (GIB, 0, 0), &[]);
    fleet.create(3, |_| (30 * GIB, 0, 0), &[]);
    fleet.settle(0);
    let held = |node| {
        fleet.problem.shards[..8]
            .iter()
            .filter(|spec| spec.copies.iter().any(|copy| copy.node == node))
            .count()
    };
    assert_eq!((0..12).map(held).max(), Some(4));
}

#[test]
fn equal_shards_get_the_plans_that_counts_alone_would() {
    for (shards, nodes) in [(12, 4), (48, 9), (96, 6), (500, 12)] {
        for change in 0..3 {
            let mut problem = settled(shards, (0..nodes).map(|place| node(1_000, place % 4)).collect());
            problem.shards.iter_mut().for_each(|spec| spec.size = on_disk(8 * GIB));
            match change {
                0 => problem.nodes.push(node(1_000, 0)),
                1 => problem.nodes[0].usage = NodeUse::Draining,
                _ => problem.nodes[1].capacity = 2_000,
            }
            let goal = Goal { is_complete: true, noise_of_counts: NoiseMargin::None, ..goal(None) };
            let solution = solve_for(&problem, Some(Balancing::FULL), Some(&goal));
            assert_eq!(
                solution.steps,
                solve(&problem, Some(Balancing::FULL)).steps,
                "{shards} shards, change {change}"
            );
        }
    }
}

/// The counts stay as they are while the data shrinks to half of the floor.
#[test]
fn counts_return_only_well_below_the_floor() {
    let mut problem = settled(12, vec![node(1_000, 0); 4]);
    let is_large = |spec: &super::ShardSpec| spec.copies.iter().all(|copy| copy.node != 3);
    let large: Vec<bool> = problem.shards.iter().map(is_large).collect();
    let resize = |problem: &mut super::Problem, unit: u64| {
        problem
            .shards
            .iter_mut()
            .zip(&large)
            .for_each(|(spec, is)| spec.size = on_disk(if *is { 30 * unit } else { unit }));
    };
    resize(&mut problem, GIB / 64);
    for _ in 0..4 {
        let solution = plan_for(&problem, &goal(None));
        carry_out(&mut problem, &solution);
    }
    assert_ne!(counts(&problem), [9; 4]);
    let moves =
        |problem: &super::Problem| transfers(&solve_for(problem, Some(Balancing::FULL), Some(&goal(None))));
    resize(&mut problem, GIB / 128);
    assert_eq!(moves(&problem), 0);
    resize(&mut problem, GIB / 256);
    assert!(moves(&problem) > 0);
}

/// Returns each shard's primary, its nodes and its idle copies.
fn placement(problem: &Problem) -> Vec<(usize, BTreeSet<usize>, Vec<usize>)> {
    let of_shard = |spec: &super::ShardSpec| {
        (spec.copies[0].node, spec.copies.iter().map(|copy| copy.node).collect(), spec.idle.clone())
    };
    problem.shards.iter().map(of_shard).collect()
}

proptest! {
    #![proptest_config(cases(192))]

    /// `carry_out` checks the placement rules after each step.
    #[test]
    fn plans_keep_the_rules_never_worsen_the_balance_and_end(
        mut problem in problems(),
        draws in prop::collection::vec((0_u64..2_000_000, 0_u64..500_000, 28_u32..36, 1_u64..4), 60),
        sizes in prop::collection::vec((8_u64..512, 8_u64..2_048), 14),
        is_operator in any::<bool>(),
    ) {
        for (spec, draw) in problem.shards.iter_mut().zip(&draws) {
            spec.copies.iter_mut().for_each(|copy| copy.in_sync = true);
            spec.usage = if problem.nodes[spec.copies[0].node].usage.is_up() { ShardUse::Open } else { ShardUse::Pinned };
            spec.size = Size { memory: draw.3 << draw.2, ..on_disk((1 << draw.2) + draw.0) };
        }
        let of = |part: fn(&(u64, u64, u32, u64)) -> u64| draws.iter().map(part).collect();
        let loads = Loads { reads: of(|draw| draw.0), writes: of(|draw| draw.1), least: 1_000, light: 50_000 };
        let machine = |(memory, disk): &(u64, u64)| Machine { total: Size { memory: memory * GIB, disk: disk * GIB, stored: 0 }, ..Machine::default() };
        let machines: Vec<Machine> = sizes[..problem.nodes.len()].iter().map(machine).collect();
        let fullest = |problem: &Problem| {
            let objective = Layout::new(problem).rate(&machines, None, STOP)?;
            objective.nodes().flat_map(|node| Resource::BYTES.map(|resource| objective.factor(node, resource))).max()
        };
        let mut placements = BTreeSet::new();
        let goal = Goal { machines: &machines, is_complete: is_operator, noise_of_counts: NoiseMargin::None, ..goal(Some(&loads)) };
        let mut recent = Recent::default();
        for round in 0.. {
            let goal = Goal { recent: &recent, ..goal };
            prop_assert!(round < 64, "it does not come to rest");
            problem.weigh(&machines);
            let solution = if is_operator { solve_for(&problem, Some(Balancing::FULL), Some(&goal)) } else { plan_for(&problem, &goal) };
            let is_balancing = |why: Why| !why.is_forced();
            let is_large = solution.objective.as_ref().is_some_and(|it| it.mean_bytes >= GIB / 2);
            let before = unevenness(&problem, &goal);
            let fullest_before = fullest(&problem);
            placements.insert(placement(&problem));
            carry_out(&mut problem, &solution);
            if is_large && solution.steps.iter().all(|step| is_balancing(step.why)) {
                prop_assert!(unevenness(&problem, &goal) <= before, "{:?}", solution.steps);
                prop_assert!(fullest(&problem) <= fullest_before.max(Some(STOP)), "{:?}", solution.steps);
            }
            prop_assert!(solution.steps.is_empty() || !placements.contains(&placement(&problem)), "{:?} returns", solution.steps);
            let is_mislabelled = |step: &&Step| matches!(step.action, Action::Promote { .. }) && step.why.is_for_bytes();
            prop_assert_eq!(solution.steps.iter().find(is_mislabelled), None);
            solution.steps.iter().filter(|_| !is_operator).for_each(|step| recent.add(step));
            recent.resting.clear();
            if solution.steps.is_empty() && std::mem::take(&mut recent).arrivals.is_empty() {
                break;
            }
        }
    }
}
