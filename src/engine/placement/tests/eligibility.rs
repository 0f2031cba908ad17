//! Tests that node eligibility agrees with an independent implementation of the rules, and with every plan.

use proptest::prelude::*;

use super::super::caps::Caps;
use super::super::eligibility::{Eligibility, Places, eligibility};
use super::super::layout::{Counting, Crowd, Layout};
use super::super::problem::{Action, Copies, Copy, NodeSpec, NodeUse, Problem, Why};
use super::super::solve::{Balancing, solve};
use super::{cases, node, problems, settled};

/// Counts those of `copies` in the rack and in the zone of `node` whose node state satisfies `counts`.
fn around(
    problem: &Problem,
    copies: &[usize],
    node: usize,
    counts: impl Fn(NodeUse) -> bool,
) -> (usize, usize) {
    let zone = |node: usize| problem.zone_of_rack[problem.nodes[node].rack];
    let counted = || copies.iter().copied().filter(|other| counts(problem.nodes[*other].usage));
    let in_rack = counted().filter(|other| problem.nodes[*other].rack == problem.nodes[node].rack).count();
    (in_rack, counted().filter(|other| zone(*other) == zone(node)).count())
}

/// Whether the hard rules of docs/concepts/placement.md allow a copy of `shard` on `to`, replacing the one on `from` or, without
/// `from`, in addition.
fn may_have(problem: &Problem, shard: usize, from: Option<usize>, to: usize) -> bool {
    let caps = Caps::of(problem, 0);
    let (spec, target) = (&problem.shards[shard], &problem.nodes[to]);
    let takes = target.usage == NodeUse::Open && target.capacity > 0;
    let has_space =
        target.space.disk.is_none_or(|free| free >= spec.size.disk as i64) && !spec.barred.contains(&to);
    let is_held = spec.copies.iter().any(|copy| copy.node == to) || spec.idle.contains(&to);
    let stays = |usage: NodeUse| !matches!(usage, NodeUse::Draining | NodeUse::Dead | NodeUse::CutOff);
    let before: Vec<usize> = spec.copies.iter().map(|copy| copy.node).collect();
    let mut after: Vec<usize> = before.iter().copied().filter(|node| Some(*node) != from).collect();
    after.push(to);
    let fits = |all: bool| {
        let (in_rack, in_zone) = around(problem, &after, to, |usage| all || stays(usage));
        in_rack <= caps.rack && in_zone <= caps.zone
    };
    let is_fit = match from {
        None => before.len() < problem.classes[0].replication_factor && fits(false),
        Some(from) => match problem.nodes[from].usage {
            NodeUse::Queued | NodeUse::Maintenance | NodeUse::Away => false,
            NodeUse::Draining | NodeUse::Dead | NodeUse::CutOff | NodeUse::Stalled => fits(false),
            NodeUse::Open | NodeUse::Closed => {
                // A copy that exceeds a cap may go wherever the copies that stay allow it.
                let (in_rack, in_zone) = around(problem, &before, from, stays);
                fits(!(in_rack > caps.rack || in_zone > caps.zone))
            }
        },
    };
    takes && has_space && !is_held && is_fit
}

fn places(problem: &Problem, shard: usize, to: usize) -> Places {
    let copies = problem.shards[shard].copies.iter().map(|copy| copy.node);
    Places {
        instead_of: copies.filter(|from| may_have(problem, shard, Some(*from), to)).collect(),
        is_missing: may_have(problem, shard, None, to),
    }
}

prop_compose! {
    /// Problems that also have limited space, idle copies, and copies that are being deleted.
    fn hard_problems()(
        problem in problems(),
        rooms in prop::collection::vec(0_i64..4, 14),
        draws in prop::collection::vec((0_usize..40, 0_usize..14), 60),
        weightless in 0_usize..40,
    ) -> Problem {
        let mut problem = problem;
        for (spec, room) in problem.nodes.iter_mut().zip(rooms) {
            spec.space.disk = Some(room).filter(|room| *room < 2);
        }
        if let Some(spec) = problem.nodes.get_mut(weightless) {
            spec.capacity = 0;
        }
        let nodes = problem.nodes.len();
        for (shard, (draw, at)) in problem.shards.iter_mut().zip(draws) {
            let node = at % nodes;
            let is_free = shard.copies.iter().all(|copy| copy.node != node);
            match draw {
                0..5 if is_free => shard.barred.push(node),
                5..10 if is_free => shard.idle.push(node),
                _ => {}
            }
        }
        problem
    }
}

proptest! {
    #![proptest_config(cases(128))]

    #[test]
    fn a_node_may_take_a_copy_exactly_where_the_rules_allow_it(problem in hard_problems()) {
        let layout = Layout::new(&problem);
        for shard in 0..problem.shards.len() {
            for to in 0..problem.nodes.len() {
                let expected = places(&problem, shard, to);
                match eligibility(&layout, shard, to) {
                    Eligibility::Fits(found) => prop_assert_eq!(found, expected, "shard {} to {}", shard, to),
                    found => prop_assert!(expected.is_none(), "shard {} to {}: {:?}", shard, to, found),
                }
            }
        }
    }

    /// Ignores free space, because a plan treats the space of leaving copies as free immediately.
    #[test]
    fn planned_targets_are_eligible(problem in problems()) {
        let layout = Layout::new(&problem);
        let solution = solve(&problem, Some(Balancing::FULL));
        let is_stuck = |shard: usize| solution.unplaced.iter().any(|(of, _)| *of == shard);
        let copied = |action: Action| match action {
            Action::Move { from, to } => Some((Some(from), to)),
            Action::Add { to } => Some((None, to)),
            Action::Remove { .. } | Action::Promote { .. } => None,
        };
        for step in solution.steps.iter().filter(|step| step.why != Why::Readmit && !is_stuck(step.shard)) {
            let Some((from, to)) = copied(step.action) else { continue };
            // If several copies of a shard change at once, each step depends on the others.
            let changes = solution.steps.iter().filter(|other| other.shard == step.shard);
            if changes.filter(|other| !matches!(other.action, Action::Promote { .. })).count() > 1 {
                continue;
            }
            let found = eligibility(&layout, step.shard, to);
            let fits = match &found {
                Eligibility::Fits(places) => from.map_or(places.is_missing, |from| places.instead_of.contains(&from)),
                _ => false,
            };
            prop_assert!(fits, "{:?}: {:?}", step, found);
        }
    }
}

#[test]
fn each_blocking_rule_has_its_own_variant() {
    let mut nodes: Vec<NodeSpec> = (0..3).map(|rack| node(1_000, rack)).collect();
    nodes.extend([node(1_000, 2), node(1_000, 3), node(1_000, 4), node(0, 5)]);
    let mut problem = settled(1, nodes);
    problem.zone_of_rack = vec![0; 6];
    let copies = [0, 1, 2].map(|node| Copy { node, in_sync: true });
    problem.shards[0].copies = Copies::from_iter(copies);
    problem.nodes[4].space.disk = Some(0);
    problem.shards[0].barred = vec![5];
    let found = |problem: &Problem, to: usize| eligibility(&Layout::new(problem), 0, to);
    let instead_of =
        |nodes: &[usize]| Eligibility::Fits(Places { instead_of: nodes.to_vec(), is_missing: false });
    assert_eq!(found(&problem, 0), Eligibility::Holds);
    assert_eq!(found(&problem, 3), instead_of(&[2]), "only the copy in its own rack");
    assert_eq!(found(&problem, 4), Eligibility::NoSpace);
    assert_eq!(found(&problem, 5), Eligibility::Barred);
    assert_eq!(found(&problem, 6), Eligibility::Closed);
    problem.shards[0].barred.clear();
    assert_eq!(found(&problem, 5), instead_of(&[0, 1, 2]), "any copy: its rack has none");
    problem.shards[0].idle = vec![5];
    assert_eq!(found(&problem, 5), Eligibility::Idle);
    problem.shards[0].idle.clear();
    problem.nodes[2].usage = NodeUse::Maintenance;
    assert_eq!(found(&problem, 3), Eligibility::Crowded(Crowd::Rack));
    for node in &mut problem.nodes[..3] {
        node.usage = NodeUse::Maintenance;
    }
    assert_eq!(found(&problem, 5), Eligibility::NoSource);
    // Put each copy's rack in its own zone, with enough racks per zone.
    for node in [0, 2] {
        problem.nodes[node].usage = NodeUse::Open;
    }
    problem.zone_of_rack = vec![0, 1, 2, 0, 1, 2];
    problem.zones = 3;
    assert_eq!(found(&problem, 5), Eligibility::Crowded(Crowd::Zone));
    let rack = problem.nodes[5].rack;
    let crowd = Layout::new(&problem).crowd_in(0, rack, None, Counting::Staying);
    assert_eq!(crowd, Some(Crowd::Zone));
}
