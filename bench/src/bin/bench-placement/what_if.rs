//! Compares the disk use in a what-if plan with what the coordinator then does.
//!
//! The target applies to the fullest disk, since that decides whether the data fits. The largest error of any single node
//! is printed too. It includes the ties that a what-if plan and the coordinator break differently.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ruvector_cluster::unstable;
use ruvector_cluster_bench::figures::table;
use ruvector_cluster_protocol::wire::{NewNodes, WhatIfRequest};

use crate::goals::{Goals, spread};
use crate::join::add_nodes;
use crate::simulation::{Simulation, Tally, thousandths};
use crate::workload::{Scenario, ZONES};

/// The error in points of the disk.
const TARGET: f64 = 3.0;
/// The share of the disks that the copies fill. With the other files, each event still fits below the watermark.
const DISK_FILL: f64 = 0.45;
const GROWTH: f64 = 1.25;

#[derive(Clone, Copy)]
enum Event {
    Join,
    Loss,
    Growth,
}

const EVENTS: [(Event, &str); 3] =
    [(Event::Join, "3 nodes join"), (Event::Loss, "1 node is lost"), (Event::Growth, "growth by 25%")];

/// Returns the settled scenario, with a disk ratio for each collection, and other files on a third of the disks.
fn settled(scenario: Scenario, seed: u64) -> Simulation {
    // The workload uses the stream of `seed` itself.
    let (mut workload, mut rng) = (scenario.workload(seed), StdRng::seed_from_u64(!seed));
    for collection in &mut workload.collections {
        collection.disk_ratio = rng.random_range(1.0..1.6);
    }
    let mean_bytes =
        workload.total_bytes(|collection| collection.disk_ratio) / workload.machines.len() as f64;
    for (number, machine) in workload.machines.iter_mut().enumerate() {
        let other_share: f64 = if number.is_multiple_of(3) { rng.random_range(0.05..0.15) } else { 0.0 };
        machine.disk_bytes = mean_bytes / DISK_FILL;
        machine.other_files_bytes = other_share * machine.disk_bytes;
    }
    let mut simulation = Simulation::new(&workload);
    simulation.settle();
    simulation
}

/// Changes the cluster, and returns the request that describes the change.
fn cause(event: Event, simulation: &mut Simulation) -> WhatIfRequest {
    let mut request = WhatIfRequest::default();
    match event {
        Event::Join => {
            let first_in =
                |zone: &str| simulation.nodes.iter().find(|node| node.machine.zone == zone).unwrap();
            request.add_nodes = ZONES.map(|zone| NewNodes::like(first_in(zone).id.clone())).to_vec();
            add_nodes(simulation, &ZONES);
        }
        Event::Loss => request.lose_nodes.push(simulation.nodes.remove(1).id),
        Event::Growth => {
            request.grow = Some(thousandths(GROWTH));
            simulation.shards.values_mut().for_each(|shard| shard.bytes *= GROWTH);
        }
    }
    request
}

/// Returns the error for the fullest disk and the largest error of any node, in points, and what the coordinator did.
fn errors(before: &Simulation, event: Event) -> (f64, f64, Tally) {
    let mut after = before.clone();
    let request = cause(event, &mut after);
    let forecast = unstable::what_if(&before.metadata, &before.view, &request, before.now_ms).unwrap();
    after.settle();
    let (mut fullest_predicted, mut fullest, mut largest_error) = (0.0_f64, 0.0_f64, 0.0_f64);
    for node in &after.nodes {
        let entry = forecast.nodes.iter().find(|entry| entry.id == node.id).unwrap();
        let (predicted, actual) = (entry.after.unwrap().disk.unwrap().0 as f64 / 10.0, node.disk_use * 100.0);
        fullest_predicted = fullest_predicted.max(predicted);
        fullest = fullest.max(actual);
        largest_error = largest_error.max((predicted - actual).abs());
    }
    ((fullest_predicted - fullest).abs(), largest_error, after.tally)
}

pub(crate) fn print(seeds: &Range<u64>, goals: &mut Goals) {
    let mut rows = Vec::new();
    for scenario in [Scenario::Plain, Scenario::Teams] {
        let runs: Vec<Simulation> = seeds.clone().map(|seed| settled(scenario, seed)).collect();
        for (event, name) in EVENTS {
            let case = format!("{}, {name}", scenario.name());
            let (mut fullest, mut any_node) = (Vec::new(), Vec::new());
            for (run, seed) in runs.iter().zip(seeds.clone()) {
                let (of_fullest, of_any_node, tally) = errors(run, event);
                goals.require_settled(&case, seed, tally);
                fullest.push(of_fullest);
                any_node.push(of_any_node);
            }
            rows.push(vec![case, spread(&fullest), goals.at_most(TARGET, &fullest), spread(&any_node)]);
        }
    }
    let title = "The error of a what-if plan's disk use, in points of the disk";
    table(title, &["Case", "Fullest disk", "Target", "Any single node"], &rows);
}
