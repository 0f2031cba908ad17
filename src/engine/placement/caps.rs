//! Computes the *caps*: how many copies of one shard may be in the same zone, and how many in the same rack. The caps make the
//! planner spread a shard's copies over as many zones as possible, and then over as many racks as possible.
//!
//! The caps are the lowest limits under which some set of nodes can still hold all copies of a shard. Racks are nested in zones,
//! so any partial placement that respects the caps can be completed. The planner can therefore place copies greedily, and never
//! reaches a dead end.

use super::problem::{NodeIndex, Problem};

/// The limits on one shard's copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caps {
    /// Copies of a shard in one zone.
    pub(crate) zone: usize,
    /// Copies of a shard in one rack.
    pub(crate) rack: usize,
    /// Copies that a shard can have. Below the replication factor if there are too few nodes.
    pub(crate) copies: usize,
}

impl Caps {
    /// Computes the caps for the nodes that a class can use.
    pub(crate) fn of(problem: &Problem, class: usize) -> Self {
        let mut in_rack = vec![0_usize; problem.zone_of_rack.len()];
        for node in (0..problem.nodes.len()).filter(|node| is_usable(problem, class, *node)) {
            in_rack[problem.nodes[node].rack] += 1;
        }
        let copies = problem.classes[class].replication_factor.min(in_rack.iter().sum());
        let holds = |zone_cap: usize, rack_cap: usize| {
            let mut in_zone = vec![0_usize; problem.zones];
            for (rack, nodes) in in_rack.iter().enumerate() {
                in_zone[problem.zone_of_rack[rack]] += (*nodes).min(rack_cap);
            }
            in_zone.iter().map(|nodes| (*nodes).min(zone_cap)).sum::<usize>() >= copies
        };
        let zone = (1..=copies).find(|cap| holds(*cap, copies)).unwrap_or(1);
        let rack = (1..=copies).find(|cap| holds(zone, *cap)).unwrap_or(1);
        let rack = rack + usize::from(mutants::is_on(mutants::Mutant::RackOffByOne));
        Self { zone, rack, copies }
    }
}

/// Returns whether a node counts when the caps of a class are computed.
pub(crate) fn is_usable(problem: &Problem, class: usize, node: NodeIndex) -> bool {
    problem.usage_in(class, node).keeps() && problem.nodes[node].capacity > 0
}

#[cfg(test)]
mod tests {
    use super::super::problem::{Class, NodeSpec, NodeUse};
    use super::*;

    fn caps(replication_factor: usize, zones: &[&[usize]]) -> Caps {
        let classes = vec![Class::unrestricted(replication_factor)];
        let mut problem = Problem { zones: zones.len(), classes, ..Problem::default() };
        for (zone, racks) in zones.iter().enumerate() {
            for nodes in *racks {
                let rack = problem.zone_of_rack.len();
                problem.zone_of_rack.push(zone);
                let node =
                    NodeSpec { capacity: 1_000, rack, usage: NodeUse::Open, space: Default::default() };
                problem.nodes.extend(std::iter::repeat_n(node, *nodes));
            }
        }
        Caps::of(&problem, 0)
    }

    #[test]
    fn caps_spread_copies_over_zones_then_racks() {
        assert_eq!(caps(3, &[&[5]]), Caps { zone: 3, rack: 3, copies: 3 });
        assert_eq!(caps(3, &[&[2, 2, 1]]), Caps { zone: 3, rack: 1, copies: 3 });
        assert_eq!(caps(3, &[&[2, 2]]), Caps { zone: 3, rack: 2, copies: 3 });
        assert_eq!(caps(3, &[&[1, 1], &[2]]), Caps { zone: 2, rack: 1, copies: 3 });
        assert_eq!(caps(3, &[&[2], &[2], &[2]]), Caps { zone: 1, rack: 1, copies: 3 });
        assert_eq!(caps(5, &[&[1], &[9]]), Caps { zone: 4, rack: 4, copies: 5 });
        assert_eq!(caps(3, &[&[1], &[1]]), Caps { zone: 1, rack: 1, copies: 2 });
        assert_eq!(caps(3, &[]), Caps { zone: 1, rack: 1, copies: 0 });
    }
}
