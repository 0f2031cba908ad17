//! The machines and the data of a simulated cluster, drawn from a seed. Each has 12 nodes in three zones, and each zone
//! holds one copy of every shard.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ruvector_cluster_bench::random::log_normal;

pub(crate) const GIB: f64 = (1_u64 << 30) as f64;
pub(crate) const ZONES: [&str; 3] = ["a", "b", "c"];
/// The replication factor.
pub(crate) const COPIES: f64 = ZONES.len() as f64;
const NODES_PER_ZONE: usize = 4;
pub(crate) const NODES: usize = ZONES.len() * NODES_PER_ZONE;

/// The stored bytes of a vector of 768 dimensions. This and the two ratios are from docs/vector-node/sizing.md.
pub(crate) const VECTOR_BYTES: f64 = 3_092.0;
pub(crate) const F32_MEMORY_RATIO: f64 = 3_580.0 / VECTOR_BYTES;
const I8_MEMORY_RATIO: f64 = 1_276.0 / VECTOR_BYTES;
/// The share of the cluster's memory that the copies fill, as that page advises.
pub(crate) const FILL: f64 = 0.55;

#[derive(Clone, Copy)]
pub(crate) struct Machine {
    pub(crate) zone: &'static str,
    /// The value of its label `tier`.
    pub(crate) tier: Option<&'static str>,
    pub(crate) capacity: f64,
    pub(crate) memory_bytes: f64,
    pub(crate) disk_bytes: f64,
    /// What its disk holds besides copies.
    pub(crate) other_files_bytes: f64,
}

#[derive(Clone, Copy)]
pub(crate) struct Collection {
    /// The memory per stored byte.
    pub(crate) memory_ratio: f64,
    /// The disk space per stored byte.
    pub(crate) disk_ratio: f64,
    /// The tier that its placement rule requires.
    pub(crate) tier: Option<&'static str>,
    /// The present factor on its shards' request rates.
    pub(crate) activity: f64,
}

impl Collection {
    pub(crate) fn allows(&self, machine: &Machine) -> bool {
        self.tier.is_none() || self.tier == machine.tier
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Shard {
    /// The index of its collection.
    pub(crate) collection: usize,
    pub(crate) bytes: f64,
    pub(crate) reads_per_s: f64,
    pub(crate) writes_per_s: f64,
}

pub(crate) struct Workload {
    pub(crate) machines: Vec<Machine>,
    pub(crate) collections: Vec<Collection>,
    /// Sorted by collection.
    pub(crate) shards: Vec<Shard>,
    pub(crate) split_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// 48 equal shards.
    Even,
    /// Six hashed collections, with one shard per node.
    Plain,
    /// 48 shards of log-normal sizes, whose rates follow the sizes only loosely.
    Tenants,
    /// 20 collections of 1 to 4 shards. Half are quantized.
    Teams,
    /// One collection is confined to half of the nodes. Another, twice as large, may be anywhere.
    Tiers,
    /// `Plain`, where one node in each zone has half the memory.
    Mixed,
    /// `Mixed`, with capacities in proportion to the memory.
    MixedWeighted,
}

impl Scenario {
    pub(crate) const SKEWED: [Self; 6] =
        [Self::Plain, Self::Tenants, Self::Teams, Self::Tiers, Self::Mixed, Self::MixedWeighted];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Even => "even",
            Self::Plain => "plain",
            Self::Tenants => "tenants",
            Self::Teams => "teams",
            Self::Tiers => "tiers",
            Self::Mixed => "mixed",
            Self::MixedWeighted => "mixed-weighted",
        }
    }

    /// Draws the workload. None of its shards is large enough to split.
    pub(crate) fn workload(self, seed: u64) -> Workload {
        let mut workload = Workload::on((0..NODES).map(|number| self.machine(number)).collect());
        let rng = &mut StdRng::seed_from_u64(seed);
        let equal = || (1.0, 100.0, 0.1);
        match self {
            Self::Even => workload.add(F32_MEMORY_RATIO, None, 48, equal),
            Self::Plain | Self::Mixed | Self::MixedWeighted => {
                for _ in 0..6 {
                    let (size, rate) = (log_normal(rng, 1.0), 100.0 * log_normal(rng, 1.0));
                    let ratio = if rng.random_bool(0.5) { F32_MEMORY_RATIO } else { I8_MEMORY_RATIO };
                    workload.add(ratio, None, NODES, || (size * rng.random_range(0.97..1.03_f64), rate, 0.1));
                }
            }
            Self::Tenants => workload.add(F32_MEMORY_RATIO, None, 48, || {
                let size = log_normal(rng, 0.8);
                (size, 100.0 * size.sqrt() * log_normal(rng, 0.7), rng.random_range(0.0..0.3))
            }),
            Self::Teams => {
                for ratio in [F32_MEMORY_RATIO, I8_MEMORY_RATIO].repeat(10) {
                    let (size, rate) = (log_normal(rng, 0.9), 100.0 * log_normal(rng, 0.9));
                    let writes_per_read: f64 = rng.random_range(0.0..0.3);
                    workload.add(ratio, None, rng.random_range(1..=4), || (size, rate, writes_per_read));
                }
            }
            Self::Tiers => {
                workload.add(F32_MEMORY_RATIO, Some("fast"), 24, equal);
                workload.add(F32_MEMORY_RATIO, None, 48, equal);
            }
        }
        workload.fill_memory(FILL);
        workload
    }

    pub(crate) fn machine(self, number: usize) -> Machine {
        let in_zone = number % NODES_PER_ZONE;
        let is_small = matches!(self, Self::Mixed | Self::MixedWeighted) && in_zone == 0;
        let memory_gib = if is_small { 32.0 } else { 64.0 };
        let tier = if in_zone < NODES_PER_ZONE / 2 { "fast" } else { "slow" };
        Machine {
            zone: ZONES[number / NODES_PER_ZONE],
            tier: (self == Self::Tiers).then_some(tier),
            capacity: if self == Self::MixedWeighted { memory_gib / 32.0 } else { 1.0 },
            memory_bytes: memory_gib * GIB,
            disk_bytes: 1_024.0 * GIB,
            other_files_bytes: 0.0,
        }
    }
}

impl Workload {
    /// Returns a workload without collections, whose shards will never split.
    pub(crate) fn on(machines: Vec<Machine>) -> Self {
        Self { machines, collections: Vec::new(), shards: Vec::new(), split_bytes: 1 << 45 }
    }

    /// Adds a collection. `draw` returns a shard's relative size, its reads per second, and its writes per read.
    pub(crate) fn add(
        &mut self,
        memory_ratio: f64,
        tier: Option<&'static str>,
        shards: usize,
        mut draw: impl FnMut() -> (f64, f64, f64),
    ) {
        let collection = self.collections.len();
        self.collections.push(Collection { memory_ratio, disk_ratio: 1.0, tier, activity: 1.0 });
        for _ in 0..shards {
            let (bytes, reads_per_s, writes_per_read) = draw();
            let writes_per_s = reads_per_s * writes_per_read;
            self.shards.push(Shard { collection, bytes, reads_per_s, writes_per_s });
        }
    }

    /// Returns what all copies take of a resource, given each collection's use of it per stored byte.
    pub(crate) fn total_bytes(&self, ratio: fn(&Collection) -> f64) -> f64 {
        self.shards
            .iter()
            .map(|shard| COPIES * shard.bytes * ratio(&self.collections[shard.collection]))
            .sum()
    }

    /// Scales all shards, so that their copies take `share` of the cluster's memory.
    pub(crate) fn fill_memory(&mut self, share: f64) {
        let memory_bytes: f64 = self.machines.iter().map(|machine| machine.memory_bytes).sum();
        let scale = share * memory_bytes / self.total_bytes(|collection| collection.memory_ratio);
        self.shards.iter_mut().for_each(|shard| shard.bytes *= scale);
    }
}
