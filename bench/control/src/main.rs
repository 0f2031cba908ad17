//! The benchmarks behind `scripts/bench.sh writes|reads|failover|tls|steady|scale`. They run three control nodes of the built
//! binary on loopback, and etcd in the same run under the same load generator.
//!
//! Each benchmark prints a table of medians over its rounds. No process is left behind, however
//! the run ends.

mod client;
mod failover;
mod figures;
mod load;
mod machine;
mod peers;
mod reads;
mod scale;
mod steady;
mod tls;
mod writes;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use ruvector_cluster_local::interruption::run_and_stop;
use ruvector_cluster_local::processes::{Processes, Setup};

/// Runs one part on a binary that is built already. `scripts/bench.sh` builds it and calls this.
#[derive(Debug, Parser)]
struct Options {
    #[command(subcommand)]
    part: Part,
}

/// Where things are, and how long to measure.
#[derive(Clone, Debug, Args)]
struct Common {
    /// Where `ruvector-cluster` is.
    #[arg(long)]
    bin_dir: PathBuf,
    /// Where the nodes keep their files and logs.
    #[arg(long)]
    work_dir: PathBuf,
    /// How often each figure is measured; the median is told.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long each load lasts, in seconds.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
}

#[derive(Clone, Debug, Subcommand)]
enum Part {
    /// Changes the labels of 1,000 data nodes, beside etcd's puts.
    Writes {
        #[command(flatten)]
        common: Common,
        /// The `ruvector-cluster` binary of another build, to measure in the same run. May be repeated.
        #[arg(long, value_name = "FILE")]
        compare: Vec<PathBuf>,
    },
    /// A shard is asked for, beside etcd's ranges and a bare axum handler.
    Reads(Common),
    /// Leaders are killed, and asked to hand over.
    Failover(Common),
    /// Writes, reads and killed leaders, with and without TLS and tokens.
    Tls(Common),
    /// Full load for minutes: is there an election?
    Steady {
        #[command(flatten)]
        common: Common,
        /// How long.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
    },
    /// A state of 10,000 shards, ten and a hundred times as many.
    Scale {
        #[command(flatten)]
        common: Common,
        /// How many.
        #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000])]
        shards: Vec<usize>,
    },
    /// Serves a file's bytes and nothing else: the yardstick of reads.
    #[command(hide = true)]
    Bare {
        /// Where it listens.
        #[arg(long)]
        listen: String,
        /// What it answers.
        #[arg(long)]
        body: PathBuf,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let ended = match Options::parse().part {
        Part::Bare { listen, body } => reads::serve_bare(&listen, &body).await.map(|()| ExitCode::SUCCESS),
        Part::Writes { common, compare } => {
            part(&common, async |at, all| writes::run(at, &compare, all).await).await
        }
        Part::Reads(common) => part(&common, async |at, all| reads::run(at, all).await).await,
        Part::Failover(common) => part(&common, async |at, all| failover::run(at, all).await).await,
        Part::Tls(common) => part(&common, async |at, all| tls::run(at, all).await).await,
        Part::Scale { common, shards } => {
            part(&common, async |at, all| scale::run(at, &shards, all).await).await
        }
        Part::Steady { common, minutes } => {
            part(&common, async |_, all| steady::run(minutes, all).await).await
        }
    };
    ended.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs a part until it ends or is interrupted, and ends every process.
async fn part(
    common: &Common,
    run: impl AsyncFnOnce(&Common, &mut Processes) -> Result<()>,
) -> Result<ExitCode> {
    let setup =
        Setup { vector_nodes: 0, dimensions: 0, control_args: peers::control_args_for(peers::SHARDS) };
    let processes = Processes::new(&common.bin_dir, &common.work_dir, setup)?;
    println!("{}\n", machine::describe(&common.work_dir)?);
    run_and_stop(processes, async |processes| run(common, processes).await, |()| ExitCode::SUCCESS).await
}
