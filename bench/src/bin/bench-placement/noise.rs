//! Counts needless moves: those in an even cluster, and those on a day on which only the reports change.

use std::ops::Range;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use ruvector_cluster_bench::figures::table;

use crate::goals::Goals;
use crate::simulation::{DAY_MS, HOUR_MS, Simulation, Tally};
use crate::skew::Settled;
use crate::workload::Scenario;

/// A day takes about 3,000 rounds, so only one seed in this many gets one.
const SEEDS_PER_DAY: u64 = 10;

/// Runs with noisy reports, and returns the number of moves.
fn moves_in(simulation: &mut Simulation, duration_ms: u64, seed: u64) -> f64 {
    simulation.noise.get_or_insert_with(|| SmallRng::seed_from_u64(seed));
    simulation.tally = Tally::default();
    simulation.run_for(duration_ms);
    simulation.tally.moves as f64
}

pub(crate) fn print(settled: &[Settled], seeds: &Range<u64>, goals: &mut Goals) {
    let mut rows = Vec::new();
    let mut add_row = |case: String, moves: Vec<f64>| {
        let total: f64 = moves.iter().sum();
        rows.push(vec![case, moves.len().to_string(), total.to_string(), goals.at_most(0.0, &moves)]);
    };
    let even = |seed| moves_in(&mut Simulation::new(&Scenario::Even.workload(seed)), HOUR_MS, seed);
    add_row("even, its first hour".to_owned(), seeds.clone().map(even).collect());
    for Settled { scenario, runs } in settled {
        let day = |(seed, (_, run)): (u64, &(u64, Simulation))| {
            let mut simulation = run.clone();
            // Noise may take a cluster that settled just below a threshold across it, once.
            moves_in(&mut simulation, HOUR_MS, seed);
            moves_in(&mut simulation, DAY_MS, seed)
        };
        let moves = crate::one_in(SEEDS_PER_DAY, seeds).zip(runs).map(day).collect();
        add_row(format!("{}, a day", scenario.name()), moves);
    }
    let title = "Moves with only noise: 20% in rates and 0.5% in sizes, in each heartbeat";
    table(title, &["Case", "Seeds", "Moves in all seeds", "Target"], &rows);
}
