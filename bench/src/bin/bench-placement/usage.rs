//! Measures a placement by the true sizes and rates, independently of the planner's estimates.
//!
//! A node's *ratio* for a resource is its use over its share. Shares of memory follow the machines' memory, and those of disk
//! and load follow the capacities. Every copy applies a shard's writes, and the primary serves its reads too.

use crate::simulation::Simulation;
use crate::workload::{COPIES, Machine, Shard};

/// The indexes of the resources in [`Amounts`].
pub(crate) const MEMORY: usize = 0;
pub(crate) const DISK: usize = 1;
pub(crate) const LOAD: usize = 2;

/// An amount of each resource.
type Amounts = [f64; 3];

/// What a shard's copies take.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) primary: Amounts,
    pub(crate) replica: Amounts,
}

impl Demand {
    pub(crate) fn of(simulation: &Simulation, shard: &Shard) -> Self {
        let collection = &simulation.collections[shard.collection];
        let (memory, disk) = (shard.bytes * collection.memory_ratio, shard.bytes * collection.disk_ratio);
        Self {
            primary: [memory, disk, (shard.writes_per_s + shard.reads_per_s) * collection.activity],
            replica: [memory, disk, shard.writes_per_s * collection.activity],
        }
    }
}

/// The nodes' use of each resource, in the order of [`Simulation::nodes`].
pub(crate) struct Usage {
    ratios: Vec<Amounts>,
    shares: Vec<Amounts>,
}

impl Usage {
    /// Returns the usage before any copy is placed.
    pub(crate) fn empty(simulation: &Simulation) -> Self {
        let sizes = |machine: &Machine| [machine.memory_bytes, machine.capacity, machine.capacity];
        let mut shares: Vec<Amounts> = simulation.nodes.iter().map(|node| sizes(&node.machine)).collect();
        for resource in [MEMORY, DISK, LOAD] {
            let demands = simulation.shards.values().map(|shard| Demand::of(simulation, shard));
            let total: f64 = demands
                .map(|demand| demand.primary[resource] + (COPIES - 1.0) * demand.replica[resource])
                .sum();
            let all_sizes: f64 = shares.iter().map(|size| size[resource]).sum();
            shares.iter_mut().for_each(|share| share[resource] *= total / all_sizes);
        }
        Self { ratios: vec![[0.0; 3]; shares.len()], shares }
    }

    /// Returns the usage of the committed placement. It leaves out copies that are being filled or deleted.
    pub(crate) fn of(simulation: &Simulation) -> Self {
        let mut usage = Self::empty(simulation);
        for (id, shard) in &simulation.shards {
            let (row, demand) = (simulation.metadata.shard(*id).unwrap(), Demand::of(simulation, shard));
            for copy in row.full_copies() {
                let node = simulation.nodes.iter().position(|node| node.id == *copy).unwrap();
                let amounts =
                    if row.primary.as_ref() == Some(copy) { demand.primary } else { demand.replica };
                usage.add(node, amounts, 1.0);
            }
        }
        usage
    }

    /// Adds `times` the amounts to a node. A negative number removes them.
    pub(crate) fn add(&mut self, node: usize, amounts: Amounts, times: f64) {
        for resource in [MEMORY, DISK, LOAD] {
            self.ratios[node][resource] += times * amounts[resource] / self.shares[node][resource];
        }
    }

    /// Returns the highest ratio of any node.
    pub(crate) fn peak(&self, resource: usize) -> f64 {
        self.ratios.iter().map(|ratios| ratios[resource]).fold(0.0, f64::max)
    }

    /// Returns the root mean square of the ratios' distances from 1.
    pub(crate) fn deviation(&self, resource: usize) -> f64 {
        let squares: f64 = self.ratios.iter().map(|ratios| (ratios[resource] - 1.0).powi(2)).sum();
        (squares / self.ratios.len() as f64).sqrt()
    }

    /// Returns a lower bound on the peak of any placement: the ratio of the largest node with only the largest primary,
    /// and at least 1.
    pub(crate) fn bound(&self, simulation: &Simulation, resource: usize) -> f64 {
        let largest_share = self.shares.iter().map(|share| share[resource]).fold(0.0, f64::max);
        let demands = simulation.shards.values().map(|shard| Demand::of(simulation, shard));
        demands.map(|demand| demand.primary[resource] / largest_share).fold(1.0, f64::max)
    }
}
