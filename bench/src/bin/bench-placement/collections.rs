//! Compares the planning time for many collections with that for one, and measures how evenly small collections are placed.

use ruvector_cluster_protocol::wire::MigrationKind;

use crate::cluster::{Cluster, Condition, Node, Shard};
use crate::{Case, settled};

const COLLECTIONS: usize = 200;
const RUNS: usize = 15;

/// Prints both tables.
pub(crate) fn table() {
    times(100_000, 1_000);
    balance();
}

fn with_new_node(mut cluster: Cluster) -> Cluster {
    cluster.nodes.push(Node::new("n99999", "r000"));
    cluster
}

fn times(shards: usize, nodes: usize) {
    let cases = |collections: usize| {
        let empty = Cluster { collections, ..Cluster::empty(shards, nodes, 10) };
        let balanced = settled(empty.clone());
        let mut down = balanced.clone();
        down.set_condition(nodes / 2, Condition::Down);
        [
            ("empty", empty),
            ("unchanged", balanced.clone()),
            ("node lost", down),
            ("join", with_new_node(balanced)),
        ]
    };
    let transfers =
        |case: &Case| case.plan().plan.moves.iter().filter(|step| step.kind == MigrationKind::Move).count();
    println!("\n{shards} shards on {nodes} nodes, in one collection and in {COLLECTIONS}");
    println!(
        "{:<10} {:>9} {:>9} {:>6} {:>13} {:>14}",
        "case", "one ms", "many ms", "ratio", "one transfers", "many transfers"
    );
    for (one, many) in cases(0).into_iter().zip(cases(COLLECTIONS)) {
        let name = one.0;
        let (one, many) = (Case::new(name, one.1), Case::new(name, many.1));
        // The runs alternate, because the machine's speed varies.
        let (mut one_ms, mut many_ms) = (f64::MAX, f64::MAX);
        for _ in 0..RUNS {
            one_ms = one_ms.min(one.best(1).as_secs_f64() * 1e3);
            many_ms = many_ms.min(many.best(1).as_secs_f64() * 1e3);
        }
        let (of_one, of_many) = (transfers(&one), transfers(&many));
        println!(
            "{name:<10} {one_ms:>9.1} {many_ms:>9.1} {:>6.2} {of_one:>13} {of_many:>14}",
            many_ms / one_ms
        );
    }
}

/// Carries out the cluster's plan, and returns its number of moves, including hand-overs.
fn carry_out(cluster: &mut Cluster) -> usize {
    let planned = Case::new("step", cluster.clone()).plan();
    assert_eq!(cluster.carry_out(&planned).first(), None);
    planned.plan.moves.len()
}

fn balance() {
    println!("\n{COLLECTIONS} collections of one shard on 6 nodes");
    println!("{:<10} {:>6} {:>16} {:>19}", "case", "moves", "copies per node", "primaries per node");
    let mut at_once = Cluster { collections: COLLECTIONS, ..Cluster::empty(COLLECTIONS, 6, 1) };
    let moves = carry_out(&mut at_once);
    print_balance("at once", &at_once, moves);
    let (mut one_by_one, mut moves) = (Cluster::empty(0, 6, 1), 0);
    for _ in 0..COLLECTIONS {
        one_by_one.shards.push(Shard::default());
        one_by_one.collections += 1;
        moves += carry_out(&mut one_by_one);
    }
    print_balance("one by one", &one_by_one, moves);
    let mut joined = with_new_node(one_by_one);
    let moves = carry_out(&mut joined);
    print_balance("join", &joined, moves);
}

fn print_balance(name: &str, cluster: &Cluster, moves: usize) {
    // Counts only the first `most` copies of each shard. The very first is its primary.
    let range = |most: usize| {
        let mut held = vec![0; cluster.nodes.len()];
        cluster
            .shards
            .iter()
            .flat_map(|shard| shard.copies.iter().take(most))
            .for_each(|node| held[*node] += 1);
        format!("{} to {}", held.iter().min().unwrap(), held.iter().max().unwrap())
    };
    println!("{name:<10} {moves:>6} {:>16} {:>19}", range(usize::MAX), range(1));
}
