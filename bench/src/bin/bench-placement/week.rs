//! Simulates a week of the scenario `teams`: shards grow and split, load follows the day, reports are noisy, and the leader
//! changes.

use std::f64::consts::TAU;
use std::ops::Range;

use rand::rngs::{SmallRng, StdRng};
use rand::{RngExt, SeedableRng};
use ruvector_cluster_bench::figures::table;

use crate::goals::Goals;
use crate::simulation::{DAY_MS, HOUR_MS, Simulation, Tally};
use crate::usage::{MEMORY, Usage};
use crate::workload::Scenario;

const WEEK_MS: u64 = 7 * DAY_MS;
/// A week takes over 20,000 rounds, so only one seed in this many gets one.
const SEEDS_PER_WEEK: u64 = 10;
/// The share of the memory that is in use at first. Growth takes it to about 60%.
const FIRST_FILL: f64 = 0.35;
/// About 1.5 times the mean size of a shard at first.
const SPLIT_BYTES: u64 = 4 << 30;
/// A collection's load swings by this share of its mean.
const DAILY_SWING: f64 = 0.6;
/// The collections' daily peaks lie within this share of a day: six hours.
const PHASE_SPREAD: f64 = 0.25;
/// Not a divisor of a day, so that leaders change at all times of day.
const TERM_MS: u64 = 11 * HOUR_MS;

/// How a collection changes.
struct Trend {
    /// The factor by which it grows in a week.
    growth: f64,
    /// The offset of its daily cycle, in days.
    phase: f64,
}

/// Applies the trends for the `step_ms` that have just passed.
fn advance(simulation: &mut Simulation, trends: &[Trend], step_ms: u64) {
    let days = simulation.now_ms as f64 / DAY_MS as f64;
    for (collection, trend) in simulation.collections.iter_mut().zip(trends) {
        collection.activity = 1.0 + DAILY_SWING * (TAU * (days + trend.phase)).sin();
    }
    for shard in simulation.shards.values_mut() {
        shard.bytes *= trends[shard.collection].growth.powf(step_ms as f64 / WEEK_MS as f64);
    }
}

fn row(seed: u64, goals: &mut Goals) -> Vec<String> {
    let mut workload = Scenario::Teams.workload(seed);
    workload.fill_memory(FIRST_FILL);
    workload.split_bytes = SPLIT_BYTES;
    // The workload has used the stream of `seed` itself.
    let mut rng = StdRng::seed_from_u64(!seed);
    let trend = |_| Trend { growth: rng.random_range(1.0..2.4), phase: rng.random_range(0.0..PHASE_SPREAD) };
    let trends: Vec<Trend> = (0..workload.collections.len()).map(trend).collect();
    let mut simulation = Simulation::new(&workload);
    advance(&mut simulation, &trends, 0);
    simulation.settle();
    goals.require_settled("the start of the week", seed, simulation.tally);
    simulation.tally = Tally::default();
    simulation.noise = Some(SmallRng::from_rng(&mut rng));

    let (stored_bytes, mut elapsed_ms, mut worst_memory) = (simulation.stored_bytes(), 0, 0.0_f64);
    while elapsed_ms < WEEK_MS {
        let step_ms = simulation.round();
        advance(&mut simulation, &trends, step_ms);
        // A migration may have a fourth copy for a few rounds.
        if simulation.metadata.live_migrations().next().is_none() {
            worst_memory = worst_memory.max(Usage::of(&simulation).peak(MEMORY));
        }
        if (elapsed_ms + step_ms) / TERM_MS > elapsed_ms / TERM_MS {
            simulation.change_leader();
        }
        elapsed_ms += step_ms;
    }
    let tally = simulation.tally;
    vec![
        seed.to_string(),
        tally.splits.to_string(),
        tally.moves.to_string(),
        tally.transfers.to_string(),
        format!("{:.2}", tally.copied_bytes / (simulation.stored_bytes() - stored_bytes)),
        tally.returns.to_string(),
        format!("{worst_memory:.2}"),
        format!("{:.2}", Usage::of(&simulation).peak(MEMORY)),
    ]
}

pub(crate) fn print(seeds: &Range<u64>, goals: &mut Goals) {
    let rows: Vec<Vec<String>> = crate::one_in(SEEDS_PER_WEEK, seeds).map(|seed| row(seed, goals)).collect();
    let head = [
        "Seed",
        "Splits",
        "Moves",
        "Transfers among them",
        "Bytes copied / grown",
        "Copies back within a day",
        "Fullest memory / mean, worst",
        "At the end",
    ];
    table("A week of growth, daily load, noise and changes of leader", &head, &rows);
}
