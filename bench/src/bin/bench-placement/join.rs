//! Measures the bytes that are copied when nodes join a settled cluster.

use ruvector_cluster_bench::figures::table;
use ruvector_cluster_protocol::ids::NodeId;

use crate::goals::{Goals, spread};
use crate::simulation::{Simulation, Tally};
use crate::skew::Settled;
use crate::usage::{MEMORY, Usage};
use crate::workload::{COPIES, Scenario, ZONES};

/// The bytes copied over the new nodes' share.
const TARGET: f64 = 1.3;

/// Adds a node to each of `zones`, like the first node there. The names are those of a what-if plan. Returns the new nodes'
/// share of the stored bytes, given that a zone divides one copy of every shard among its nodes.
pub(crate) fn add_nodes(simulation: &mut Simulation, zones: &[&str]) -> f64 {
    let mut share_bytes = 0.0;
    for (number, zone) in zones.iter().enumerate() {
        let machines = simulation.nodes.iter().map(|node| node.machine);
        let peers: Vec<_> = machines.filter(|machine| machine.zone == *zone).collect();
        simulation.join(NodeId::new(&format!("new-{}", number + 1)).unwrap(), peers[0]);
        share_bytes += simulation.stored_bytes() / COPIES / (peers.len() + 1) as f64;
    }
    share_bytes
}

pub(crate) fn print(settled: &[Settled], goals: &mut Goals) {
    let mut rows = Vec::new();
    for Settled { scenario, runs } in settled {
        if !matches!(scenario, Scenario::Plain | Scenario::Tenants | Scenario::Teams) {
            continue;
        }
        for zones in [&ZONES[..], &ZONES[..1]] {
            let (mut copied, mut memory) = (Vec::new(), Vec::new());
            for (seed, mut simulation) in runs.iter().cloned() {
                simulation.tally = Tally::default();
                let share_bytes = add_nodes(&mut simulation, zones);
                simulation.settle();
                goals.require_settled(&format!("a join in {}", scenario.name()), seed, simulation.tally);
                copied.push(simulation.tally.copied_bytes / share_bytes);
                memory.push(Usage::of(&simulation).peak(MEMORY));
            }
            let (name, count) = (scenario.name().to_owned(), zones.len().to_string());
            rows.push(vec![name, count, spread(&copied), goals.at_most(TARGET, &copied), spread(&memory)]);
        }
    }
    let head =
        ["Scenario", "New nodes", "Bytes copied / their share", "Target", "Fullest memory / mean afterwards"];
    table("A join", &head, &rows);
}
