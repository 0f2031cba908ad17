//! The split benchmark. It splits shards on request and by policy, changes the replication factor, and prints each figure beside
//! its requirement.
//!
//! Every scenario starts a new cluster without TLS. A request that fails always counts, even if the scenario must repeat it.

mod cut;
mod growth;
mod nodes;
mod recall;
mod replication;
mod scroll;
mod splits;
mod traffic;

use std::sync::Arc;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use ruvector_cluster_bench::machine;
use ruvector_cluster_bench::program::{Dirs, at_least};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::{ProgressLog, format_count};
use ruvector_cluster_witness::requests::RequestLog;

use crate::client::{DataClient, Shards};
use crate::cluster::Cluster;
use crate::finding::{Finding, Verdict, print_table};
use crate::keys::{Keys, Shape};
use crate::testbed::{Testbed, Tls, VECTOR_NODES};

/// The number of data nodes after two have joined.
pub(crate) const MAX_VECTOR_NODES: u16 = VECTOR_NODES + 2;
/// The default replication factor.
const COPIES: usize = 3;
const SHAPE: Shape = Shape::Correlated;

/// The options of this benchmark.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) dirs: Dirs,
    /// The scenarios to measure, separated by commas. The default is all of them.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// The number of splits under load.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    splits: u32,
    /// The number of vectors per shard, except in `growth`.
    #[arg(long, default_value_t = 10_000, value_parser = at_least::<100>)]
    vectors: usize,
    /// The number of vectors that `growth` loads. At least 20,000, because the policy splits no shard below 1,000 vectors.
    #[arg(long, default_value_t = 1_000_000, value_parser = at_least::<20_000>)]
    growth_vectors: usize,
    /// The rate of the steady load, as a percentage of the measured maximum throughput.
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u64).range(1..=100))]
    load: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Indexed shards split one by one under load.
    Splits,
    /// The bytes that a split sends over the network. Needs Linux, and a machine without other loopback traffic.
    Traffic,
    /// A cluster grows from 4 to 32 shards by policy, while it loads vectors and two nodes join.
    Growth,
    /// The replication factor goes from 2 to 3 and back under load.
    Replication,
}

/// The inputs of one scenario.
struct Run<'a> {
    options: &'a Options,
    processes: &'a mut Processes,
    progress: ProgressLog,
    /// The requests to all clusters of the scenario.
    log: RequestLog,
}

impl Run<'_> {
    /// Replaces the cluster with an empty one that has the shards of `keys`. Its data nodes get the extra `flags`.
    async fn start_empty(&mut self, keys: Keys, copies: usize, flags: &[String]) -> Result<Testbed<'_>> {
        self.processes.reset()?;
        self.processes.set_control_args(vec![
            format!("--num-shards={}", keys.shards()),
            format!("--replication-factor={copies}"),
        ]);
        let cluster = Cluster::start_control_nodes(self.processes, None).await?;
        for n in 1..=VECTOR_NODES {
            nodes::start(self.processes, &self.options.dirs.bin_dir, n, flags)?;
        }
        cluster.wait_until_settled(self.processes, VECTOR_NODES).await?;
        let client = DataClient::new(Arc::new(keys.with_shape(SHAPE)), self.log.clone(), None)?;
        Testbed::new(self.processes, self.progress, cluster, client)
    }

    /// Starts a cluster without balancing, and waits until it has indexed `--vectors` vectors per shard.
    async fn start_indexed(&mut self, shards: u32) -> Result<Testbed<'_>> {
        let vectors = self.options.vectors;
        // With the default threshold, the halves might be too small to get an index.
        let flags = ["--index=hnsw".to_owned(), format!("--index-threshold={}", vectors / 10)];
        let mut testbed = self.start_empty(Keys::new(shards, vectors), COPIES, &flags).await?;
        testbed.client = testbed.client.with_shards(Shards::IndexedAndSplitting);
        testbed.cluster.disable_balancing().await?;
        testbed.load_vectors().await.context("loading the vectors")?;
        nodes::wait_until_indexed(&mut testbed).await?;
        testbed.progress.print(format!(
            "started a cluster with {} indexed vectors",
            format_count(testbed.client.keys().count())
        ));
        Ok(testbed)
    }

    /// Measures `scenario`. An error becomes a missed requirement, so that the remaining scenarios still run.
    async fn measure(&mut self, scenario: Scenario) -> Vec<Finding> {
        let name = format!("{scenario:?}").to_lowercase();
        self.progress.print(format!("scenario {name}"));
        let findings = match scenario {
            Scenario::Splits => splits::measure(self).await,
            Scenario::Traffic => traffic::measure(self).await,
            Scenario::Growth => growth::measure(self).await,
            Scenario::Replication => replication::measure(self).await,
        };
        let mut findings = findings.unwrap_or_else(|error| {
            eprint!("{}", self.processes.log_tails());
            vec![Finding::new(&name, format!("error: {error:#}")).require("no error", Verdict::Missed)]
        });
        findings.push(Finding::no_bad_requests(&name, &self.log));
        findings
    }
}

/// Runs the chosen scenarios and prints the table. Returns whether no requirement was missed.
pub(crate) async fn run(options: &Options, processes: &mut Processes) -> Result<bool> {
    let machine = machine::describe(&options.dirs.work_dir.canonicalize()?);
    let is_chosen = |scenario: &&Scenario| options.only.is_empty() || options.only.contains(scenario);
    let (progress, mut rows) = (ProgressLog::start(), Vec::new());
    for &scenario in Scenario::value_variants().iter().filter(is_chosen) {
        let mut run = Run { options, processes, progress, log: RequestLog::default() };
        for finding in run.measure(scenario).await {
            progress.print(finding.row(Tls::Off));
            rows.push((Tls::Off, finding));
        }
    }
    Ok(print_table(&format!("Splits on {machine}"), &rows))
}
