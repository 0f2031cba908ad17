//! Tests of plans for unequal machines: they follow what is scarce.

use super::fleet::{Fleet, GIB, Scenario};
use crate::engine::placement::layout::Layout;
use crate::engine::placement::objective::{Resource, ratio_of};
use crate::engine::placement::problem::{Action, NodeUse};
use crate::engine::placement::resources::held;
use crate::engine::placement::space::Size;
use crate::engine::placement::tests::load::STOP;
use crate::engine::placement::tests::{counts, fresh};
use crate::engine::placement::weights::Weights;

/// Each zone gets nodes with these GiB of memory and of disk.
fn with_disks(zone: &[(u64, u64)]) -> Fleet {
    let mut fleet = Fleet::new(&zone.iter().map(|(memory, _)| (*memory, 1_000)).collect::<Vec<_>>());
    for (machine, (_, disk)) in fleet.machines.iter_mut().zip(zone.iter().cycle()) {
        machine.total.disk = disk * GIB;
    }
    fleet
}

fn weights_for(fleet: &Fleet, demand: Size) -> Vec<u64> {
    Weights::of(&fresh(0, fleet.problem.nodes.clone()), &fleet.machines, demand).weights
}

/// Returns the weights of the first zone's nodes, in thousandths of the last node's.
fn weights(fleet: &Fleet) -> Vec<u64> {
    let demand = Size { stored: 300 * GIB, disk: 300 * GIB, memory: 300 * GIB };
    let weights = weights_for(fleet, demand);
    weights[..weights.len() / 3].iter().map(|weight| weight * 1_000 / weights[weights.len() - 1]).collect()
}

#[test]
fn unequal_disks_that_are_nearly_empty_move_nothing() {
    let mut fleet = with_disks(&[(64, 256), (64, 2_048), (64, 2_048)]);
    fleet.create(48, |_| (2 * GIB, 0, 0), &[]);
    assert_eq!(fleet.settle(0), 0);
    assert_eq!(fleet.plan_for_operator().steps, []);
}

#[test]
fn each_node_is_filled_by_its_own_scarcest_resource() {
    for (zone, copies) in [
        ([(512, 48), (128, 96), (256, 96)], [12, 24, 24]),
        ([(48, 2_048), (96, 256), (96, 512)], [12, 24, 24]),
        ([(48, 2_048), (512, 48), (512, 144)], [12, 12, 36]),
    ] {
        let mut fleet = with_disks(&zone);
        fleet.create(60, |_| (2 * GIB, 0, 0), &[]);
        fleet.settle(0);
        let are_near = counts(&fleet.problem)
            .iter()
            .zip(copies.iter().cycle())
            .all(|(held, due)| held.abs_diff(*due) <= 1);
        assert!(are_near, "{zone:?}: {:?}", counts(&fleet.problem));
    }
}

/// The first node's copies take twice the disk space of the others', and the same memory.
#[test]
fn uneven_disk_use_moves_copies_only_if_the_disks_are_scarce() {
    for (disk, moves) in [(2_048, false), (160, true)] {
        let mut fleet = with_disks(&[(64, disk); 3]);
        fleet.create(48, |_| (2 * GIB, 0, 0), &[]);
        for spec in fleet.problem.shards.iter_mut() {
            let is_on_first = spec.copies.iter().any(|copy| copy.node == 0);
            spec.size.disk *= if is_on_first { 4 } else { 2 };
        }
        assert_eq!(fleet.settle(0) > 0, moves, "with disks of {disk} GiB");
    }
}

#[test]
fn new_collections_go_where_the_room_is() {
    let mut fleet = Fleet::new(&[32, 64, 64, 64].map(|gib| (gib, 1_000)));
    fleet.create(49, |_| (2 * GIB, 0, 0), &[]);
    fleet.settle(0);
    for _ in 0..14 {
        fleet.create(1, |_| (0, 0, 0), &[]);
    }
    let new = fleet.problem.shards[49..].iter().flat_map(|spec| &spec.copies);
    let on_small = new.filter(|copy| copy.node % 4 == 0).count();
    assert!(on_small <= 7, "{on_small} of 42");
}

#[test]
fn lowering_a_capacity_lowers_only_that_weight() {
    for capacities in [[1_000; 4], [1_000, 2_000, 2_000, 2_000]] {
        let machines: Vec<(u64, u64)> = [32, 64, 64, 64].into_iter().zip(capacities).collect();
        assert_eq!(weights(&Fleet::new(&machines)), [500, 1_000, 1_000, 1_000]);
        for (node, expected) in [(0, [450, 1_000, 1_000, 1_000]), (3, [500, 1_000, 1_000, 900])] {
            let mut fleet = Fleet::new(&machines);
            fleet.problem.nodes[node].capacity = capacities[node] * 9 / 10;
            assert_eq!(weights(&fleet), expected, "{capacities:?}");
        }
    }
}

#[test]
fn small_differences_do_not_decide_whether_capacities_stand_for_sizes() {
    let mut fleet = with_disks(&[(32, 1_024), (64, 1_024), (64, 1_024), (64, 1_024)]);
    fleet.machines[1].total.disk = 920 * GIB;
    fleet.problem.nodes[1].capacity = 900;
    assert_eq!(weights(&fleet), [500, 900, 1_000, 1_000]);

    let mut zone = [(62, 1_000), (64, 1_000)].repeat(20);
    zone.push((128, 2_000));
    assert_eq!(weights(&Fleet::new(&zone))[38..], [500, 500, 1_000]);
}

#[test]
fn machines_of_one_type_have_one_weight() {
    let mut fleet = Fleet::new(&[(64, 1_000); 4]);
    for (number, machine) in fleet.machines.iter_mut().enumerate() {
        machine.total.memory -= (number as u64) << 22;
    }
    assert_eq!(weights(&fleet), [1_000; 4]);
}

#[test]
fn extreme_sizes_and_capacities_have_weights() {
    let mut fleet = Fleet::new(&[(8, 1), (8, 999_999_999_999_999), (8, 0)]);
    fleet.machines[0].total = Size { stored: 1, disk: 1, memory: 1 };
    fleet.machines[1].total = Size { stored: u64::MAX, disk: u64::MAX, memory: u64::MAX };
    for bytes in [0, 1, u64::MAX] {
        let demand = Size { stored: bytes, disk: bytes, memory: bytes };
        let weights = weights_for(&fleet, demand);
        assert!(weights[0] > 0 && weights[1] <= 1 << 50 && weights[2] == 0, "{weights:?}");
    }
}

/// So an upgrade finds no step that was not worth its cost before.
#[test]
fn equal_machines_that_memory_limits_are_rated_as_in_0_1_16() {
    let fleet = Fleet::of(Scenario::Teams, 1);
    let objective = Layout::new(&fleet.problem).rate(&fleet.machines, Some(&fleet.loads), STOP).unwrap();
    let term = |node, resource| i128::from((objective.level(node, resource) - ratio_of(1_025)).max(0)).pow(2);
    let released =
        |node| 5 * term(node, Resource::Memory) + term(node, Resource::Disk) + 2 * term(node, Resource::Load);
    assert!(objective.sum() > 0);
    assert_eq!(objective.sum(), objective.nodes().map(released).sum::<i128>());
}

/// Handovers can't balance writes.
#[test]
fn light_load_causes_no_transfer() {
    for (writes, moves) in [(2_000, false), (20_000, true)] {
        let mut fleet = Fleet::new(&[(64, 1_000); 3]);
        fleet.create(48, |_| (2 * GIB, 0, 0), &[]);
        for (shard, spec) in fleet.problem.shards.iter().enumerate() {
            fleet.loads.writes[shard] =
                if spec.copies.iter().any(|copy| copy.node == 0) { writes } else { 0 };
        }
        assert_eq!(fleet.settle(0) > 0, moves, "with {writes} thousandths of a write per second");
    }
}

#[test]
fn rebuild_during_a_join_goes_to_all_nodes_of_the_zone() {
    let mut fleet = Fleet::new(&[(64, 1_000); 4]);
    fleet.create(64, |_| (2 * GIB, 0, 0), &[]);
    fleet.add(0, 64, 1_000);
    fleet.problem.nodes[0].usage = NodeUse::Dead;
    for spec in &mut fleet.problem.shards {
        spec.copies.sort_by_key(|copy| copy.node == 0);
    }
    let steps = fleet.plan().steps;
    let rebuilt = |to| steps.iter().filter(|step| step.action == Action::Move { from: 0, to }).count();
    assert_eq!([1, 2, 3, 12].map(rebuilt).map(|copies| copies.abs_diff(4) <= 1), [true; 4], "{steps:?}");

    fleet.settle(0);
    let held = held(&fleet.problem, &[]);
    assert_eq!([1, 2, 3, 12].map(|node| held[node].0), [16; 4]);
}

/// The others would give up a third more than they should, and get it back later.
#[test]
fn join_beside_an_absent_node_moves_nothing_that_has_to_return() {
    for (usage, bytes) in [(NodeUse::Away, 1), (NodeUse::Maintenance, 1), (NodeUse::Away, 2 * GIB)] {
        let mut fleet = Fleet::new(&[(64, 1_000); 3]);
        fleet.create(36, |_| (bytes, 0, 0), &[]);
        fleet.add(0, 64, 1_000);
        fleet.problem.nodes[0].usage = usage;
        let meanwhile = fleet.settle(0);
        fleet.problem.nodes[0].usage = NodeUse::Open;
        assert_eq!([meanwhile, fleet.settle(0)], [6 * bytes, 3 * bytes], "{usage:?}");
    }
}
