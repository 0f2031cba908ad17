//! The availability benchmark. It measures a list of scenarios, with and without TLS, and prints each figure beside its requirement.
//!
//! Every scenario starts a new cluster, so that it inherits no state from an earlier one. The clients never retry, because a retry
//! would hide a failed request.

mod failover;
mod hand_over;
mod outage;
mod overload;
mod reads;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use ruvector_cluster_bench::machine;
use ruvector_cluster_bench::program::at_least;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::ProgressLog;

use crate::Common;
use crate::finding::{Finding, Verdict, print_table};
use crate::testbed::{Layout, Testbed, Tls};
use failover::Signal;

/// Two leases of a data node with default settings. A failover that a fault causes is committed within this time of its end.
const TWO_LEASES: Duration = Duration::from_secs(8);
/// The number of vectors per shard, except in the hand-over scenario.
const VECTORS: usize = 250;

/// The options of this benchmark.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The scenarios to measure, separated by commas. The default is all of them.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Whether the clusters use TLS and tokens.
    #[arg(long, default_value = "both")]
    tls: TlsChoice,
    /// The duration of the outage and of the overload, in minutes. May be a fraction.
    #[arg(long = "minutes", value_name = "MINUTES", default_value = "10", value_parser = parse_minutes)]
    duration: Duration,
    /// The number of rounds of `kill`, `stop` and `reads`.
    #[arg(long, default_value_t = 8, value_parser = at_least::<1>)]
    rounds: usize,
    /// The duration of each timed load of `reads` and `stale`, in seconds.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// The directory that contains `ruvector-cluster` and `vector-node` of the build that `reads` compares with.
    #[arg(long, value_name = "DIR")]
    compare: Option<PathBuf>,
}

fn parse_minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|error| format!("{error}"))?;
    let duration = Duration::try_from_secs_f64(minutes * 60.0).ok().filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| "must be a positive number".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// All control nodes are killed under load, and restarted later.
    Outage,
    /// A data node gets SIGKILL.
    Kill,
    /// A data node gets SIGSTOP.
    Stop,
    /// The data nodes get more requests than they can serve.
    Overload,
    /// The throughput of linearizable reads.
    Reads,
    /// The distribution of stale reads over the copies of one shard.
    Stale,
    /// The write pause when a primary migrates.
    HandOver,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TlsChoice {
    Off,
    On,
    Both,
}

/// The inputs of one scenario.
struct Run<'a> {
    common: &'a Common,
    options: &'a Options,
    processes: &'a mut Processes,
    progress: ProgressLog,
    tls: Tls,
}

impl Run<'_> {
    /// Starts a new cluster with default settings.
    async fn start_testbed(&mut self) -> Result<Testbed<'_>> {
        let layout = Layout { shards: None, vectors: VECTORS, tls: self.tls };
        Testbed::start(self.processes, self.progress, layout).await
    }

    /// Measures `scenario`. An error becomes a missed requirement, so that the remaining scenarios still run.
    async fn measure(&mut self, scenario: Scenario) -> Vec<Finding> {
        self.progress.print(format!("scenario {scenario:?}, TLS {:?}", self.tls));
        let findings = match scenario {
            Scenario::Outage => outage::measure(self).await,
            Scenario::Kill => failover::measure(self, Signal::Kill).await,
            Scenario::Stop => failover::measure(self, Signal::Stop).await,
            Scenario::Overload => overload::measure(self).await,
            Scenario::Reads => reads::measure_linearizable(self).await,
            Scenario::Stale => reads::measure_stale(self).await,
            Scenario::HandOver => hand_over::measure(self).await,
        };
        findings.unwrap_or_else(|error| {
            eprint!("{}", self.processes.log_tails());
            vec![
                Finding::new(format!("scenario {scenario:?}"), format!("error: {error:#}"))
                    .require("no error", Verdict::Missed),
            ]
        })
    }
}

/// Runs the chosen scenarios and prints the table. Returns whether no requirement was missed.
pub(crate) async fn run(common: &Common, options: &Options, processes: &mut Processes) -> Result<bool> {
    let machine = machine::describe(&common.dirs.work_dir.canonicalize()?);
    let modes: &[Tls] = match options.tls {
        TlsChoice::Off => &[Tls::Off],
        TlsChoice::On => &[Tls::On],
        TlsChoice::Both => &[Tls::Off, Tls::On],
    };
    let is_chosen = |scenario: &&Scenario| options.only.is_empty() || options.only.contains(scenario);
    let progress = ProgressLog::start();
    let mut rows = Vec::new();
    for &scenario in Scenario::value_variants().iter().filter(is_chosen) {
        for &tls in modes {
            for finding in (Run { common, options, processes, progress, tls }).measure(scenario).await {
                progress.print(finding.row(tls));
                rows.push((tls, finding));
            }
        }
    }
    Ok(print_table(&format!("Availability on {machine}"), &rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_may_be_a_fraction_but_must_be_positive() {
        assert_eq!(parse_minutes("0.25"), Ok(Duration::from_secs(15)));
        for text in ["0", "-1", "inf", "NaN", "ten"] {
            assert!(parse_minutes(text).is_err(), "{text}");
        }
    }
}
