//! The reference for the planner: simulated annealing, which looks for one placement that is good in all resources.
//!
//! It minimizes `3 * memory + disk + load`, each at the node with the highest ratio. It obeys the zones and the placement
//! rules, and ignores the cost of moving. Its figures are reachable, but not always optimal.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::simulation::Simulation;
use crate::usage::{DISK, Demand, LOAD, MEMORY, Usage};
use crate::workload::{Shard, ZONES};

const STEPS: u32 = 100_000;
/// The temperature falls geometrically, from accepting a peak that is some percent worse to accepting almost none.
const FIRST_TEMPERATURE: f64 = 0.1;
const LAST_TEMPERATURE: f64 = 0.000_5;
const WEIGHTS: [(usize, f64); 3] = [(MEMORY, 3.0), (DISK, 1.0), (LOAD, 1.0)];

/// Where a shard is.
#[derive(Clone, Copy)]
struct Position {
    /// Its node in each zone.
    nodes: [usize; ZONES.len()],
    primary_zone: usize,
}

struct Item {
    demand: Demand,
    /// The nodes that may hold it, for each zone.
    allowed: [Vec<usize>; ZONES.len()],
    position: Position,
}

impl Item {
    fn new(simulation: &Simulation, shard: &Shard) -> Self {
        let allowed = ZONES.map(|zone| {
            let is_allowed = |number: &usize| {
                let machine = &simulation.nodes[*number].machine;
                machine.zone == zone && simulation.collections[shard.collection].allows(machine)
            };
            (0..simulation.nodes.len()).filter(is_allowed).collect::<Vec<usize>>()
        });
        let position = Position { nodes: allowed.each_ref().map(|nodes| nodes[0]), primary_zone: 0 };
        Self { demand: Demand::of(simulation, shard), allowed, position }
    }

    fn add_to(&self, usage: &mut Usage, times: f64) {
        for (zone, node) in self.position.nodes.into_iter().enumerate() {
            let is_primary = zone == self.position.primary_zone;
            usage.add(node, if is_primary { self.demand.primary } else { self.demand.replica }, times);
        }
    }

    fn place(&mut self, position: Position, usage: &mut Usage) {
        self.add_to(usage, -1.0);
        self.position = position;
        self.add_to(usage, 1.0);
    }
}

/// The peaks of the best placement found.
#[derive(Clone, Copy)]
pub(crate) struct Solution {
    pub(crate) memory: f64,
    pub(crate) load: f64,
}

pub(crate) fn solve(simulation: &Simulation, seed: u64) -> Solution {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut items: Vec<Item> = simulation.shards.values().map(|shard| Item::new(simulation, shard)).collect();
    let mut usage = Usage::empty(simulation);
    items.iter().for_each(|item| item.add_to(&mut usage, 1.0));
    let peaks = |usage: &Usage| Solution { memory: usage.peak(MEMORY), load: usage.peak(LOAD) };
    let (mut energy, mut best_cost, mut best) = (f64::INFINITY, f64::INFINITY, peaks(&usage));
    for step in 0..STEPS {
        let progress = f64::from(step) / f64::from(STEPS);
        let temperature = FIRST_TEMPERATURE * (LAST_TEMPERATURE / FIRST_TEMPERATURE).powf(progress);
        let changes = propose(&items, &mut rng);
        let undo = changes.map(|(index, _)| (index, items[index].position));
        changes.into_iter().for_each(|(index, position)| items[index].place(position, &mut usage));
        let cost = weighted(|resource| usage.peak(resource));
        if cost < best_cost {
            (best_cost, best) = (cost, peaks(&usage));
        }
        // Most steps leave the peaks as they are, so the deviations guide the search.
        let proposed = cost + weighted(|resource| usage.deviation(resource)) / 2.0;
        if rng.random::<f64>() < ((energy - proposed) / temperature).exp() {
            energy = proposed;
        } else {
            undo.into_iter().for_each(|(index, position)| items[index].place(position, &mut usage));
        }
    }
    best
}

fn weighted(figure: impl Fn(usize) -> f64) -> f64 {
    WEIGHTS.into_iter().map(|(resource, weight)| weight * figure(resource)).sum()
}

/// Draws new positions for two shards: a move of one copy, a handover, or an exchange of nodes or of primary zones.
fn propose(items: &[Item], rng: &mut StdRng) -> [(usize, Position); 2] {
    let first = rng.random_range(0..items.len());
    let second = (first + rng.random_range(1..items.len())) % items.len();
    let (mut one, mut other) = (items[first].position, items[second].position);
    let zone = rng.random_range(0..ZONES.len());
    let may_exchange = items[first].allowed[zone].contains(&other.nodes[zone])
        && items[second].allowed[zone].contains(&one.nodes[zone]);
    match rng.random_range(0..5_u8) {
        0 => one.primary_zone = zone,
        1 => std::mem::swap(&mut one.primary_zone, &mut other.primary_zone),
        2 | 3 if may_exchange => std::mem::swap(&mut one.nodes[zone], &mut other.nodes[zone]),
        _ => one.nodes[zone] = *items[first].allowed[zone].choose(rng).unwrap(),
    }
    [(first, one), (second, other)]
}
