//! Measures the balance that the coordinator reaches on equal and unequal machines, with drawn and with real data.

use std::ops::Range;

use ruvector_cluster_bench::figures::table;

use crate::goals::{Goals, spread};
use crate::machines::{Machines, Scarcest};
use crate::real_data::{self, RealData};
use crate::simulation::Simulation;
use crate::usage::{LOAD, Usage};
use crate::workload::{Scenario, Workload};

/// The fullest node's scarcest resource over its share, where the largest shard allows it.
const TARGET: f64 = 1.1;
/// Real data have up to 100 collections, which take long to plan. So they get only one seed in this many.
const SEEDS_PER_REAL: u64 = 4;

/// A named source of workloads.
pub(crate) struct Source<'a> {
    pub(crate) name: &'a str,
    pub(crate) seeds: Range<u64>,
    pub(crate) draw: Box<dyn Fn(u64) -> Workload + 'a>,
}

/// Returns the scenarios `tenants` and `teams`, and the sources of `real`.
pub(crate) fn sources<'a>(real: &'a RealData, seeds: &Range<u64>) -> Vec<Source<'a>> {
    let drawn = [Scenario::Tenants, Scenario::Teams].map(|scenario| Source {
        name: scenario.name(),
        seeds: seeds.clone(),
        draw: Box::new(move |seed| scenario.workload(seed)),
    });
    let real = real.0.iter().map(|(name, rows)| Source {
        name,
        seeds: crate::one_in(SEEDS_PER_REAL, seeds),
        draw: Box::new(|seed| real_data::workload(rows, seed)),
    });
    drawn.into_iter().chain(real).collect()
}

pub(crate) fn print(sources: &[Source<'_>], goals: &mut Goals) {
    let mut rows = Vec::new();
    for machines in Machines::ALL {
        for source in sources {
            let (mut scarcest, mut load, mut copied) = (Vec::new(), Vec::new(), Vec::new());
            for seed in source.seeds.clone() {
                let mut simulation = Simulation::new(&machines.draw((source.draw)(seed), seed));
                simulation.settle();
                let case = format!("{} on {}", source.name, machines.name());
                goals.require_settled(&case, seed, simulation.tally);
                let Scarcest { reached, bound } = Scarcest::of(&simulation);
                if bound <= TARGET {
                    scarcest.push(reached);
                }
                let usage = Usage::of(&simulation);
                load.push(usage.peak(LOAD) / usage.bound(&simulation, LOAD));
                copied.push(simulation.tally.copied_bytes / simulation.stored_bytes());
            }
            rows.push(vec![
                machines.name().to_owned(),
                source.name.to_owned(),
                spread(&scarcest),
                goals.at_most(TARGET, &scarcest),
                (load.len() - scarcest.len()).to_string(),
                spread(&load),
                spread(&copied),
            ]);
        }
    }
    let head = [
        "Machines",
        "Data",
        "Scarcest resource / share",
        "Target",
        "Seeds with a bound above the target",
        "Load / bound",
        "Bytes copied / stored",
    ];
    table("The fullest node on equal and unequal machines", &head, &rows);
}
