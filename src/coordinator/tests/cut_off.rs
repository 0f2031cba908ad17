//! Tests how the leader tells a primary that is cut off from replicas that have failed.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{
    InSyncMember, InSyncProposal, NodeAddr, Report, SuspectedNode, Symptom, UnreachableNode,
};

use super::suspicion::{NODES, fenced, primaries};
use super::world::{World, id};
use crate::coordinator::minority::must_wait;
use crate::health::{data_nodes, drain_plan};
use crate::metadata::ShardRow;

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

/// Lets d1 propose to keep itself and `kept`. Returns how long the leader holds that, and whether d1 is still primary.
fn propose(world: &mut World, shard: &ShardRow, kept: &[NodeId]) -> (u64, bool) {
    let (d1, arrived_ms, mut report) = (id("d1"), world.now_ms, Report::new(shard.id, shard.epoch));
    let member =
        |node: &NodeId| InSyncMember { node: node.clone(), incarnation: world.nodes[node].incarnation };
    let members = kept.iter().chain([&d1]).map(member).collect();
    report.in_sync_set = Some(InSyncProposal { if_version: shard.in_sync_version, members });
    while must_wait(&world.metadata, &world.leader_view, (&d1, &report), (arrived_ms, world.now_ms)) {
        world.tick();
    }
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
    let findings = data_nodes::findings(&world.metadata, &world.leader_view);
    let named: Vec<_> = findings.iter().map(|finding| (finding.code.as_str(), &finding.nodes)).collect();
    assert_eq!(named, [("nodes_cut_off", &vec![id("d1")])]);
    world.nodes.get_mut(&id("d1")).unwrap().trouble.suspected.clear();
    world.tick_until(|world| primaries(world, "d1") > 0);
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
fn drain_is_not_offered_for_the_only_copy_on_an_unreachable_node() {
    let mut world = World::founded(4, 1);
    NODES[..4].iter().for_each(|name| world.join(name, ""));
    world.settle();
    let report =
        UnreachableNode { node: id("d1"), addr: "d1:1".to_owned(), detail: "no response".to_owned() };
    world.nodes.values_mut().skip(1).for_each(|node| node.trouble.unreachable = vec![report.clone()]);
    world.run_ms(4_000);
    let findings = data_nodes::findings(&world.metadata, &world.leader_view);
    let finding = findings.iter().find(|finding| finding.code == "nodes_unreachable").unwrap();
    assert!(finding.advice.contains("can't be drained") && !finding.remedy.contains("drain"), "{finding:?}");
    let refusal =
        drain_plan::plan(&world.metadata, &world.leader_view, &id("d1"), world.now_ms).unwrap_err().detail;
    assert!(refusal.contains("repair the network") && !refusal.contains("rack"), "{refusal}");
}

#[test]
fn no_copy_is_placed_behind_a_broken_link_from_its_primary() {
    let mut world = World::founded(12, 1);
    NODES[..3].iter().for_each(|name| world.join(name, ""));
    world.settle();
    for (by, of) in [("d1", "d2"), ("d2", "d1")] {
        let report = UnreachableNode { node: id(of), addr: format!("{of}:1"), detail: String::new() };
        world.nodes.get_mut(&id(by)).unwrap().trouble.unreachable = vec![report];
    }
    world.run_ms(3_000);
    let plan = drain_plan::plan(&world.metadata, &world.leader_view, &id("d1"), world.now_ms).unwrap();
    let drained = plan.moves.iter().filter(|step| step.from == Some(id("d1")));
    assert_eq!(drained.map(|step| step.to.clone()).collect::<Vec<_>>(), vec![Some(id("d3")); 4]);
}
