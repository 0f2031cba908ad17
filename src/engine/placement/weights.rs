//! Weighs the data nodes by what they have room for. Their shares of memory, of disk and of copies all follow these weights.
//!
//! A node's *room* in a resource is its size over what all copies take of it. The resource with the least room is the node's
//! *scarcest*, and the node's weight is that room times its capacity. So nodes of equal capacity end equally full, each in its own
//! scarcest resource. For example, all copies take 300 GiB of memory and 250 GiB of disk:
//!
//! ```text
//! memory    disk       room in memory    room on disk    weight
//! 64 GiB    2 TiB      0.21              8.2             0.21
//! 64 GiB    256 GiB    0.21              1.0             0.21
//! 64 GiB    40 GiB     0.21              0.16            0.16
//! ```
//!
//! Capacities may already stand for the machines' sizes, such as 1 for 32 GiB and 2 for 64 GiB. The product would count the sizes
//! twice, so such capacities are the weights.
//!
//! Invariant: the weights don't depend on where the copies are.

use super::objective::{FLOOR_BYTES, ONE, counts};
use super::problem::{NodeIndex, Problem};
use super::space::{Machine, Size};

/// Weights stay below 2^50, as `shares.rs` requires.
const WEIGHT_BITS: u32 = 50;

/// A room is rounded to this many significant bits, or by at most 0.8%. Machines of one type report slightly different sizes, and
/// would otherwise get shares just below and above a whole number of copies.
const SIGNIFICANT_BITS: u32 = 7;

/// Fractional bits of the quotients below. A size has at most 64 bits, so they fit into 128 with a further factor of 2^24.
const PLACES: u32 = 36;

/// By node.
pub(super) struct Weights {
    pub(super) weights: Vec<u64>,
    /// How full the node's memory and its disk get, as ratios to how full its scarcest resource gets. One of them is 1.
    pub(super) scarcities: Vec<[i64; 2]>,
}

impl Weights {
    /// Weighs the nodes for copies that take `demand` together.
    pub(super) fn of(problem: &Problem, machines: &[Machine], demand: Size) -> Self {
        // A node that is away for a while counts, so that its absence doesn't change the weights of the others.
        let stays =
            |node: &NodeIndex| problem.overall_usage(*node).keeps() && problem.nodes[*node].capacity > 0;
        let staying: Vec<NodeIndex> = (0..problem.nodes.len()).filter(stays).collect();
        let totals = |node: NodeIndex| machines.get(node).map_or(Size::default(), |machine| machine.total);
        let memories = sizes(problem, &staying, |node| totals(node).memory);
        let disks = sizes(problem, &staying, |node| disk_limit(totals(node), demand));

        let mut rooms = Vec::new();
        let mut scarcities: Vec<[i64; 2]> = Vec::new();
        for node in 0..problem.nodes.len() {
            let in_memory = memories.as_ref().and_then(|sizes| quotient(sizes[node], demand.memory));
            let on_disk = disks.as_ref().and_then(|sizes| quotient(sizes[node], demand.disk));
            let (room, scarcity) = scarcest(in_memory, on_disk);
            rooms.push(room);
            scarcities.push(scarcity);
        }

        let capacities: Vec<u64> = problem.nodes.iter().map(|node| node.capacity).collect();
        // What a resource that limits no node says about the capacities would be chance.
        let is_scarce = |resource: usize| staying.iter().any(|node| scarcities[*node][resource] == ONE);
        let are_sizes = [memories, disks].iter().enumerate().any(|(resource, sizes)| {
            is_scarce(resource) && sizes.as_ref().is_some_and(|sizes| stand_for(&capacities, sizes, &staying))
        });
        let weights = if are_sizes { capacities } else { products(&capacities, &rooms, &staying) };
        Self { weights, scarcities }
    }
}

impl Problem {
    /// Lets the numbers of copies follow the weights, if the nodes store enough for resources to come first.
    pub(super) fn weigh(&mut self, machines: &[Machine]) {
        let sizes = self.shards.iter().map(|spec| spec.size.times(spec.copies.len() as u64));
        let demand = sizes.fold(Size::default(), Size::plus);
        let counted = (0..self.nodes.len()).filter(|node| counts(self, *node)).count();
        let is_large = demand.stored / counted.max(1) as u64 >= FLOOR_BYTES;
        self.weights = if is_large { Weights::of(self, machines, demand).weights } else { Vec::new() };
    }
}

/// Returns the disk space that limits a machine with these totals: its file system, or what fills its `capacity_bytes`.
fn disk_limit(total: Size, demand: Size) -> u64 {
    let by_capacity_bytes = super::gauges::scale(total.stored, demand.disk, demand.stored.max(1));
    [total.disk, by_capacity_bytes].into_iter().filter(|bytes| *bytes > 0).min().unwrap_or(0)
}

/// Returns each node's size, or `None` if no node's is known. A size of 0 is unknown, and counts as the mean of the others.
fn sizes(problem: &Problem, staying: &[NodeIndex], size: impl Fn(NodeIndex) -> u64) -> Option<Vec<u64>> {
    let known = staying.iter().map(|node| u128::from(size(*node))).filter(|bytes| *bytes > 0);
    let mean = known.clone().sum::<u128>().checked_div(known.count() as u128)? as u64;
    Some((0..problem.nodes.len()).map(size).map(|bytes| if bytes > 0 { bytes } else { mean }).collect())
}

/// Returns a positive fixed-point quotient, or `None` if the divisor is 0.
fn quotient(dividend: u64, divisor: u64) -> Option<u128> {
    Some((u128::from(dividend) << PLACES).checked_div(divisor.into())?.max(1))
}

/// Returns the lesser room, and the scarcities of memory and disk. A resource of unknown size is not scarce, unless both are
/// unknown.
fn scarcest(in_memory: Option<u128>, on_disk: Option<u128>) -> (u128, [i64; 2]) {
    let Some(least) = in_memory.into_iter().chain(on_disk).min() else { return (1, [0, ONE]) };
    let scarcity = |room: Option<u128>| room.map_or(0, |room| (least * ONE as u128 / room) as i64);
    (least, [scarcity(in_memory), scarcity(on_disk)])
}

/// Returns whether the capacities stand for these sizes: the capacities per byte differ at most half as much as the capacities do.
/// With 1 and 2 for 32 and 64 GiB, they don't differ at all. With 1 for most machines of both sizes, they differ more.
fn stand_for(capacities: &[u64], sizes: &[u64], staying: &[NodeIndex]) -> bool {
    let per_byte = |node: &NodeIndex| quotient(capacities[*node], (sizes[*node] >> 20).max(1)).unwrap_or(1);
    let of_capacities = deviation(staying.iter().map(|node| capacities[*node].into()).collect());
    of_capacities > 0 && 2 * deviation(staying.iter().map(per_byte).collect()) <= of_capacities
}

/// Sums up how far positive values are from their median. Each adds less than 1,000, so that no single outlier decides. The first
/// 5% add nothing, or the small differences among many machines of one type would.
fn deviation(mut values: Vec<u128>) -> u128 {
    values.sort_unstable();
    let median = values.get(values.len() / 2).copied().unwrap_or(1);
    values
        .into_iter()
        .map(|value| (value.abs_diff(median) * 1_000 / value.max(median)).saturating_sub(50))
        .sum()
}

/// Returns each capacity times its room, in a common unit.
fn products(capacities: &[u64], rooms: &[u128], staying: &[NodeIndex]) -> Vec<u64> {
    let largest = staying.iter().map(|node| rooms[*node]).max().unwrap_or(1);
    let product = |(capacity, room): (&u64, &u128)| {
        let relative = (*room).min(largest) * ONE as u128 / largest;
        let step = 1 << bits(relative).saturating_sub(SIGNIFICANT_BITS);
        u128::from(*capacity) * ((relative + step / 2) / step * step).max(1)
    };
    let products: Vec<u128> = capacities.iter().zip(rooms).map(product).collect();
    let shift = bits(products.iter().copied().max().unwrap_or(0)).saturating_sub(WEIGHT_BITS);
    // Only a capacity of 0 gives a weight of 0.
    products.into_iter().map(|product| product.div_ceil(1 << shift) as u64).collect()
}

fn bits(value: u128) -> u32 {
    u128::BITS - value.leading_zeros()
}
