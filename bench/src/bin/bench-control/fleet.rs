//! `scripts/bench.sh fleet`: real control nodes under a whole fleet of simulated data nodes, on a bad day.
//!
//! The data nodes run in this process, with the data node library's code for heartbeats, assignments, reports and following the
//! map. Only their copies are simulated. bench/README.md describes the events and the goals.

mod host;
mod link;
mod nodes;
mod run;
mod tally;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use ruvector_cluster_bench::figures::{mib, rounded, table};
use ruvector_cluster_bench::program::at_least;
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};

use crate::Common;
use run::{LEASE, Outcome, Run, STEADY_FOR, Usage};

/// The part `large` has this many times the shards.
const LARGE_FACTOR: usize = 10;

/// The options of the benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Another build's binary, which gets the same events afterwards.
    #[arg(long, value_name = "FILE")]
    compare: Vec<PathBuf>,
    /// The number of data nodes.
    #[arg(long, default_value_t = 1_000, value_parser = at_least::<{ nodes::RACKS }>)]
    nodes: usize,
    /// The number of shards, with three copies each.
    #[arg(long, default_value_t = 100_000, value_parser = at_least::<1>)]
    shards: usize,
    /// The seconds after which an event counts as endless.
    #[arg(long, default_value_t = 180)]
    limit: u64,
    /// The events after the start, and `large`. By default, all of them.
    #[arg(long, value_delimiter = ',', value_parser = ["start", "idle", "starved", "leader", "restart", "rack", "zone", "large"])]
    only: Vec<String>,
}

impl Options {
    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|wanted| wanted == name)
    }
}

/// The events, in the order in which they happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Event {
    Start,
    Idle,
    Starved,
    Leader,
    Restart,
    Rack,
    Zone,
}

impl Event {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn title(self) -> &'static str {
        match self {
            Self::Start => "all nodes start",
            Self::Idle => "nothing happens",
            Self::Starved => "the leader is starved of CPU for 20 s",
            Self::Leader => "the leader is killed",
            Self::Restart => "all nodes restart",
            Self::Rack => "a rack is lost",
            Self::Zone => "the rest of its zone is lost",
        }
    }
}

/// Runs the benchmark.
///
/// # Errors
/// If this build fails a running node, or an event doesn't end.
pub(crate) async fn run(options: &Options, processes: &mut Processes) -> Result<()> {
    let own = options.common.dirs.bin_dir.join("ruvector-cluster");
    let mut failures = Vec::new();
    for program in [&own].into_iter().chain(&options.compare) {
        let build = if *program == own { "this build".to_owned() } else { program.display().to_string() };
        if Event::value_variants().iter().any(|event| options.wants(&event.name())) {
            let outcomes = measure_events(options, processes, program, &build).await?;
            failures.extend(
                outcomes.iter().filter(|one| *program == own && is_failure(one)).map(|one| one.event),
            );
        }
        if options.wants("large") {
            measure_large(options, processes, program, &build).await?;
        }
    }
    ensure!(failures.is_empty(), "these events failed a running node, or did not end: {failures:?}");
    Ok(())
}

/// A verdict is the simulator's own fault if its lag has kept a node from sending for a whole lease.
fn is_failure(outcome: &Outcome) -> bool {
    let has_false_verdict = outcome.refused_leases + outcome.lost_primaries > 0;
    outcome.quiet_after_s.is_none() || (has_false_verdict && outcome.lag < LEASE)
}

async fn measure_events(
    options: &Options,
    processes: &mut Processes,
    program: &Path,
    build: &str,
) -> Result<Vec<Outcome>> {
    let mut run = Run::begin(processes, program, CONTROL_NODES, options, "5s").await?;
    let mut outcomes = Vec::new();
    let mut usages = Vec::new();
    for &event in Event::value_variants() {
        if event != Event::Start && !options.wants(&event.name()) {
            continue;
        }
        if event == Event::Idle {
            usages.push(usage_row("idle", &run.usage(false, STEADY_FOR).await?));
            usages.push(usage_row("serving", &run.usage(true, STEADY_FOR).await?));
        }
        run.set_serving(true);
        let outcome = run.measure(event).await?;
        eprintln!("{}", outcome_row(&outcome).join(" | "));
        let has_ended = outcome.quiet_after_s.is_some();
        outcomes.push(outcome);
        if !has_ended {
            break;
        }
    }
    run.end()?;
    let title = title(options, "three control nodes", build);
    table(&title, &OUTCOME_HEAD, &outcomes.iter().map(outcome_row).collect::<Vec<_>>());
    if !usages.is_empty() {
        table("The leader's usage", &USAGE_HEAD, &usages);
    }
    Ok(outcomes)
}

async fn measure_large(
    options: &Options,
    processes: &mut Processes,
    program: &Path,
    build: &str,
) -> Result<()> {
    let factor = LARGE_FACTOR as u64;
    let options =
        Options { shards: options.shards * LARGE_FACTOR, limit: options.limit * factor, ..options.clone() };
    // The simulator and the control node can't handle so many first assignments at once on the CPUs that they share.
    let mut run = Run::begin(processes, program, 1, &options, "30s").await?;
    run.install_gently();
    let start = run.measure(Event::Start).await?;
    table(&title(&options, "one control node", build), &OUTCOME_HEAD, &[outcome_row(&start)]);
    if start.quiet_after_s.is_some() {
        // Within a minute, each node lists all its copies once.
        table(
            "The leader's usage",
            &USAGE_HEAD,
            &[usage_row("idle", &run.usage(false, 4 * STEADY_FOR).await?)],
        );
        let rate = run.rebuild_rate().await?;
        let limit = if rate >= 0.8 { "the policy" } else { "the leader" };
        println!(
            "\nOne node's copies are rebuilt at {rate:.2} of the rate that the policy's slots allow: {limit} is the limit"
        );
    }
    run.end()
}

fn title(options: &Options, control_nodes: &str, build: &str) -> String {
    let nodes = rounded(options.nodes as f64);
    let shards = rounded(options.shards as f64);
    format!("{nodes} data nodes, {shards} shards, and {control_nodes} of {build}")
}

const OUTCOME_HEAD: [&str; 9] = [
    "event",
    "quiet after",
    "leases refused to running nodes",
    "their primaries failed over",
    "elections",
    "slowest ownership query",
    "map for each node",
    "maps loaded",
    "simulator's lag",
];

fn outcome_row(outcome: &Outcome) -> Vec<String> {
    vec![
        outcome.event.title().to_owned(),
        outcome.quiet_after_s.map_or("not within the limit".to_owned(), |seconds| format!("{seconds:.1} s")),
        rounded(outcome.refused_leases as f64),
        rounded(outcome.lost_primaries as f64),
        outcome.elections.to_string(),
        format!("{} ms", rounded(outcome.slowest_query.as_millis() as f64)),
        format!("{:.2} MB", outcome.map_bytes_per_node / 1e6),
        rounded(outcome.map_loads as f64),
        format!("{:.1} s", outcome.lag.as_secs_f64()),
    ]
}

const USAGE_HEAD: [&str; 4] = ["the data nodes are", "cores", "memory", "a scrape"];

fn usage_row(state: &str, usage: &Usage) -> Vec<String> {
    vec![
        state.to_owned(),
        format!("{:.2}", usage.cores),
        mib(usage.resident_bytes as f64),
        format!("{} ms", rounded(usage.scrape.as_millis() as f64)),
    ]
}
