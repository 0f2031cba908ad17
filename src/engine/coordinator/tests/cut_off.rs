//! Tests how the leader tells a primary that is cut off from replicas that have failed.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{
    InSyncMember, InSyncProposal, NodeAddr, Report, SuspectedNode, Symptom, UnreachableNode,
};

use super::suspicion::{NODES, fenced, primaries};
use super::world::{World, id};
use crate::engine::coordinator::minority::must_wait;
use crate::engine::metadata::{Command, ShardRow};

/// Makes `by` report that `of` is silent.
fn break_link(world: &mut World, by: &NodeId, of: &NodeId) {
    let report = SuspectedNode::new(NodeAddr { node: of.clone(), addr: format!("{of}:1") }, Symptom::Silent);
    let reports = &mut world.nodes.get_mut(by).unwrap().trouble.suspected;
    reports.retain(|earlier| earlier.node != *of);
    reports.push(report);
}

fn cut_off(world: &mut World, node: &NodeId) {
    for other in NODES.map(id).iter().filter(|other| *other != node) {
        break_link(world, node, other);
        break_link(world, other, node);
    }
}

fn led_by_d1(world: &World) -> ShardRow {
    world.metadata.shards().find(|row| row.primary == Some(id("d1"))).unwrap().clone()
}

/// Returns d1's proposal to keep itself and `kept`.
fn proposal(world: &World, shard: &ShardRow, kept: &[NodeId]) -> Report {
    let mut report = Report::new(shard.id, shard.epoch);
    let member =
        |node: &NodeId| InSyncMember { node: node.clone(), incarnation: world.nodes[node].incarnation };
    let members = kept.iter().chain([&id("d1")]).map(member).collect();
    report.in_sync_set = Some(InSyncProposal { if_version: shard.in_sync_version, members });
    report
}

/// Lets d1 propose that. Returns how long the leader holds it, and whether d1 is still primary.
fn propose(world: &mut World, shard: &ShardRow, kept: &[NodeId]) -> (u64, bool) {
    let (d1, arrived_ms, report) = (id("d1"), world.now_ms, proposal(world, shard, kept));
    world.holds_proposals = true;
    while must_wait(&world.metadata, &world.leader_view, (&d1, &report), (arrived_ms, world.now_ms)) {
        world.tick();
    }
    world.holds_proposals = false;
    (world.now_ms - arrived_ms, world.metadata.shard(shard.id).unwrap().primary == Some(d1))
}

#[test]
fn primary_that_cannot_call_its_replicas_is_replaced_before_it_drops_them() {
    let mut world = fenced();
    let shard = led_by_d1(&world);
    shard.replicas.iter().for_each(|replica| break_link(&mut world, &id("d1"), replica));
    assert_eq!(propose(&mut world, &shard, &[]), (1_250, false));
    world.run_ms(70_000);
    assert_eq!(primaries(&world, "d1"), 0, "balancing gives it no role back");
    world.nodes.get_mut(&id("d1")).unwrap().trouble.suspected.clear();
    world.tick_until(|world| primaries(world, "d1") > 0);
}

#[test]
fn majority_of_a_shard_takes_over_if_both_sides_have_as_many_broken_links() {
    for are_replicas_connected in [true, false] {
        let mut world = fenced();
        let shard = led_by_d1(&world);
        for (near, far) in
            ["d1", "d4"].map(id).iter().flat_map(|near| shard.replicas.iter().map(move |far| (near, far)))
        {
            break_link(&mut world, near, far);
            break_link(&mut world, far, near);
        }
        if !are_replicas_connected {
            break_link(&mut world, &shard.replicas[0], &shard.replicas[1]);
        }
        // The replicas time out one after the other, and the first proposal keeps a majority.
        let reports = vec![proposal(&world, &shard, &shard.replicas[1..])];
        world.apply(Command::Reports {
            node: id("d1"),
            incarnation: world.nodes[&id("d1")].incarnation,
            reports,
        });
        let shard = world.metadata.shard(shard.id).unwrap().clone();
        assert_eq!(shard.in_sync.len(), 2);
        assert_eq!(propose(&mut world, &shard, &[]).1, !are_replicas_connected);
    }
}

#[test]
fn proposal_that_keeps_a_majority_is_not_held() {
    let mut world = fenced();
    let shard = led_by_d1(&world);
    break_link(&mut world, &id("d1"), &shard.replicas[0]);
    assert_eq!(propose(&mut world, &shard, &shard.replicas[1..]), (0, true));
    world.run_ms(10_000);
    assert_eq!(world.decided, [], "one broken link replaces no primary");
}

#[test]
fn replicas_that_crashed_or_are_cut_off_are_dropped() {
    for has_crashed in [true, false] {
        let mut world = fenced();
        let shard = led_by_d1(&world);
        for replica in &shard.replicas {
            if has_crashed {
                world.kill(replica.as_str());
                break_link(&mut world, &id("d1"), replica);
                // d4 shares the rack of d1, so it has no copy of the shard.
                break_link(&mut world, &id("d4"), replica);
            } else {
                cut_off(&mut world, replica);
            }
        }
        assert_eq!(propose(&mut world, &shard, &[]), (1_250, true));
    }
}

#[test]
fn with_two_copies_the_other_nodes_decide() {
    for is_primary_cut_off in [true, false] {
        let mut world = fenced();
        world.set_replication_factor(2);
        world.settle();
        let shard = led_by_d1(&world);
        cut_off(&mut world, &if is_primary_cut_off { id("d1") } else { shard.replicas[0].clone() });
        assert_eq!(propose(&mut world, &shard, &[]), (1_250, !is_primary_cut_off));
    }
}

#[test]
fn inconclusive_proposal_goes_ahead_after_a_bounded_time() {
    let mut world = fenced();
    let shard = led_by_d1(&world);
    assert_eq!(propose(&mut world, &shard, &[]), (750, true), "no link is reported");
    break_link(&mut world, &id("d1"), &shard.replicas[0]);
    assert_eq!(propose(&mut world, &shard, &[]), (3_500, true));
    assert_eq!(
        propose(&mut world, &shard, &[]),
        (750, true),
        "a retry doesn't wait for the same report again"
    );
}

#[test]
fn proposal_waits_for_a_heartbeat_that_the_leader_records_late() {
    let mut world = fenced();
    let (d1, shard) = (id("d1"), led_by_d1(&world));
    let (arrived_ms, report) = (world.now_ms, proposal(&world, &shard, &[]));
    let is_held_after = |world: &World, ms| {
        must_wait(&world.metadata, &world.leader_view, (&d1, &report), (arrived_ms, arrived_ms + ms))
    };
    assert!(is_held_after(&world, 1_499) && !is_held_after(&world, 1_500));
    world.tick();
    assert!(is_held_after(&world, 599) && !is_held_after(&world, 600), "the heartbeat reports no link");
}

#[test]
fn late_heartbeat_behind_a_broken_link_causes_no_failover() {
    let mut world = fenced();
    break_link(&mut world, &id("d2"), &id("d1"));
    world.run_ms(2_000);
    world.kill("d1");
    world.run_ms(2_000);
    assert_eq!(world.decided, []);
    break_link(&mut world, &id("d3"), &id("d1"));
    world.tick();
    assert_eq!(primaries(&world, "d1"), 0, "a new report still counts");
}

#[test]
fn late_heartbeats_do_not_release_a_primary_that_alone_finds_its_replicas_silent() {
    let mut world = fenced();
    let shard = led_by_d1(&world);
    for replica in &shard.replicas {
        world.kill(replica.as_str());
        break_link(&mut world, &id("d1"), replica);
    }
    assert_eq!(propose(&mut world, &shard, &[]), (3_500, true));
}

#[test]
fn new_report_about_a_flapping_link_causes_no_failover() {
    let mut world = fenced();
    for (by, of) in [("d1", "d2"), ("d2", "d1")] {
        let report = UnreachableNode { node: id(of), addr: format!("{of}:1"), detail: String::new() };
        world.nodes.get_mut(&id(by)).unwrap().trouble.unreachable = vec![report];
    }
    world.run_ms(3_000);
    break_link(&mut world, &id("d2"), &id("d1"));
    world.kill("d1");
    world.run_ms(2_000);
    assert!(primaries(&world, "d1") > 0 && world.decided.is_empty(), "{:?}", world.decided);
}
