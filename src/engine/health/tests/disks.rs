//! Findings about stalled and slow disks.

use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy, Unavailable};

use super::*;
use crate::engine::coordinator::tests::world::World;

/// Builds a cluster with shard 0 on `factor` nodes, and a node without a copy.
fn world(factor: u32) -> World {
    let mut world = World::founded(1, factor);
    (1..=factor).for_each(|number| world.join(&format!("d{number}"), ""));
    world.settle();
    world.join("spare", "");
    world
}

fn found(world: &mut World) -> Vec<Finding> {
    world.run_ms(1_000);
    findings(&world.metadata, &world.leader_view)
}

fn codes(findings: &[Finding]) -> Vec<(&str, HealthStatus)> {
    findings.iter().map(|finding| (finding.code.as_str(), finding.status)).collect()
}

#[test]
fn stalled_disk_is_reported_once_with_its_call() {
    let mut world = world(3);
    world.stall("spare");
    assert_eq!(codes(&found(&mut world)), [("disk_stalled", Healthy)]);
    world.stall("d1");
    let failing = FailingCopy { shard: ShardId(0), cause: CopyFault::Stalled, detail: String::new() };
    world.nodes.get_mut(&id("d1")).unwrap().trouble.failing = vec![failing];
    let findings = found(&mut world);
    assert_eq!(codes(&findings), [("disk_stalled", Degraded)]);
    assert!(findings[0].detail.contains("d1 (waited 3s: sync of journal)"), "{findings:?}");
    assert_eq!(findings[0].nodes, [id("d1"), id("spare")]);
}

#[test]
fn shard_whose_only_copy_hangs_is_unavailable() {
    let mut world = world(1);
    world.stall("d1");
    let findings = found(&mut world);
    assert_eq!(codes(&findings), [("shards_not_served", Unavailable), ("disk_stalled", Unavailable)]);
    assert!(findings[1].detail.ends_with("slow or fail: 0"), "{findings:?}");
    world.report_disk("d1", 1, false);
    assert_eq!(found(&mut world), []);
}

#[test]
fn disks_that_are_all_slow_are_reported() {
    let mut world = world(2);
    for (name, slowest_ms) in [("d1", 2_500), ("d2", 9_000), ("spare", 2_499)] {
        world.report_disk(name, slowest_ms, false);
    }
    let findings = found(&mut world);
    assert_eq!(codes(&findings), [("disks_slow", Degraded)]);
    assert_eq!(findings[0].nodes, [id("d1"), id("d2")]);
}
