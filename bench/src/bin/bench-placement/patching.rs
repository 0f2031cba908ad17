//! Patches all machines by the manual, and counts the primaries that gather on one node meanwhile.

use std::ops::Range;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use ruvector_cluster::unstable;
use ruvector_cluster::unstable::metadata::Wish;
use ruvector_cluster_bench::figures::table;
use ruvector_cluster_protocol::ids::NodeId;

use crate::goals::{Goals, spread};
use crate::simulation::{DataNode, HOUR_MS, Simulation};
use crate::workload::{Scenario, ZONES};

/// The most primaries on a node if all ask at once, over that if they ask in turn.
const TARGET: f64 = 1.1;
/// How long a machine is off.
const REBOOT_MS: u64 = 60_000;

/// Patches the nodes in `order`, of which `at_once` are in maintenance at a time. Returns the most primaries on a node.
fn patch(mut simulation: Simulation, order: &[NodeId], at_once: usize) -> f64 {
    let mut unasked = order.iter();
    let mut asked: Vec<NodeId> = Vec::new();
    let mut rebooting: Vec<(DataNode, u64)> = Vec::new();
    let mut starting: Vec<NodeId> = Vec::new();
    let mut most = 0;
    let end_ms = simulation.now_ms + HOUR_MS;
    loop {
        for node in unasked.by_ref().take(at_once - asked.len() - rebooting.len() - starting.len()) {
            simulation.request(node, Wish::Maintain { duration_ms: HOUR_MS });
            asked.push(node.clone());
        }
        if asked.is_empty() && rebooting.is_empty() && starting.is_empty() {
            return most as f64;
        }
        simulation.run_second();
        assert!(simulation.now_ms < end_ms, "these nodes never had their turn: {asked:?}");
        most = order.iter().map(|node| simulation.metadata.primaries_of(node)).fold(most, u64::max);
        let now = simulation.now();
        let is_safe =
            |node: &mut NodeId| unstable::is_safe_to_stop(&simulation.metadata, &simulation.view, node, now);
        for id in asked.extract_if(.., is_safe) {
            let number = simulation.nodes.iter().position(|node| node.id == id).unwrap();
            rebooting.push((simulation.nodes.remove(number), now.boot_ms + REBOOT_MS));
        }
        let is_ready = |id: &mut NodeId| simulation.metadata.is_alive(id);
        for id in starting.extract_if(.., is_ready).collect::<Vec<_>>() {
            simulation.request(&id, Wish::EndMaintenance);
        }
        for (node, _) in rebooting.extract_if(.., |(_, back_ms)| *back_ms <= now.boot_ms) {
            starting.push(node.id.clone());
            simulation.start(node);
        }
    }
}

pub(crate) fn print(seeds: &Range<u64>, goals: &mut Goals) {
    let mut rows = Vec::new();
    for zones in [1, ZONES.len()] {
        let mut workload = Scenario::Even.workload(0);
        if zones == 1 {
            workload.machines.iter_mut().for_each(|machine| machine.zone = ZONES[0]);
        }
        let mut simulation = Simulation::new(&workload);
        simulation.settle();
        let (mut in_turn, mut at_once) = (Vec::new(), Vec::new());
        for seed in seeds.clone() {
            let mut order: Vec<NodeId> = simulation.nodes.iter().map(|node| node.id.clone()).collect();
            order.shuffle(&mut StdRng::seed_from_u64(seed));
            in_turn.push(patch(simulation.clone(), &order, 1));
            at_once.push(patch(simulation.clone(), &order, order.len()));
        }
        let ratios: Vec<f64> = at_once.iter().zip(&in_turn).map(|(one, other)| one / other).collect();
        let target = goals.at_most(TARGET, &ratios);
        rows.push(vec![zones.to_string(), spread(&in_turn), spread(&at_once), spread(&ratios), target]);
    }
    let head = ["Zones", "Asking in turn", "Asking at once", "At once / in turn", "Target"];
    table("The most primaries on a node while 12 nodes with 48 shards are patched", &head, &rows);
}
