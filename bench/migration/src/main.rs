//! The benchmark behind `scripts/bench.sh migration`. It runs a cluster of processes on loopback under a steady load, moves
//! primaries one by one, then kills one node and pauses one. It reports the cost, and whether any response was wrong.
//!
//! It exits with 1 if a request failed while primaries moved, or if anything was lost, stale, duplicated or served under an
//! outdated epoch. It always stops all processes before it exits.

mod client;
mod cluster;
mod faults;
mod history;
mod keys;
mod load;
mod machine;
mod moves;
mod phases;
mod record;
mod report;
mod run;
mod verify;
mod watchers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use ruvector_cluster_local::interruption::run_and_stop;
use ruvector_cluster_local::processes::{Processes, Setup};

/// Runs the benchmark with prebuilt binaries. `scripts/bench.sh` builds them and calls this program.
#[derive(Debug, Parser)]
struct Args {
    /// The directory that contains `ruvector-cluster` and `vector-node`.
    #[arg(long)]
    bin_dir: PathBuf,
    /// The directory for the nodes' data and logs.
    #[arg(long)]
    work_dir: PathBuf,
    /// The number of primary migrations.
    #[arg(long, default_value_t = 100)]
    migrations: usize,
    /// The number of vectors per shard.
    #[arg(long, default_value_t = 10_000, value_parser = at_least_hundred)]
    vectors: usize,
    /// The request rate, as a percentage of the measured maximum throughput.
    #[arg(long, default_value_t = 35)]
    load: u64,
}

fn at_least_hundred(text: &str) -> Result<usize, String> {
    let number: usize = text.parse().map_err(|error| format!("{error}"))?;
    if number < 100 { Err("must be at least 100".to_owned()) } else { Ok(number) }
}

const SHARDS: u32 = 8;
/// The replication factor.
const COPIES: u32 = 3;
const VECTOR_NODES: u16 = 4;
/// The failure timeout for data nodes. This is the default value.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> ExitCode {
    match bench(Args::parse()).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn bench(args: Args) -> Result<ExitCode> {
    let (shards, copies) = (SHARDS.to_string(), COPIES.to_string());
    let timeout = format!("{}s", FAILURE_TIMEOUT.as_secs());
    let control_args =
        ["--num-shards", &shards, "--replication-factor", &copies, "--failure-timeout", &timeout];
    let control_args = control_args.map(str::to_owned).to_vec();
    let setup = Setup { vector_nodes: VECTOR_NODES, dimensions: keys::DIMENSIONS, control_args };
    let processes = Processes::new(&args.bin_dir, &args.work_dir, setup)?;
    let work = async |processes: &mut Processes| run::run(&args, processes).await;
    let conclude =
        |report: report::Report| if report.print() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    run_and_stop(processes, work, conclude).await
}
