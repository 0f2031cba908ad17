//! Measures the balance that the coordinator reaches in the skewed scenarios, beside a lower bound and a solver.

use std::ops::Range;

use ruvector_cluster_bench::figures::table;

use crate::goals::{Goals, spread};
use crate::simulation::Simulation;
use crate::solver::{Solution, solve};
use crate::usage::{LOAD, MEMORY, Usage};
use crate::workload::Scenario;

/// The fullest node's memory over the mean, where the largest shard allows it.
const MEMORY_TARGET: f64 = 1.1;
/// The busiest node's load over that in the solver's placement, which is never below the bound.
const LOAD_TARGET: f64 = 1.1;

/// A scenario after the coordinator has balanced it.
pub(crate) struct Settled {
    pub(crate) scenario: Scenario,
    /// Each with its seed.
    pub(crate) runs: Vec<(u64, Simulation)>,
}

/// Runs each skewed scenario until it has settled.
pub(crate) fn settle_all(seeds: &Range<u64>, goals: &mut Goals) -> Vec<Settled> {
    let settle = |scenario: Scenario| {
        let run = |seed: u64| {
            let mut simulation = Simulation::new(&scenario.workload(seed));
            simulation.settle();
            goals.require_settled(scenario.name(), seed, simulation.tally);
            (seed, simulation)
        };
        Settled { scenario, runs: seeds.clone().map(run).collect() }
    };
    Scenario::SKEWED.into_iter().map(settle).collect()
}

/// The figures of one seed.
struct Balance {
    memory: f64,
    memory_bound: f64,
    load: f64,
    load_bound: f64,
    solver: Solution,
    copied_share: f64,
}

impl Balance {
    fn of(simulation: &Simulation, seed: u64) -> Self {
        let usage = Usage::of(simulation);
        Self {
            memory: usage.peak(MEMORY),
            memory_bound: usage.bound(simulation, MEMORY),
            load: usage.peak(LOAD),
            load_bound: usage.bound(simulation, LOAD),
            solver: solve(simulation, seed),
            copied_share: simulation.tally.copied_bytes / simulation.stored_bytes(),
        }
    }
}

pub(crate) fn print(settled: &[Settled], goals: &mut Goals) {
    let (mut memory_rows, mut load_rows) = (Vec::new(), Vec::new());
    for Settled { scenario, runs } in settled {
        let balances: Vec<Balance> = runs.iter().map(|(seed, run)| Balance::of(run, *seed)).collect();
        let all = |figure: fn(&Balance) -> f64| balances.iter().map(figure).collect::<Vec<f64>>();
        let possible = balances.iter().filter(|balance| balance.memory_bound <= MEMORY_TARGET);
        let memory: Vec<f64> = possible.map(|balance| balance.memory).collect();
        memory_rows.push(vec![
            scenario.name().to_owned(),
            spread(&all(|balance| balance.memory)),
            spread(&all(|balance| balance.memory_bound)),
            spread(&all(|balance| balance.solver.memory)),
            (balances.len() - memory.len()).to_string(),
            spread(&memory),
            goals.at_most(MEMORY_TARGET, &memory),
            spread(&all(|balance| balance.copied_share)),
        ]);
        let over_solver = all(|balance| balance.load / balance.solver.load);
        load_rows.push(vec![
            scenario.name().to_owned(),
            spread(&all(|balance| balance.load)),
            spread(&all(|balance| balance.load_bound)),
            spread(&all(|balance| balance.solver.load)),
            spread(&over_solver),
            goals.at_most(LOAD_TARGET, &over_solver),
        ]);
    }
    let head = [
        "Scenario",
        "Coordinator",
        "Bound",
        "Solver",
        "Seeds with a bound above the target",
        "Coordinator in the other seeds",
        "Target",
        "Bytes copied / stored",
    ];
    table("The fullest node's memory over the mean", &head, &memory_rows);
    let head = ["Scenario", "Coordinator", "Bound", "Solver", "Coordinator / solver", "Target"];
    table("The busiest node's load over the mean", &head, &load_rows);
}
