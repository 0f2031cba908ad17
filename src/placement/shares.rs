//! Computes each node's *share*: how many copies it should hold. Shares are proportional to the nodes' capacity weights, but
//! limited by what each node, rack and zone can hold.
//!
//! A share is fractional. A node is balanced if it holds `floor(share)` or `ceil(share)` copies. If a node can't take copies, its
//! share is at most the number of copies that it holds now. If a node can't give copies away, its share is at least that number.
//!
//! The algorithm is water-filling. All nodes have one common *level*, and a node's share is `level * weight`, clamped to the
//! node's lower and upper bounds. The level rises until the shares add up to the total number of copies. The level stops rising
//! in a rack or zone that is full, so the remaining copies go to the other racks and zones. Shares are fixed-point integers with
//! 20 fractional bits.

use super::caps::Caps;
use super::problem::Problem;

/// Fractional bits of a share.
const PLACES: u32 = 20;

/// Additional fractional bits of the water level, which keep its product with a weight (below 2^50) precise.
const LEVEL_PLACES: u32 = 60;

/// A node's bounds and weight, in shares.
#[derive(Clone, Copy, Debug)]
struct Basin {
    weight: u64,
    low: u128,
    high: u128,
}

/// Each node's share, in units of 2^-20 copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shares(Vec<u64>);

impl Shares {
    /// Computes the shares of copies. `held` has each node's current count.
    pub(crate) fn of_copies(problem: &Problem, caps: &Caps, held: &[u64]) -> Self {
        let shards = problem.shards.len() as u128;
        let basins: Vec<Basin> = problem
            .nodes
            .iter()
            .zip(held)
            .map(|(node, held)| {
                let held = u128::from(*held);
                let low = if node.usage.gives() { 0 } else { held };
                let high = if node.usage.takes() && node.weight > 0 { shards.max(low) } else { held };
                Basin { weight: node.weight, low: low << PLACES, high: high << PLACES }
            })
            .collect();
        Self::filled(
            problem,
            &basins,
            caps.rack as u128 * shards,
            caps.zone as u128 * shards,
            held.iter().sum(),
        )
    }

    /// Computes the shares of primaries. A node's share is at most its number of copies, and stays at its current count if it
    /// can't take primaries.
    pub(crate) fn of_primaries(problem: &Problem, copies: &[u64], primaries: &[u64]) -> Self {
        let basins: Vec<Basin> = problem
            .nodes
            .iter()
            .zip(copies.iter().zip(primaries))
            .map(|(node, (copies, primaries))| {
                let held = u128::from(*primaries);
                let (low, high) = if node.usage.leads() { (0, u128::from(*copies)) } else { (held, held) };
                Basin { weight: node.weight, low: low << PLACES, high: high << PLACES }
            })
            .collect();
        let uncapped = problem.shards.len() as u128;
        Self::filled(problem, &basins, uncapped, uncapped, primaries.iter().sum())
    }

    fn filled(problem: &Problem, basins: &[Basin], rack_cap: u128, zone_cap: u128, target: u64) -> Self {
        let mut racks: Vec<Vec<Basin>> = vec![Vec::new(); problem.zone_of_rack.len()];
        for (node, basin) in problem.nodes.iter().zip(basins) {
            racks[node.rack].push(*basin);
        }
        let mut zones: Vec<Vec<usize>> = vec![Vec::new(); problem.zones];
        for (rack, zone) in problem.zone_of_rack.iter().enumerate() {
            zones[*zone].push(rack);
        }
        let in_rack = |rack: usize, level: u128| {
            let free: u128 = racks[rack].iter().map(|basin| basin.at(level)).sum();
            let low: u128 = racks[rack].iter().map(|basin| basin.low).sum();
            free.min((rack_cap << PLACES).max(low))
        };
        let in_zone = |zone: usize, level: u128| {
            zones[zone].iter().map(|rack| in_rack(*rack, level)).sum::<u128>().min(zone_cap << PLACES)
        };
        let everywhere = |level: u128| (0..zones.len()).map(|zone| in_zone(zone, level)).sum::<u128>();
        let total = level_for(u128::from(target) << PLACES, everywhere);
        // A full zone or rack settles at its own level, below the common one.
        let mut rack_level = vec![0; racks.len()];
        for (zone, its_racks) in zones.iter().enumerate() {
            let content = in_zone(zone, total);
            let level = level_for(content, |level| its_racks.iter().map(|rack| in_rack(*rack, level)).sum())
                .min(total);
            for rack in its_racks {
                let content = in_rack(*rack, level);
                let own = level_for(content, |level| racks[*rack].iter().map(|basin| basin.at(level)).sum());
                rack_level[*rack] = own.min(level);
            }
        }
        let share = |(node, basin): (&super::problem::NodeSpec, &Basin)| {
            u64::try_from(basin.at(rack_level[node.rack])).unwrap_or(u64::MAX)
        };
        Self(problem.nodes.iter().zip(basins).map(share).collect())
    }

    /// Returns the lowest count at which the node is balanced, with a tolerance of `upto_thousandths` (1,000: none).
    pub(crate) fn low(&self, node: usize, upto_thousandths: u64) -> u64 {
        let share = u128::from(self.0[node]);
        let loose = share * u128::from(2_000_u64.saturating_sub(upto_thousandths)) / 1_000;
        // A share within rounding error of an integer counts as that integer.
        whole((loose + SLACK) >> PLACES).min(self.floor(node))
    }

    /// Returns the highest count at which the node is balanced.
    pub(crate) fn high(&self, node: usize, upto_thousandths: u64) -> u64 {
        let loose = u128::from(self.0[node]) * u128::from(upto_thousandths) / 1_000;
        whole(loose >> PLACES).max(self.ceil(node))
    }

    /// Returns the share rounded down.
    pub(crate) fn floor(&self, node: usize) -> u64 {
        whole((u128::from(self.0[node]) + SLACK) >> PLACES)
    }

    /// Returns the share rounded up.
    pub(crate) fn ceil(&self, node: usize) -> u64 {
        whole((u128::from(self.0[node]).saturating_sub(SLACK)).div_ceil(1 << PLACES))
    }

    /// Returns `held` minus the share, in units of 2^-20 copies.
    pub(crate) fn excess(&self, node: usize, held: u64) -> i128 {
        (i128::from(held) << PLACES) - i128::from(self.0[node])
    }
}

/// About a thousandth of a copy: the allowance for rounding errors across the levels.
const SLACK: u128 = 1 << (PLACES - 10);

fn whole(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

impl Basin {
    fn at(&self, level: u128) -> u128 {
        let content = u128::from(self.weight).saturating_mul(level) >> LEVEL_PLACES;
        content.clamp(self.low, self.high)
    }
}

/// The highest level at which `content` is not above `target`. `content` rises with the level.
fn level_for(target: u128, content: impl Fn(u128) -> u128) -> u128 {
    let (mut low, mut high) = (0_u128, 1_u128 << 127);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if content(middle) <= target {
            low = middle;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::super::problem::{NodeSpec, NodeUse, ShardSpec, ShardUse};
    use super::*;

    fn problem(shards: usize, nodes: &[(u64, usize, NodeUse)]) -> Problem {
        let racks = nodes.iter().map(|node| node.1 + 1).max().unwrap_or(0);
        let node = |(weight, rack, usage): &(u64, usize, NodeUse)| NodeSpec {
            weight: *weight,
            rack: *rack,
            usage: *usage,
            free_bytes: None,
        };
        let shard = ShardSpec {
            usage: ShardUse::Open,
            copies: Default::default(),
            has_primary: false,
            idle: Vec::new(),
            barred: Vec::new(),
            bytes: 0,
        };
        Problem {
            nodes: nodes.iter().map(node).collect(),
            zone_of_rack: vec![0; racks],
            zones: 1,
            shards: vec![shard; shards],
            replication_factor: 3,
        }
    }

    fn bounds(problem: &Problem, held: &[u64]) -> Vec<(u64, u64)> {
        let shares = Shares::of_copies(problem, &Caps::of(problem), held);
        (0..held.len()).map(|node| (shares.floor(node), shares.ceil(node))).collect()
    }

    #[test]
    fn shares_follow_the_weights() {
        let equal = problem(64, &[(1_000, 0, NodeUse::Open); 5]);
        assert_eq!(bounds(&equal, &[192, 0, 0, 0, 0]), [(38, 39); 5]);
        let open = NodeUse::Open;
        let double = problem(64, &[(2_000, 0, open), (1_000, 0, open), (1_000, 0, open), (2_000, 0, open)]);
        assert_eq!(bounds(&double, &[192, 0, 0, 0]), [(64, 64), (32, 32), (32, 32), (64, 64)]);
    }

    #[test]
    fn overflow_of_a_full_rack_goes_to_the_others() {
        let open = NodeUse::Open;
        let uneven = problem(
            60,
            &[(1_000, 0, open), (1_000, 0, open), (1_000, 0, open), (1_000, 1, open), (1_000, 2, open)],
        );
        assert_eq!(bounds(&uneven, &[180, 0, 0, 0, 0]), [(20, 20), (20, 20), (20, 20), (60, 60), (60, 60)]);
    }

    #[test]
    fn unavailable_or_full_node_keeps_its_count() {
        let open = NodeUse::Open;
        let away = problem(
            40,
            &[(1_000, 0, NodeUse::Away), (1_000, 0, open), (1_000, 0, open), (1_000, 0, NodeUse::Full)],
        );
        assert_eq!(
            bounds(&away, &[10, 40, 50, 20]),
            [(10, 10), (40, 40), (40, 40), (20, 20)].map(|pair| pair)
        );
    }

    #[test]
    fn the_weight_of_one_node_may_dwarf_the_others() {
        let open = NodeUse::Open;
        let dwarfed = problem(10, &[(1 << 49, 0, open), (1, 0, open), (1, 0, open), (1, 0, open)]);
        assert_eq!(bounds(&dwarfed, &[30, 0, 0, 0]), [(10, 10), (6, 7), (6, 7), (6, 7)]);
    }
}
