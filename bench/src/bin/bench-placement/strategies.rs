//! Compares the placement strategies as nodes join and leave: how much each copies, and how balanced it leaves the cluster.
//!
//! The product's strategies use the same planning call as in production. Consistent hashing with bounded loads (Mirrokni, Thorup,
//! Zadimoghaddam 2016) is implemented only here, as a baseline. It uses libketama's ring, places shards in ascending order, and
//! treats a node as full at c times its share. It follows the same rack rule, since it would otherwise have an advantage.
//!
//! Each strategy starts from a cluster that it laid out itself. The lower bound on copying is what an even result requires: a
//! joining node's share, or everything that a leaving node held.

use std::collections::BTreeSet;

use ruvector_cluster::unstable::placement::{PlanOptions, planned};
use ruvector_cluster_protocol::hashing::Ring;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{MigrationKind, RebalancePolicy, Strategy};

use super::cluster::{Cluster, Condition, NOW_MS, Node};

/// How copies are placed.
#[derive(Clone, Copy)]
enum Contender {
    Product(Strategy),
    /// Consistent hashing with bounded loads. A node is full at this percentage of its even share.
    Bounded(usize),
}

const CONTENDERS: [(&str, Contender); 5] = [
    ("balanced", Contender::Product(Strategy::Balanced)),
    ("ketama", Contender::Product(Strategy::Ketama)),
    ("jump", Contender::Product(Strategy::Jump)),
    ("bounded-load, c = 1.25", Contender::Bounded(125)),
    ("bounded-load, c = 1.05", Contender::Bounded(105)),
];

/// Changes the cluster's membership, and returns the minimum number of transfers that the change requires.
type Event = fn(&mut Cluster) -> u64;

impl Contender {
    /// Places the shards on the cluster's current nodes, and returns the number of transfers.
    fn place_shards(self, cluster: &mut Cluster) -> u64 {
        match self {
            Self::Product(strategy) => {
                let policy = RebalancePolicy { strategy, ..RebalancePolicy::default() };
                let (metadata, view) = cluster.state();
                let options = PlanOptions::for_operator(NOW_MS, &policy);
                let planned = planned(&metadata, &view, &policy, &options);
                assert_eq!(cluster.carry_out(&planned).first(), None);
                let is_transfer = |kind| matches!(kind, MigrationKind::Move | MigrationKind::Add);
                planned.plan.moves.iter().filter(|step| is_transfer(step.kind)).count() as u64
            }
            Self::Bounded(percent) => place_bounded(cluster, percent),
        }
    }
}

/// Puts each shard's copies on the first nodes of the ring that are not full, in different racks. All nodes have equal weight.
fn place_bounded(cluster: &mut Cluster, percent: usize) -> u64 {
    let is_up = |index: &usize| cluster.nodes[*index].condition == Condition::Up;
    let mut up: Vec<usize> = (0..cluster.nodes.len()).filter(is_up).collect();
    up.sort_by_key(|index| cluster.nodes[*index].name.clone());
    let names: Vec<NodeId> =
        up.iter().map(|index| NodeId::new(&cluster.nodes[*index].name).unwrap()).collect();
    let ring = Ring::new(&names);
    let copies = cluster.replication_factor as usize;
    let limit = (cluster.shards.len() * copies * percent).div_ceil(up.len() * 100);
    let racks: BTreeSet<_> = up.iter().map(|index| &cluster.nodes[*index].rack).collect();
    let is_spread = racks.len() >= copies;
    let mut held = vec![0; cluster.nodes.len()];
    let mut transfers = 0;
    for (number, shard) in cluster.shards.iter_mut().enumerate() {
        let mut chosen: Vec<usize> = Vec::new();
        for index in ring.places_from(&number.to_string()).map(|index| up[index]) {
            let is_taken = |other: &usize| {
                *other == index || (is_spread && cluster.nodes[*other].rack == cluster.nodes[index].rack)
            };
            if chosen.len() < copies && held[index] < limit && !chosen.iter().any(is_taken) {
                held[index] += 1;
                chosen.push(index);
            }
        }
        assert_eq!(chosen.len(), copies, "too few nodes have capacity for a shard's copies");
        let is_new = |index: &&usize| !shard.copies.is_empty() && !shard.copies.contains(index);
        transfers += chosen.iter().filter(is_new).count() as u64;
        shard.copies = chosen;
    }
    transfers
}

fn counts(cluster: &Cluster) -> Vec<u64> {
    let mut counts = vec![0; cluster.nodes.len()];
    cluster.shards.iter().flat_map(|shard| &shard.copies).for_each(|index| counts[*index] += 1);
    counts
}

/// Adds a node to the rack with the fewest nodes.
fn join(cluster: &mut Cluster) -> u64 {
    let in_rack = |rack: &Option<String>| cluster.nodes.iter().filter(|node| node.rack == *rack).count();
    let racks: BTreeSet<_> = cluster.nodes.iter().map(|node| node.rack.clone()).collect();
    let rack = racks.into_iter().min_by_key(in_rack).flatten().unwrap_or_default();
    let name = format!("n{:05}", cluster.nodes.len());
    cluster.nodes.push(Node::new(&name, &rack));
    (cluster.shards.len() * cluster.replication_factor as usize / cluster.nodes.len()) as u64
}

/// Drains the node in the middle of the list.
fn leave(cluster: &mut Cluster) -> u64 {
    let leaving = cluster.nodes.len() / 2;
    cluster.set_condition(leaving, Condition::Draining);
    counts(cluster)[leaving]
}

fn print(case: &str, name: &str, contender: Contender, mut cluster: Cluster, events: &[Event]) {
    contender.place_shards(&mut cluster);
    let (mut transfers, mut minimum) = (0, 0);
    let (mut fullest, mut emptiest) = (0.0_f64, f64::MAX);
    for event in events {
        minimum += event(&mut cluster);
        transfers += contender.place_shards(&mut cluster);
        let is_up = |(node, _): &(&Node, u64)| node.condition == Condition::Up;
        let held: Vec<u64> =
            cluster.nodes.iter().zip(counts(&cluster)).filter(is_up).map(|(_, count)| count).collect();
        let mean = held.iter().sum::<u64>() as f64 / held.len() as f64;
        fullest = fullest.max(held.iter().copied().max().unwrap() as f64 / mean);
        emptiest = emptiest.min(held.iter().copied().min().unwrap() as f64 / mean);
    }
    let ratio = transfers as f64 / minimum as f64;
    println!("| {case} | {name} | {transfers} | {minimum} | {ratio:.2} | {fullest:.2} | {emptiest:.2} |");
}

/// Prints the table. `fullest / mean` and `emptiest / mean` are the worst values after any of a case's events.
pub(crate) fn table() {
    println!(
        "| case | strategy | transfers | minimum | transfers / minimum | fullest / mean | emptiest / mean |"
    );
    println!("|---|---|---|---|---|---|---|");
    let cases: [(&str, Cluster, Vec<Event>); 5] = [
        ("join: 100 -> 101 nodes in 10 racks", Cluster::empty(10_000, 100, 10), vec![join]),
        ("join: 100 -> 101 nodes, no racks", Cluster::empty(10_000, 100, 1), vec![join]),
        ("leave: 100 -> 99 nodes in 10 racks", Cluster::empty(10_000, 100, 10), vec![leave]),
        ("growth: 10 -> 20 nodes in 5 racks", Cluster::empty(2_000, 10, 5), vec![join; 10]),
        ("growth: 10 -> 20 nodes, no racks", Cluster::empty(2_000, 10, 1), vec![join; 10]),
    ];
    for (case, cluster, events) in cases {
        for (name, contender) in CONTENDERS {
            print(case, name, contender, cluster.clone(), &events);
        }
    }
}
