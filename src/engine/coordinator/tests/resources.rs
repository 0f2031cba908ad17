//! Tests how the coordinator relieves nodes that run out of memory, without an operator.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{MemoryReport, MigrationKind};

use super::super::moves::migrations;
use super::super::plans::plan_options;
use super::super::{explain, resources};
use super::{World, id, settled};
use crate::engine::metadata::{Change, Pool};
use crate::engine::placement::{COOL_DOWN_MS, excesses, planned};

const GIB: u64 = 1 << 30;

/// Six nodes in three racks, with 64 shards. Each rack has a node with 32 GiB, and one with `large_gib`.
struct Machines {
    world: World,
    totals: BTreeMap<NodeId, u64>,
    /// Whether a node's process keeps the memory that it has freed.
    retains: bool,
}

impl Machines {
    /// Each node starts with 32 copies, which with the system take 31 GiB.
    fn new(large_gib: u64) -> Self {
        let mut world = settled();
        world.sizes = (0..64).map(|shard| (ShardId(shard), 30 * GIB / 32)).collect();
        let totals = world
            .nodes
            .keys()
            .cloned()
            .zip([32, 32, 32, large_gib, large_gib, large_gib].map(|gib| gib * GIB));
        Self { totals: totals.collect(), world, retains: false }
    }

    fn used(&self, node: &NodeId) -> u64 {
        GIB + self.world.nodes[node].held.iter().map(|shard| self.world.sizes[shard]).sum::<u64>()
    }

    fn percent(&self, name: &str) -> u64 {
        self.used(&id(name)) * 100 / self.totals[&id(name)]
    }

    fn run_s(&mut self, seconds: u64) {
        for _ in 0..seconds {
            for (node, total) in &self.totals {
                let before =
                    self.world.memory.get(node).filter(|_| self.retains).map(|it| it.available_bytes);
                let mut report =
                    MemoryReport::new((total - self.used(node)).min(before.unwrap_or(*total)), *total);
                report.holds_copies = true;
                self.world.memory.insert(node.clone(), report);
            }
            self.world.pass_ms(1_000);
        }
    }

    fn reasons(&self) -> Vec<&str> {
        let decided = self.world.decided.iter();
        decided
            .filter_map(|change| if let Change::Migrate(it) = change { Some(&*it.reason) } else { None })
            .collect()
    }

    /// Returns what `explain` says about the watermark for a shard of d1.
    fn watermark_wait(&self) -> String {
        let world = &self.world;
        let shard = *world.nodes[&id("d1")].held.first().unwrap();
        let waits = explain(&world.metadata, Some(&world.leader_view), world.now(), shard).unwrap().waits;
        waits
            .into_iter()
            .find(|wait| wait.code == "over_watermark" && wait.detail.starts_with("d1"))
            .unwrap()
            .detail
    }

    /// Returns the memory that d1 keeps above its watermark.
    fn excess(&self) -> u64 {
        excesses(&self.world.metadata, &self.world.leader_view)[&id("d1")].size.memory
    }
}

#[test]
fn unequal_nodes_end_below_their_watermarks_and_a_new_leader_undoes_nothing() {
    let mut machines = Machines::new(64);
    assert_eq!(["d1", "d4"].map(|node| machines.percent(node)), [96, 48]);
    machines.run_s(COOL_DOWN_MS / 1_000 + 100);
    let percents = ["d1", "d2", "d3", "d4", "d5", "d6"].map(|node| machines.percent(node));
    assert!(percents.iter().all(|percent| (58..=72).contains(percent)), "{percents:?}");
    for reason in ["its node has reached the memory watermark", "copies are unbalanced"] {
        assert!(machines.reasons().contains(&reason), "{:?}", machines.reasons());
    }
    machines.world.assert_whole();

    let world = &mut machines.world;
    let shard = *world.nodes[&id("d4")].held.first().unwrap();
    let explained = explain(&world.metadata, Some(&world.leader_view), world.now(), shard).unwrap();
    let copy = explained.copies.iter().find(|copy| copy.node == id("d4")).unwrap();
    assert_eq!(copy.code, "even", "{copy:?}");

    world.decided.clear();
    world.lead();
    world.reports_no_sizes = true;
    machines.run_s(3);
    machines.world.reports_no_sizes = false;
    machines.run_s(30);
    assert_eq!(machines.world.decided, []);
}

#[test]
fn full_node_sheds_without_balancing_and_outside_the_window_but_not_in_a_pause() {
    let limits: [fn(&mut World); 2] = [
        |world| world.set_policy(|policy| policy.enabled = false),
        |world| world.set_window("12:00-13:00 UTC"),
    ];
    for limit in limits {
        let mut machines = Machines::new(64);
        limit(&mut machines.world);
        machines.world.apply(crate::engine::metadata::Command::SetPaused { paused: true });
        machines.run_s(15);
        assert_eq!(machines.reasons(), Vec::<&str>::new());

        machines.world.apply(crate::engine::metadata::Command::SetPaused { paused: false });
        machines.run_s(COOL_DOWN_MS / 1_000 + 30);
        // Balancing would go on to about 65%.
        let percents = ["d1", "d2", "d3"].map(|node| machines.percent(node));
        assert!(percents.iter().all(|percent| (73..90).contains(percent)), "{percents:?}");
        let mut transfers =
            machines.world.metadata.migrations().filter(|row| row.kind == MigrationKind::Move);
        assert!(transfers.all(|row| row.reason == "its node has reached the memory watermark"));
        machines.world.assert_whole();
    }
}

/// Its reports lag behind, so it may shed a copy or two more than it must. The preference fills that room, but not the margin.
#[test]
fn full_preferred_node_sheds_once_and_attracts_copies_only_up_to_its_margin() {
    let mut machines = Machines::new(64);
    super::preferred::prefer_node(&mut machines.world, "d1");
    machines.run_s(COOL_DOWN_MS / 1_000 + 100);
    assert!((73..=80).contains(&machines.percent("d1")), "{}", machines.percent("d1"));
    let metadata = &machines.world.metadata;
    assert_eq!(metadata.primaries_of(&id("d1")), metadata.copies_of(&id("d1")));
    let transfers: Vec<_> = metadata.migrations().filter(|row| row.kind == MigrationKind::Move).collect();
    let since_attraction = transfers.iter().skip_while(|row| row.to != Some(id("d1")));
    assert_eq!(since_attraction.filter(|row| row.from == Some(id("d1"))).count(), 0, "{transfers:?}");
    machines.world.decided.clear();
    machines.run_s(COOL_DOWN_MS / 1_000 + 100);
    assert_eq!(machines.reasons(), [""; 0]);
}

/// The shards of d4 are half as large as the others, so it ends with more than its share of the copies.
#[test]
fn memory_comes_before_the_number_of_copies() {
    let mut machines = Machines::new(32);
    let small = machines.world.nodes[&id("d4")].held.clone();
    for (shard, bytes) in &mut machines.world.sizes {
        *bytes = if small.contains(shard) { GIB / 4 } else { GIB / 2 };
    }
    machines.run_s(COOL_DOWN_MS / 1_000 + 100);
    assert!(machines.reasons().contains(&"memory is unbalanced"), "{:?}", machines.reasons());
    let world = &machines.world;
    let shard = *world.nodes[&id("d4")].held.first().unwrap();
    let explained = explain(&world.metadata, Some(&world.leader_view), world.now(), shard).unwrap();
    let copy = explained.copies.iter().find(|copy| copy.node == id("d4")).unwrap();
    assert_eq!(copy.code, "resources_first", "{copy:?}");
}

/// The capacities make all shares equal, so only shedding moves copies.
#[test]
fn node_that_keeps_freed_memory_is_not_emptied() {
    let mut machines = Machines { retains: true, ..Machines::new(128) };
    ["d1", "d2", "d3"].into_iter().for_each(|name| machines.world.weigh(name, Thousandths(4_000)));
    machines.run_s(120);
    assert!((65..=80).contains(&machines.percent("d1")), "{}", machines.percent("d1"));
    machines.world.decided.clear();
    machines.run_s(60);
    assert_eq!(machines.reasons(), Vec::<&str>::new());
    assert_eq!(
        machines.watermark_wait(),
        "d1 is over its memory watermark, but the estimates for the copies don't explain that usage"
    );
}

#[test]
fn planner_says_what_shedding_achieves_or_how_much_is_missing() {
    let mut tight = Machines::new(38);
    tight.run_s(5);
    assert_eq!(tight.world.decided, []);
    assert!((2 * GIB..3 * GIB).contains(&tight.excess()), "{}", tight.excess());
    assert!(tight.watermark_wait().ends_with("would stay 10 points below its own watermarks"));

    let mut roomy = Machines::new(64);
    roomy.world.apply(crate::engine::metadata::Command::SetPaused { paused: true });
    roomy.run_s(5);
    assert_eq!(roomy.excess(), 0);
    let world = &roomy.world;
    let memory = resources(&world.metadata, &world.leader_view, world.now()).nodes[0].memory.unwrap();
    assert!(memory.used == 31 * GIB && memory.planned + memory.total / 10 <= memory.limit, "{memory:?}");
}

#[test]
fn no_copy_moves_to_a_node_before_it_has_reported_its_free_space() {
    let mut machines = Machines::new(32);
    machines.run_s(15);
    let world = &mut machines.world;
    world.apply(crate::engine::metadata::Command::SetPaused { paused: true });
    world.join("d7", "r1");
    world.pass_ms(2_000);
    let starts = |world: &World| {
        let (state, view) = (&world.metadata, &world.leader_view);
        let planned =
            planned(state, view, state.policy(), &plan_options(state, view, Pool::Own, world.now()));
        migrations(state, view, &planned, world.now()).len()
    };
    assert!(starts(world) > 0);
    world.leader_view.nodes.remove(&id("d7"));
    assert_eq!(starts(world), 0);
}
