//! The benchmarks behind `scripts/bench.sh writes|reads|watch|failover|tls|steady|scale|fleet`. They run three control nodes of the
//! built binary on loopback, and etcd in the same run under the same load generator.
//!
//! Each benchmark prints its results as a Markdown table. All child processes are stopped when the run ends, even after an
//! error or an interrupt.

mod client;
mod clusters;
mod failover;
mod fleet;
mod lineup;
mod load;
mod reads;
mod scale;
mod steady;
mod tls;
mod watch;
mod watchers;
mod writes;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use ruvector_cluster_bench::machine;
use ruvector_cluster_bench::program::{Dirs, at_least, exit_code};
use ruvector_cluster_local::interruption::run_and_stop;
use ruvector_cluster_local::processes::{Processes, Setup};

use crate::load::Clients;

/// With the system's allocator, the simulated fleet would take a third of its time from the control nodes to allocate.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs one benchmark with a prebuilt binary. `scripts/bench.sh` builds the binary and calls this program.
#[derive(Debug, Parser)]
struct Options {
    #[command(subcommand)]
    benchmark: Benchmark,
}

/// The options that all benchmarks accept.
#[derive(Clone, Debug, Args)]
struct Common {
    #[command(flatten)]
    dirs: Dirs,
    /// The number of rounds of `writes`, `reads`, `watch`, `tls`, and the comparisons of `scale`. The median over the
    /// rounds is reported. The order of the systems alternates, so an odd number favours some of them.
    #[arg(long, default_value_t = 6, value_parser = at_least::<1>)]
    rounds: usize,
    /// The duration of each timed load, in seconds.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
}

/// The options of the benchmarks that compare builds.
#[derive(Clone, Debug, Args)]
struct Compared {
    #[command(flatten)]
    common: Common,
    /// The `ruvector-cluster` binary of another build, to measure in the same run. May be repeated.
    #[arg(long, value_name = "FILE")]
    compare: Vec<PathBuf>,
    /// The numbers of clients that share a connection in `writes`, `reads` and `watch`, separated by commas. A control node gets
    /// HTTP/1.1 for 1, and otherwise HTTP/2.
    #[arg(long, value_delimiter = ',', value_parser = at_least::<1>)]
    per_connection: Vec<usize>,
}

impl Compared {
    /// Returns the distinct ways in which `count` clients share connections. `default` applies without `--per-connection`.
    fn clients(&self, count: usize, default: &[usize]) -> Vec<Clients> {
        let chosen = if self.per_connection.is_empty() { default } else { &self.per_connection };
        let distinct: BTreeSet<usize> =
            chosen.iter().map(|per_connection| count.min(*per_connection)).collect();
        distinct.into_iter().map(|per_connection| Clients { count, per_connection }).collect()
    }
}

#[derive(Clone, Debug, Subcommand)]
enum Benchmark {
    /// Measures label updates on 1,000 data nodes, compared with etcd's puts.
    Writes(Compared),
    /// Measures reads of a shard's metadata, compared with etcd's range requests and a bare axum handler.
    Reads(Compared),
    /// Measures how long a change takes to reach many watchers, compared with etcd's watch.
    Watch(watch::Options),
    /// Measures how long writes are unavailable after a leader is killed, and during a leadership transfer.
    Failover(Compared),
    /// Measures writes, reads and leader failover, without TLS and tokens, with the built-in CA, and with an external one.
    Tls(Common),
    /// Sustains full write load, and fails if there is an election or a failed request.
    Steady {
        #[command(flatten)]
        common: Common,
        /// The duration of the load, in minutes.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
    },
    /// Measures memory use, recovery time, snapshots, request latency and mass failover as the number of shards grows.
    Scale(scale::Options),
    /// A thousand simulated data nodes on a bad day.
    Fleet(fleet::Options),
    /// Serves a file as a constant response. This is the baseline of the read benchmark.
    #[command(hide = true)]
    Bare {
        /// The address to listen on.
        #[arg(long)]
        listen: String,
        /// The file that contains the response body.
        #[arg(long)]
        body: PathBuf,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let result = match Options::parse().benchmark {
        Benchmark::Bare { listen, body } => {
            reads::serve_bare(&listen, &body).await.map(|()| ExitCode::SUCCESS)
        }
        Benchmark::Writes(options) => {
            run_benchmark(&options.common, async |_, processes| writes::run(&options, processes).await).await
        }
        Benchmark::Reads(options) => {
            run_benchmark(&options.common, async |_, processes| reads::run(&options, processes).await).await
        }
        Benchmark::Watch(options) => {
            run_benchmark(&options.compared.common, async |_, processes| {
                watch::run(&options, processes).await
            })
            .await
        }
        Benchmark::Failover(Compared { common, compare, .. }) => {
            run_benchmark(&common, async |_, processes| failover::run(&compare, processes).await).await
        }
        Benchmark::Tls(common) => {
            run_benchmark(&common, async |common, processes| tls::run(common, processes).await).await
        }
        Benchmark::Scale(options) => {
            run_benchmark(&options.compared.common, async |_, processes| {
                scale::run(&options, processes).await
            })
            .await
        }
        Benchmark::Fleet(options) => {
            run_benchmark(&options.common, async |_, processes| fleet::run(&options, processes).await).await
        }
        Benchmark::Steady { common, minutes } => {
            run_benchmark(&common, async |_, processes| steady::run(minutes, processes).await).await
        }
    };
    exit_code(result)
}

/// Runs a benchmark until it finishes or is interrupted, then stops all child processes.
async fn run_benchmark(
    common: &Common,
    run: impl AsyncFnOnce(&Common, &mut Processes) -> Result<()>,
) -> Result<ExitCode> {
    let setup =
        Setup { vector_nodes: 0, dimensions: 0, control_args: clusters::control_args_for(clusters::SHARDS) };
    let processes = common.dirs.processes(setup)?;
    let folder = common.dirs.work_dir.canonicalize()?;
    let (machine, syncs) = (machine::describe(&folder), machine::fdatasyncs_per_s(&folder)?);
    println!(
        "{machine}; the disk sustains {syncs:.0} appends of 256 bytes per second, each with fdatasync\n"
    );
    run_and_stop(processes, async |processes| run(common, processes).await, |()| ExitCode::SUCCESS).await
}
