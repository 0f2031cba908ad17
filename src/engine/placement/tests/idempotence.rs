//! Rare problems in which one planning stage makes work for an earlier one. `settle` requires the second plan to be empty.

use super::NodeUse::{Away, Closed, CutOff, Maintenance, Open};
use super::*;

/// Each word of `shards` lists a shard's nodes, the primary first. The prefix `p` means pinned, and `u` unavailable.
fn problem<const N: usize>(
    weights: [u64; N],
    racks: [usize; N],
    usages: [NodeUse; N],
    zones: usize,
    shards: &str,
) -> Problem {
    let shard = |word: &str| {
        let (usage, nodes) = match word.split_at(1) {
            ("p", nodes) => (ShardUse::Pinned, nodes),
            ("u", nodes) => (ShardUse::Unavailable, nodes),
            _ => (ShardUse::Open, word),
        };
        let copies =
            nodes.split(',').map(|node| Copy { node: node.parse().unwrap(), in_sync: true }).collect();
        ShardSpec { usage, copies, has_primary: true, ..unassigned() }
    };
    let nodes =
        (0..N).map(|at| NodeSpec { usage: usages[at], ..node(weights[at] * 500, racks[at]) }).collect();
    let zone_of_rack = (0..6).map(|rack| rack % zones).collect();
    Problem { zone_of_rack, zones, shards: shards.split(' ').map(shard).collect(), ..fresh(0, nodes) }
}

#[test]
fn later_chain_makes_room_for_an_earlier_node() {
    let weights = [1, 2, 3, 3, 1, 1, 2, 3, 3, 2];
    let racks = [2, 2, 1, 0, 5, 0, 3, 2, 3, 5];
    let usages = [Open, Maintenance, Maintenance, Open, Open, Away, Away, Open, Maintenance, Away];
    let shards = "1,3,9 u9,6 8,1 8,6,3 2,5,6 4,8,7 7,4,2,9 0 7,9 4,1,2 u6 0 p1,0,2,7";
    let mut problem =
        Problem { classes: vec![Class::unrestricted(3)], ..problem(weights, racks, usages, 1, shards) };
    assert_ne!(settle(&mut problem).steps, []);
}

#[test]
fn surplus_is_removable_only_with_another_primary() {
    let weights = [3, 2, 1, 3, 2, 1, 1, 2, 2, 2, 3];
    let racks = [5, 2, 5, 2, 2, 1, 1, 0, 0, 1, 0];
    let usages = [Maintenance, Closed, Maintenance, Open, Open, Open, Open, Open, CutOff, Open, CutOff];
    let shards = "2,3,4,0";
    let mut problem =
        Problem { classes: vec![Class::unrestricted(3)], ..problem(weights, racks, usages, 1, shards) };
    assert_ne!(settle(&mut problem).steps, []);
}

#[test]
fn cancelled_transfer_changes_the_shares() {
    let weights = [2, 3, 2, 1, 1, 3, 1, 3, 2, 2, 3, 2];
    let racks = [2, 0, 4, 4, 4, 3, 3, 3, 5, 4, 2, 1];
    let usages =
        [Away, Open, Maintenance, Away, Maintenance, Open, Open, Maintenance, Open, Maintenance, Open, Open];
    let shards = "5 6,5,2 p8,6,0,4 8,2 5,0 10,11 2,0,1 10 1,6 1,2,8,4 1,4,8 4,0,10 6,11,0 11,8,4,10 11 \
                  p10,6,2,1 6,8,7 1,4,2,8 11 1,8,2 8,3 p8,5,3,9 8,2 p8,0,9 p8,0,9 9,8 5,11,10,7 9 6,4 7 \
                  8,2 5,10,3 1";
    let mut problem =
        Problem { classes: vec![Class::unrestricted(2)], ..problem(weights, racks, usages, 3, shards) };
    assert_ne!(settle(&mut problem).steps, []);
}
