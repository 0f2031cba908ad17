//! Tests which data nodes the leader considers slow, when it sets one aside, and how health reports that.

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{MigrationKind, SlowPeer};
use serde_json::json;

use crate::engine::coordinator::slow_nodes::due;
use crate::engine::coordinator::tests::world::{TICK_MS, World, id};
use crate::engine::health::slow_nodes;
use crate::engine::metadata::tests::decode_command;
use crate::engine::metadata::{Command, Wish};

/// Builds a cluster of four nodes that time their peers.
fn cluster(factor: u32) -> World {
    let mut world = World::founded(8, factor);
    (1..=4).for_each(|number| world.join(&format!("d{number}"), ""));
    world.report_slow(&[]);
    world.settle();
    world
}

impl World {
    /// Replaces all reports with these pairs of a reporter and its slow peer.
    fn report_slow(&mut self, pairs: &[(&str, &str)]) {
        let of = |node: &NodeId| {
            pairs
                .iter()
                .filter(|(by, _)| *by == node.as_str())
                .map(|(_, peer)| SlowPeer::new(id(peer), 30))
                .collect()
        };
        self.slow_peers = self.nodes.keys().map(|node| (node.clone(), of(node))).collect();
    }

    /// Runs for `ms`, with the decisions about slow nodes. Returns the node that is then set aside.
    fn aside_after(&mut self, ms: u64) -> Option<String> {
        for _ in 0..ms.div_ceil(TICK_MS) {
            self.tick();
            if let Some(command) = due(&self.metadata, &self.leader_view, self.now()) {
                self.apply(Command::SlowNode(command));
            }
        }
        self.metadata.set_aside().map(|(node, _)| node.to_string())
    }

    fn slow_detail(&self, name: &str) -> String {
        slow_nodes::state_of(&self.metadata, &self.leader_view, &id(name))
            .map(|slow| slow.detail)
            .unwrap_or_default()
    }

    fn count_in_sync(&self, name: &str) -> usize {
        self.metadata.shards().filter(|row| row.in_sync.contains(&id(name))).count()
    }
}

type Incident = fn(&mut World);

const D4_IS_SLOW: &[(&str, &str)] = &[("d1", "d4"), ("d2", "d4")];

#[test]
fn report_counts_only_if_its_reporter_is_named_less_often() {
    for (pairs, expected) in [
        (&[("d1", "d4")][..], &["d4"][..]),
        (&[("d1", "d4"), ("d2", "d4"), ("d4", "d1")], &["d4"]),
        (&[("d1", "d3"), ("d1", "d4"), ("d3", "d4")], &["d3", "d4"]),
        // A slow link, and all nodes slow.
        (&[("d1", "d4"), ("d4", "d1")], &[]),
        (&[("d1", "d2"), ("d2", "d3"), ("d3", "d4"), ("d4", "d1")], &[]),
        (&[("d1", "d1"), ("d2", "unknown")], &[]),
    ] {
        let mut world = cluster(3);
        world.report_slow(pairs);
        assert_eq!(world.aside_after(1_000).is_some(), expected.len() == 1, "{pairs:?}");
        let slow: Vec<&str> = world.leader_view.liveness.slowness().nodes().map(NodeId::as_str).collect();
        assert_eq!(slow, expected, "{pairs:?}");
    }
}

#[test]
fn last_report_of_a_general_overload_sets_no_node_aside() {
    let mut world = cluster(3);
    let reports = [("d1", "d2"), ("d2", "d3"), ("d3", "d4"), ("d4", "d1")];
    for ended in 0..reports.len() {
        world.report_slow(&reports[ended..]);
        assert_eq!(world.aside_after(3_000), None, "after {ended} reports have ended");
    }
    assert_eq!(world.aside_after(20_000).as_deref(), Some("d1"), "that report has lasted");
}

#[test]
fn slow_node_loses_its_primaries_but_keeps_its_copies() {
    let mut world = cluster(3);
    let copies = world.copies();
    world.report_slow(D4_IS_SLOW);
    assert_eq!(world.aside_after(3_000).as_deref(), Some("d4"));
    assert_eq!((world.primaries()[3], world.count_in_sync("d4")), (0, 0));
    let findings = super::findings(&world.metadata, &world.leader_view);
    let finding = findings.iter().find(|finding| finding.code == "node_slow").unwrap();
    assert_eq!(finding.nodes, [id("d4")]);
    let expected =
        "d4 is slow (primaries on d1 and 1 more wait for it up to 30% of the time), and is set aside";
    assert!(finding.detail.starts_with(expected), "{}", finding.detail);

    world.aside_after(2 * world.metadata.policy().down_grace_ms);
    assert_eq!((world.copies(), world.primaries()[3]), (copies, 0));
    assert!(world.metadata.migrations().all(|row| row.kind == MigrationKind::Promote));

    world.report_slow(&[]);
    assert_eq!(world.aside_after(21_000), None);
    world.settle();
    world.assert_whole();
    assert_eq!(world.slow_detail("d4"), "");
}

#[test]
fn readmission_needs_an_unbroken_wait_that_doubles_with_a_relapse() {
    let mut world = cluster(3);
    for wait_ms in [20_000, 40_000] {
        for _ in 0..2 {
            world.report_slow(D4_IS_SLOW);
            world.aside_after(2_000);
            world.report_slow(&[]);
            assert!(world.aside_after(wait_ms - 1_000).is_some());
        }
        assert!(world.slow_detail("d4").starts_with("d4 was slow, and is set aside"));
        assert_eq!(world.aside_after(2_000), None);
        world.report_slow(D4_IS_SLOW);
        assert_eq!(world.aside_after(18_000), None, "it was just readmitted");
    }
}

#[test]
fn node_stays_aside_under_a_new_leader() {
    let mut world = cluster(3);
    world.report_slow(D4_IS_SLOW);
    world.aside_after(3_000);
    world.lead();
    world.leader_view.observe_state(&world.metadata, world.now_ms);
    assert_eq!(due(&world.metadata, &world.leader_view, world.now()), None);
    assert!(world.aside_after(30_000).is_some());
}

#[test]
fn node_is_readmitted_as_soon_as_it_is_needed() {
    let turn_off = |world: &mut World| {
        let command = json!({"settings": {"set": {"set_aside_slow_nodes": false}}});
        world.apply(decode_command(&command));
    };
    let cases: [(Incident, &str); 5] = [
        (|world| world.kill("d3"), "d3 is down"),
        (|world| world.stall("d3"), "d3 is down, or has a copy that is failing"),
        (|world| world.wish("d3", Wish::Maintain { duration_ms: 60_000 }), "d3 has requested maintenance"),
        (|world| world.kill("d4"), "it has failed"),
        (turn_off, "set_aside_slow_nodes is off"),
    ];
    for (cause, why) in cases {
        let mut world = cluster(3);
        world.report_slow(D4_IS_SLOW);
        world.aside_after(3_000).unwrap();
        cause(&mut world);
        assert_eq!(world.aside_after(6_000), None, "{why}");
        let mut events = world.metadata.events(Revision(0), usize::MAX);
        let event = events.find(|event| event.kind == "node_readmitted").unwrap();
        assert!(event.detail.contains(why), "{}", event.detail);
    }
}

#[test]
fn node_is_only_reported_with_two_copies_an_old_primary_or_another_fault() {
    let cases: [(u32, Incident, &str); 3] = [
        (2, |_| {}, "none of its shards has a copy to spare"),
        (3, |world| drop(world.slow_peers.remove(&id("d3"))), "d3 has not reported that it supports that"),
        (3, |world| world.stall("d3"), "d3 is down, or has a copy that is failing or out of sync"),
    ];
    for (factor, cause, why) in cases {
        let mut world = cluster(factor);
        let in_sync = world.count_in_sync("d4");
        world.report_slow(D4_IS_SLOW);
        cause(&mut world);
        assert_eq!((world.aside_after(10_000), world.count_in_sync("d4")), (None, in_sync));
        assert!(world.primaries()[3] > 0);
        assert!(world.slow_detail("d4").ends_with(why), "{}", world.slow_detail("d4"));
    }
}

#[test]
fn only_copy_on_a_node_that_is_set_aside_still_counts_as_served() {
    let mut world = World::founded(8, 3);
    (1..=4).for_each(|number| world.join_capable(&format!("d{number}")));
    world.create("single", 4, 1);
    world.report_slow(&[]);
    world.settle();
    world.report_slow(D4_IS_SLOW);
    assert_eq!((world.aside_after(3_000).as_deref(), world.primaries()[3]), (Some("d4"), 1));
    let findings = super::findings(&world.metadata, &world.leader_view);
    assert_eq!(findings.iter().map(|finding| &*finding.code).collect::<Vec<_>>(), ["node_slow"]);
}
