//! The availability benchmark. It measures a list of scenarios, with and without TLS, and prints each figure beside its requirement.
//!
//! Every scenario starts a new cluster, so that it inherits no state from an earlier one. The clients never retry, because a retry
//! would hide a failed request.

mod failover;
mod flood;
mod hand_over;
mod outage;
mod overload;
mod reads;
mod slow_node;
mod slow_watch;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use ruvector_cluster_bench::machine;
use ruvector_cluster_bench::program::at_least;
use ruvector_cluster_faults::slowness::Slowness;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::ProgressLog;
use ruvector_cluster_witness::requests::Kind;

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
    /// Whether the clusters use TLS and tokens. With `--only slow`, the default is `off`.
    #[arg(long, default_value = "both", default_value_if("only", "slow", "off"))]
    tls: TlsChoice,
    /// The duration of the outage and of the overload, in minutes. May be a fraction. With `--only slow`, the default is 2.
    #[arg(default_value_if("only", "slow", "2"))]
    #[arg(long = "minutes", value_name = "MINUTES", default_value = "10", value_parser = parse_minutes)]
    duration: Duration,
    /// The number of rounds of `kill`, `stop`, `reads`, `writes` and `searches`.
    #[arg(long, default_value_t = 8, value_parser = at_least::<1>)]
    rounds: usize,
    /// The duration of each timed load of `reads`, `writes`, `searches` and `stale`, in seconds.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// The directory that contains `ruvector-cluster` and `vector-node` of another build. `reads`, `writes` and
    /// `searches` compare with it, and the scenarios with one slow node measure it too.
    #[arg(long, value_name = "DIR")]
    compare: Option<PathBuf>,
    #[command(flatten)]
    flood: flood::Options,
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
    /// The throughput of single writes.
    Writes,
    /// The throughput of linearizable searches.
    Searches,
    /// The distribution of stale reads over the copies of one shard.
    Stale,
    /// The write pause when a primary migrates.
    HandOver,
    /// One data node is starved of CPU.
    SlowCpu,
    /// One data node is behind a jittery link.
    SlowLink,
    /// One data node needs 400 ms for each sync.
    SlowDisk,
    /// All data nodes are slow.
    AllSlow,
    /// One zone is 80 ms away from the others.
    FarZone,
    /// Clients flood each route of the control nodes.
    Flood,
    /// Short for slow-cpu, slow-link, slow-disk, all-slow, far-zone and overload.
    Slow,
}

impl Options {
    fn scenarios(&self) -> impl Iterator<Item = Scenario> {
        use Scenario::{AllSlow, FarZone, Overload, Slow, SlowCpu, SlowDisk, SlowLink};
        let is_slow =
            |scenario| matches!(scenario, SlowCpu | SlowLink | SlowDisk | AllSlow | FarZone | Overload);
        Scenario::value_variants().iter().copied().filter(move |&scenario| {
            let is_named = self.only.contains(&scenario) || (is_slow(scenario) && self.only.contains(&Slow));
            scenario != Slow && (self.only.is_empty() || is_named)
        })
    }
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
        let layout = self.layout();
        Testbed::start(self.processes, self.progress, layout).await
    }

    fn layout(&self) -> Layout {
        Layout { shards: None, vectors: VECTORS, tls: self.tls }
    }

    /// Measures `scenario`. An error becomes a missed requirement, so that the remaining scenarios still run.
    async fn measure(&mut self, scenario: Scenario) -> Vec<Finding> {
        self.progress.print(format!("scenario {scenario:?}, TLS {:?}", self.tls));
        let findings = match scenario {
            Scenario::Outage => outage::measure(self).await,
            Scenario::Kill => failover::measure(self, Signal::Kill).await,
            Scenario::Stop => failover::measure(self, Signal::Stop).await,
            Scenario::Overload => overload::measure(self).await,
            Scenario::Reads => throughput::measure(self, Kind::Read).await,
            Scenario::Writes => throughput::measure(self, Kind::Write).await,
            Scenario::Searches => throughput::measure(self, Kind::Search).await,
            Scenario::Stale => reads::measure_stale(self).await,
            Scenario::HandOver => hand_over::measure(self).await,
            Scenario::SlowCpu => slow_node::measure_one(self, Slowness::Cpu).await,
            Scenario::SlowLink => slow_node::measure_one(self, Slowness::Link).await,
            Scenario::SlowDisk => slow_node::measure_one(self, Slowness::Disk).await,
            Scenario::AllSlow => slow_node::measure_all(self).await,
            Scenario::FarZone => slow_node::measure_far_zone(self).await,
            Scenario::Flood => flood::measure(self).await,
            Scenario::Slow => unreachable!("`Options::scenarios` expands it"),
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
    let progress = ProgressLog::start();
    let mut rows = Vec::new();
    for scenario in options.scenarios() {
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
    fn slow_selects_six_scenarios_with_a_short_overload() {
        let parse = |only: &str| {
            let matches = Options::augment_args(clap::Command::new("bench"))
                .get_matches_from(["bench", "--only", only]);
            let options = <Options as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
            (options.scenarios().count(), options.duration.as_secs(), matches!(options.tls, TlsChoice::Off))
        };
        assert_eq!(parse("slow"), (6, 120, true));
        assert_eq!(parse("writes,slow"), (7, 120, true));
        assert_eq!(parse("overload"), (1, 600, false));
    }

    #[test]
    fn minutes_may_be_a_fraction_but_must_be_positive() {
        assert_eq!(parse_minutes("0.25"), Ok(Duration::from_secs(15)));
        for text in ["0", "-1", "inf", "NaN", "ten"] {
            assert!(parse_minutes(text).is_err(), "{text}");
        }
    }
}
