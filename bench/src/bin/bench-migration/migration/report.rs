//! Prints the measurements as a table, and checks that no request failed, and that nothing was lost, stale, duplicated or served
//! under an old epoch.

use std::time::Duration;

use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_bench::machine::Throughput;
use ruvector_cluster_local::progress::{format_count, format_duration};
use ruvector_cluster_witness::requests::{FailedAttempt, Kind, Sample};

use super::faults::FaultImpact;
use super::verify::Verified;
use super::watchers::{WATCHERS, Watched};
use crate::moves::Moved;
use crate::record::latency_spread;

/// Number of cases printed per kind of violation.
const MAX_PRINTED: usize = 8;

/// All results of a run.
pub(crate) struct Report {
    pub(crate) machine: String,
    pub(crate) load: String,
    pub(crate) moved: Vec<Moved>,
    pub(crate) moving_took: Duration,
    /// Requests while nothing moved.
    pub(crate) before: Vec<Sample>,
    /// Requests to the other shards during each migration.
    pub(crate) during: Vec<Sample>,
    /// The number of successful requests in the whole run.
    pub(crate) succeeded: usize,
    /// Requests that failed outside of the two injected faults.
    pub(crate) failures: Vec<FailedAttempt>,
    pub(crate) stale: Vec<String>,
    pub(crate) wrong_searches: Vec<String>,
    pub(crate) under_old_epochs: Vec<String>,
    pub(crate) history: (usize, Vec<String>),
    pub(crate) killed: FaultImpact,
    pub(crate) paused: FaultImpact,
    pub(crate) verified: Verified,
    pub(crate) watched: Watched,
    pub(crate) disk: Throughput,
    pub(crate) loopback: Throughput,
}

fn row(name: &str, spread: Spread) {
    let Spread { count, p50, p99, max } = spread;
    println!("{name:<44} {count:>7} {p50:>9.1} {p99:>9.1} {max:>9.1}");
}

fn of_kind(samples: &[Sample], kind: Kind) -> Spread {
    latency_spread(samples.iter().filter(|sample| sample.kind == kind))
}

impl Report {
    fn pauses(&self, is_move: Option<bool>) -> Spread {
        let fits = |moved: &&Moved| is_move.is_none_or(|is_move| moved.is_move == is_move);
        Spread::of(self.moved.iter().filter(fits).map(|moved| moved.pause_ms).collect())
    }

    fn aborted(&self) -> Vec<String> {
        let all = self.moved.iter().filter(|moved| !moved.is_done());
        all.map(|moved| format!("{:?}", moved.migration)).collect()
    }

    /// Prints the report. Returns whether all requirements hold.
    pub(crate) fn print(&self) -> bool {
        println!("\nmachine    {}", self.machine);
        println!("load       {}", self.load);
        let aborted = self.aborted().len();
        println!(
            "migrations {} done, {aborted} aborted, in {}; {} successful requests in total\n",
            self.moved.len() - aborted,
            format_duration(self.moving_took),
            format_count(self.succeeded)
        );
        self.print_times();
        self.print_transfers();
        self.print_faults();
        let broken = self.print_checks();
        println!(
            "{}",
            if broken {
                "FAILED"
            } else {
                "OK: no request failed during migrations, and nothing was lost, stale or duplicated"
            }
        );
        !broken
    }

    fn print_times(&self) {
        println!("{:<44} {:>7} {:>9} {:>9} {:>9}", "milliseconds", "count", "p50", "p99", "max");
        row("write pause, shard moves to another node", self.pauses(Some(true)));
        row("write pause, replica is promoted", self.pauses(Some(false)));
        row("write pause, all migrations", self.pauses(None));
        row(
            "median write latency of the moving shard",
            Spread::of(self.moved.iter().map(|m| m.usual_ms).collect()),
        );
        for (kind, name) in [(Kind::Read, "reads"), (Kind::Write, "writes"), (Kind::Search, "searches")] {
            row(&format!("{name}, no migration in flight"), of_kind(&self.before, kind));
            row(&format!("{name} of other shards during migrations"), of_kind(&self.during, kind));
        }
        let watchers = format_count(WATCHERS);
        row(&format!("write sent to seen, {watchers} watchers"), self.watched.from_sending);
        row(&format!("write acknowledged to seen, {watchers} watchers"), self.watched.from_acknowledgement);
    }

    fn print_transfers(&self) {
        let mib = |moved: &Moved| {
            let took = Duration::from_millis(moved.transfer_ms?);
            Some(Throughput::of(moved.bytes, took).0 / f64::from(1 << 20))
        };
        let Spread { count, p50, .. } = Spread::of(self.moved.iter().filter_map(mib).collect());
        let bytes =
            Spread::of(self.moved.iter().map(|moved| moved.bytes as f64 / f64::from(1 << 20)).collect());
        println!(
            "\ntransfer   {p50:.1} MiB/s (median of {count}; {:.1} MiB per shard); for comparison, disk {} (synced 1 MiB \
             writes), loopback {}",
            bytes.p50,
            self.disk.describe(),
            self.loopback.describe()
        );
    }

    fn print_faults(&self) {
        let FaultImpact { failed, probes } = self.paused;
        println!("SIGKILL    {} requests failed", self.killed.failed);
        println!("SIGSTOP    {failed} requests failed; {probes} requests sent to the paused node");
        println!("history    {} operations checked for linearizability\n", format_count(self.history.0));
    }

    /// Prints the requirements. Returns whether one is violated.
    fn print_checks(&self) -> bool {
        let failures: Vec<String> = self.failures.iter().map(|failure| failure.description.clone()).collect();
        let surplus = self.verified.held.abs_diff(self.verified.expected as u64);
        let surplus: Vec<String> = (surplus > 0)
            .then(|| format!("{} held by primaries, {} written", self.verified.held, self.verified.expected))
            .into_iter()
            .collect();
        let checks: [(&str, &[String]); 8] = [
            ("migrations aborted", &self.aborted()),
            ("requests failed while primaries moved", &failures),
            ("vectors lost", &self.verified.lost),
            ("vectors missing or duplicated by count", &surplus),
            ("stale reads", &self.stale),
            ("wrong or duplicated search results", &self.wrong_searches),
            ("responses under an outdated epoch", &self.under_old_epochs),
            ("keys whose history is not linearizable", &self.history.1),
        ];
        for (name, cases) in checks {
            println!("{name:<44} {:>7}", cases.len());
            cases.iter().take(MAX_PRINTED).for_each(|case| println!("    {case}"));
        }
        checks.iter().any(|(_, cases)| !cases.is_empty())
    }
}
