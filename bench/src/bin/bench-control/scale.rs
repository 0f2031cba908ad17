//! The scale benchmark: measures memory and time with 10,000 shards on 100 data nodes, then at ten and a hundred times that size.
//! It also measures the loss of a rack.

mod assignment;
mod follower;
mod mass_failover;
mod plan_time;
mod report;
mod requests;
mod snapshots;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use reqwest::Method;
use ruvector_cluster_bench::figures::{ratio_of, rounded, table};
use ruvector_cluster_bench::machine;
use ruvector_cluster_bench::program::at_least;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use crate::client::Client;
use crate::clusters::{self, Cluster};
use crate::lineup::{Lineup, THIS_BUILD};
use crate::load::{self, Clients};
use crate::watchers::{self, Plan};
use crate::writes;
use crate::{Common, Compared};
use follower::Installed;
use requests::Map;
use snapshots::SnapshotCost;

/// The number of shards per data node.
const SHARDS_PER_NODE: usize = 100;
const CLIENTS: usize = 64;
/// All watchers are on one follower, with a connection each.
const WATCH: Plan = Plan { watchers: Clients::unshared(5_000), nodes: &[1], changes: 5, etcd_value_bytes: 0 };
/// The three nodes share one disk, and store the first assignment of a million shards at the same time. That can stall the log
/// syncs of all nodes for longer than the default election timeout.
const ELECTION_TIMEOUT: &str = "1s";
/// How long the assignment of all shards may take.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(600);

/// The options of the scale benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) compared: Compared,
    /// The shard counts, separated by commas. By default 10000, 100000 and, except in `mass-failover`, 1000000.
    /// `plan-time` has only 100000 by default.
    #[arg(long, value_delimiter = ',', value_parser = at_least::<300>)]
    shards: Vec<usize>,
    /// The parts to run, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "sizes,mass-failover")]
    only: Vec<Part>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Memory, catch-up, snapshots and requests. Measures only this build, once.
    Sizes,
    /// Only the first assignment of `sizes`, in rounds and with the other builds.
    Assignment,
    /// The loss of 20 of 60 data nodes, in rounds and with the other builds.
    MassFailover,
    /// Dry runs of a rebalance with equal and skewed shards, in rounds and with the other builds.
    PlanTime,
}

/// Resident memory of the leader and of a follower, in bytes.
#[derive(Clone, Copy)]
struct Memory {
    leader: u64,
    follower: u64,
}

/// The results for one shard count.
struct Size {
    shards: usize,
    /// The time from the first data node's registration until all shards are assigned.
    assigned: Duration,
    /// The memory use after the assignment, before any load.
    memory: Memory,
    map: Map,
    heartbeats: load::Measured,
    heartbeat_cpu: Duration,
    writes: load::Measured,
    snapshot_cost: SnapshotCost,
    watch_latencies: Vec<Duration>,
    restarted: Duration,
    restarted_bytes: u64,
    installed: Installed,
}

/// Runs the chosen parts, and prints their results.
///
/// # Errors
/// If a cluster or a request fails, or there is an election.
pub(crate) async fn run(options: &Options, processes: &mut Processes) -> Result<()> {
    const SHARDS: &[usize] = &[10_000, 100_000, 1_000_000];
    let shards_or = |default: &'static [usize]| {
        if options.shards.is_empty() { default } else { options.shards.as_slice() }
    };
    let compared = &options.compared;
    for part in &options.only {
        match part {
            Part::Sizes => run_sizes(&compared.common, shards_or(SHARDS), processes).await?,
            Part::Assignment => {
                let measure = async |program: &Path, shards: usize| {
                    assignment::measure(processes, program, shards).await
                };
                let rows =
                    compare(compared, shards_or(SHARDS), measure, assignment::cells, |round| round.total)
                        .await?;
                table(assignment::TITLE, assignment::HEAD, &rows);
            }
            Part::MassFailover => {
                let measure = async |program: &Path, shards: usize| {
                    mass_failover::measure(processes, program, shards).await
                };
                let rows =
                    compare(compared, shards_or(&SHARDS[..2]), measure, mass_failover::cells, |round| {
                        round.took
                    })
                    .await?;
                table(mass_failover::TITLE, mass_failover::HEAD, &rows);
            }
            Part::PlanTime => {
                for shards in shards_or(&SHARDS[1..2]) {
                    plan_time::run(compared, *shards, processes).await?;
                }
            }
        }
    }
    Ok(())
}

/// Measures the builds in turn, in rounds with alternating order. Returns a table row for each shard count and build.
/// Prints this build's speed relative to each other build, judged by `took`.
async fn compare<T>(
    options: &Compared,
    shard_counts: &[usize],
    mut measure: impl AsyncFnMut(&Path, usize) -> Result<T>,
    cells: fn(&[T]) -> Vec<String>,
    took: fn(&T) -> Duration,
) -> Result<Vec<Vec<String>>> {
    let lineup = Lineup::new(options)?;
    let (builds, mut rows) = (lineup.builds(), Vec::new());
    for &shards in shard_counts {
        let mut results: Vec<Vec<T>> = builds.iter().map(|_| Vec::new()).collect();
        for index in
            (0..options.common.rounds).flat_map(|round| clusters::alternating_order(round, builds.len()))
        {
            let (title, program) = builds[index];
            let what = format!("{title} with {shards} shards");
            let result = measure(program, shards).await.with_context(|| format!("cannot measure {what}"))?;
            step(&format!("{what}: {}", cells(std::slice::from_ref(&result)).join(" | ")));
            results[index].push(result);
        }
        for ((title, _), rounds) in builds.iter().zip(&results) {
            rows.push([vec![rounded(shards as f64), (*title).to_owned()], cells(rounds)].concat());
        }
        for ((title, _), rounds) in builds.iter().zip(&results).skip(1) {
            let ratio = ratio_of(rounds, &results[THIS_BUILD], |round| took(round).as_secs_f64());
            println!("this build's speed with {shards} shards, over that of {title}: {ratio}");
        }
    }
    Ok(rows)
}

/// Measures each shard count and prints the results. After a failure, prints those of the earlier counts.
///
/// # Errors
/// If a cluster or a request fails, or there is an election.
async fn run_sizes(common: &Common, shards: &[usize], processes: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let empty = memory_of_empty_cluster(&client, processes).await?;
    let mut sizes = Vec::new();
    for shards in shards {
        match measure(common, &client, *shards, processes).await {
            Ok(size) => sizes.push(size),
            Err(error) => {
                if !sizes.is_empty() {
                    report::print(empty, &sizes);
                }
                return Err(error.context(format!("the run with {shards} shards failed")));
            }
        }
        eprintln!("{} shards done", rounded(*shards as f64));
    }
    report::print(empty, &sizes);
    Ok(())
}

/// Measures the memory of a newly bootstrapped cluster without data nodes.
async fn memory_of_empty_cluster(client: &Client, processes: &mut Processes) -> Result<Memory> {
    processes.set_control_args(clusters::control_args_for(1));
    let control = clusters::start_control_cluster(client, processes).await?;
    let memory = memory(processes, &control)?;
    control.kill(processes)?;
    Ok(memory)
}

fn memory(processes: &Processes, control: &Cluster) -> Result<Memory> {
    let resident = |n: usize| machine::resident_bytes(processes.pid(&control.names[n])?);
    Ok(Memory { leader: resident(0)?, follower: resident(1)? })
}

async fn measure(common: &Common, client: &Client, shards: usize, processes: &mut Processes) -> Result<Size> {
    let nodes = shards / SHARDS_PER_NODE;
    processes.set_control_args(control_args(shards));
    let control = clusters::start_control_cluster(client, processes).await?;
    let term = clusters::term(client, &control).await?;
    let began = Instant::now();
    clusters::register(client, &control, nodes).await?;
    let revision = wait_until_assigned(client, &control, shards).await?;
    let assigned = began.elapsed();
    step("assigned all shards");
    let memory = memory(processes, &control)?;
    let map = requests::measure_map(client, &control).await?;
    let (heartbeats, heartbeat_cpu) =
        requests::measure_heartbeats(common, processes, &control, nodes, revision).await?;
    step("measured the shard map and heartbeats");
    let time = Duration::from_secs(common.seconds);
    let writes =
        load::run(&control.urls[0], writes::label_updates(nodes), Clients::unshared(CLIENTS), time).await?;
    let snapshot_cost = snapshots::measure(client, processes, &control, nodes).await?;
    step("measured writes and snapshots");
    let watch_latencies = watchers::measure(client, processes, &control, WATCH).await?.latencies.concat();
    ensure!(
        clusters::term(client, &control).await? == term,
        "an election took place although no node failed: a follower timed out waiting for the leader under load"
    );
    let (restarted, restarted_bytes) = follower::restart(client, processes, &control).await?;
    step("restarted a follower");
    let installed = follower::install(client, processes, &control).await?;
    control.kill(processes)?;
    processes.kill(follower::NEW)?;
    let failed = heartbeats.errors + writes.errors + snapshot_cost.errors;
    ensure!(
        failed == 0,
        "requests failed: {} in the heartbeat load, {} in the write load, {} in the snapshot load",
        heartbeats.errors,
        writes.errors,
        snapshot_cost.errors
    );
    Ok(Size {
        shards,
        assigned,
        memory,
        map,
        heartbeats,
        heartbeat_cpu,
        writes,
        snapshot_cost,
        watch_latencies,
        restarted,
        restarted_bytes,
        installed,
    })
}

fn control_args(shards: usize) -> Vec<String> {
    let mut args = clusters::control_args_for(shards);
    args.extend(["--election-timeout", ELECTION_TIMEOUT].map(str::to_owned));
    args
}

/// Returns the CPU time that all control nodes together have used.
fn cpu_time(processes: &Processes, control: &Cluster) -> Result<Duration> {
    Ok(control.cpu_times(processes)?.into_iter().sum())
}

fn step(what: &str) {
    eprintln!("  {what}");
}

/// Waits until the last shard has a primary and two replicas, and returns the revision at that time.
async fn wait_until_assigned(client: &Client, control: &Cluster, shards: usize) -> Result<u64> {
    // No data node reports an in-sync set here, so health keeps counting the shards as unassigned. Check the last shard instead.
    let last = format!("{}/v1/shards/{}?consistency=stale", control.urls[0], shards - 1);
    let began = Instant::now();
    loop {
        let shard = client.call(Method::GET, &last, None).await?;
        if shard["primary"].is_string() && shard["replicas"].as_array().is_some_and(|r| r.len() == 2) {
            return clusters::revision(client, control).await;
        }
        ensure!(
            began.elapsed() < ASSIGN_TIMEOUT,
            "timed out waiting for the last shard to be assigned: {shard}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
