//! Draws unequal machines, and measures how full their scarcest resource is.
//!
//! A zone's machines are equally full if each holds data in proportion to what its own scarcest resource has room for. No
//! placement of a uniform mix of collections does better, so that fullness is a node's *share*.

use std::collections::BTreeMap;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::simulation::Simulation;
use crate::usage::{DISK, Demand, MEMORY};
use crate::workload::{COPIES, FILL, GIB, Machine, Workload};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Machines {
    Equal,
    /// Equal memory, and unequal disks that stay nearly empty.
    UnequalDisks,
    /// Unequal memory, and unrelated disks that stay nearly empty.
    UnequalMemory,
    /// Unequal disks, which fill before the memory does.
    ScarceDisks,
    /// Some machines run out of memory first, and others of disk.
    BothScarce,
}

impl Machines {
    pub(crate) const ALL: [Self; 5] =
        [Self::Equal, Self::UnequalDisks, Self::UnequalMemory, Self::ScarceDisks, Self::BothScarce];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::UnequalDisks => "unequal-disks",
            Self::UnequalMemory => "unequal-memory",
            Self::ScarceDisks => "scarce-disks",
            Self::BothScarce => "both-scarce",
        }
    }

    /// Returns the GiB of memory and of disk that a machine may have.
    fn sizes(self) -> (&'static [f64], &'static [f64]) {
        match self {
            Self::Equal => (&[64.0], &[1_024.0]),
            Self::UnequalDisks => (&[64.0], &[256.0, 1_024.0, 2_048.0]),
            Self::UnequalMemory => (&[32.0, 64.0, 128.0], &[512.0, 1_024.0, 2_048.0]),
            Self::ScarceDisks => (&[256.0, 512.0], &[48.0, 64.0, 96.0]),
            Self::BothScarce => (&[48.0, 64.0, 96.0], &[48.0, 64.0, 96.0]),
        }
    }

    /// Gives the workload such machines, and scales its shards so that the smallest zone is as full as [`FILL`].
    pub(crate) fn draw(self, mut workload: Workload, seed: u64) -> Workload {
        // The workload has used the stream of `seed` itself.
        let mut rng = StdRng::seed_from_u64(!seed);
        let (memories, disks) = self.sizes();
        for machine in &mut workload.machines {
            machine.memory_bytes = memories.choose(&mut rng).unwrap() * GIB;
            machine.disk_bytes = disks.choose(&mut rng).unwrap() * GIB;
        }
        let all = [workload.total_bytes(|it| it.memory_ratio), workload.total_bytes(|it| it.disk_ratio)];
        let fullest = shares(workload.machines.iter(), all).into_values().fold(0.0, f64::max);
        workload.shards.iter_mut().for_each(|shard| shard.bytes *= FILL / fullest);
        workload
    }
}

/// Bytes of memory and of disk.
type Bytes = [f64; 2];

/// Returns the part of the machine's scarcest resource that `bytes` take.
fn fullness(machine: &Machine, bytes: Bytes) -> f64 {
    (bytes[MEMORY] / machine.memory_bytes).max(bytes[DISK] / machine.disk_bytes)
}

/// Returns the share of each zone's nodes, if the zones divide `all` equally.
fn shares<'a>(machines: impl Iterator<Item = &'a Machine>, all: Bytes) -> BTreeMap<&'static str, f64> {
    let mut rooms = BTreeMap::<&str, f64>::new();
    for machine in machines {
        *rooms.entry(machine.zone).or_default() += 1.0 / fullness(machine, all);
    }
    let zones = rooms.len() as f64;
    rooms.into_iter().map(|(zone, room)| (zone, 1.0 / (zones * room))).collect()
}

/// The fullest node's scarcest resource over its share.
pub(crate) struct Scarcest {
    pub(crate) reached: f64,
    /// What the largest shard alone makes it on the best machine of a zone.
    pub(crate) bound: f64,
}

impl Scarcest {
    pub(crate) fn of(simulation: &Simulation) -> Self {
        let bytes_of = |shard| {
            let demand = Demand::of(simulation, shard).replica;
            [demand[MEMORY], demand[DISK]]
        };
        let sum = |one: Bytes, other: Bytes| [one[MEMORY] + other[MEMORY], one[DISK] + other[DISK]];
        let all = simulation.shards.values().map(bytes_of).fold([0.0; 2], sum).map(|bytes| bytes * COPIES);
        let machines = || simulation.nodes.iter().map(|node| &node.machine);
        let shares = shares(machines(), all);
        let mut scarcest = Self { reached: 0.0, bound: 1.0 };
        for node in &simulation.nodes {
            let held = simulation.metadata.shards_of(&node.id).map(|id| bytes_of(&simulation.shards[&id]));
            let ratio = fullness(&node.machine, held.fold([0.0; 2], sum)) / shares[node.machine.zone];
            scarcest.reached = scarcest.reached.max(ratio);
        }
        for (zone, share) in &shares {
            for bytes in simulation.shards.values().map(bytes_of) {
                let ratios = machines().filter(|it| it.zone == *zone).map(|it| fullness(it, bytes) / share);
                scarcest.bound = scarcest.bound.max(ratios.fold(f64::INFINITY, f64::min));
            }
        }
        scarcest
    }
}
