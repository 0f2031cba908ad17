//! The benchmark's sequence: load the vectors, measure the machine, run a baseline, migrate, inject two faults, verify.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::{ProgressLog, format_count};
use ruvector_cluster_protocol::ids::NodeId;
use tokio::time::Instant;

use crate::client::DataClient;
use crate::cluster::Cluster;
use crate::faults::{FaultImpact, Faults};
use crate::history::History;
use crate::keys::Keys;
use crate::load::{self, Load, Targets};
use crate::machine::{self, Throughput};
use crate::moves::{Moved, Mover};
use crate::phases::PhaseWatch;
use crate::record::{Micros, Records, Sample, under_old_epochs};
use crate::report::Report;
use crate::verify::verify;
use crate::watchers;
use crate::{Args, COPIES, FAILURE_TIMEOUT, SHARDS, VECTOR_NODES};

/// Points per request while loading.
const BATCH: usize = 500;
/// Concurrent requests while loading.
const BATCHES: usize = 4;
/// The duration of the capacity trial.
const TRIAL: Duration = Duration::from_secs(5);
/// How long the load runs before the first migration.
const BASELINE: Duration = Duration::from_secs(20);
/// Time for work deferred during loading to finish before anything is measured.
const SETTLE: Duration = Duration::from_secs(3);
/// Migrations per progress line.
const PROGRESS_EVERY: usize = 10;

/// The cluster and its clients.
struct Bench<'a> {
    progress: ProgressLog,
    processes: &'a mut Processes,
    cluster: Cluster,
    client: DataClient,
    records: Records,
    targets: Targets,
    nodes: Vec<(NodeId, String)>,
}

/// The results of the migrations.
struct Moves {
    moved: Vec<Moved>,
    during: Vec<Sample>,
    took: Duration,
}

/// Runs the whole benchmark.
pub(crate) async fn run(args: &Args, processes: &mut Processes) -> Result<Report> {
    let progress = ProgressLog::start();
    progress.print(format!(
        "starting 3 control nodes and {VECTOR_NODES} data nodes: {SHARDS} shards with {COPIES} copies each, {} vectors of 128 \
         dimensions per shard",
        format_count(args.vectors)
    ));
    let cluster = Cluster::start(processes, VECTOR_NODES).await?;
    let records = Records::start();
    let client = DataClient::new(Arc::new(Keys::new(SHARDS, args.vectors)), records.clone())?;
    let node = |n: u16| Ok((NodeId::new(&format!("d{n}"))?, processes.vector_addr(n)));
    let nodes: Vec<(NodeId, String)> = (1..=VECTOR_NODES).map(node).collect::<Result<_>>()?;
    let targets = Targets::new(nodes.iter().map(|(_, addr)| addr.clone()).collect());
    let mut bench = Bench { progress, processes, cluster, client, records, targets, nodes };
    bench.load_vectors().await.context("loading the vectors")?;
    let folder = args.work_dir.canonicalize()?;
    let (disk, loopback) = bench.measure_machine(&folder).await?;
    bench.measure(args, machine::describe(&folder), disk, loopback).await
}

impl Bench<'_> {
    async fn load_vectors(&self) -> Result<()> {
        let (began, keys) = (Instant::now(), self.client.keys());
        let all: Vec<usize> = (0..keys.count()).collect();
        let mut batches = futures::stream::iter(all.chunks(BATCH))
            .map(async |batch| self.client.load(&self.targets.any(), batch).await.map(|()| batch.len()))
            .buffer_unordered(BATCHES)
            .map_err(anyhow::Error::msg);
        let (mut done, mut quarters_printed) = (0, 0);
        while let Some(loaded) = batches.try_next().await? {
            done += loaded;
            if done * 4 / all.len() > quarters_printed {
                quarters_printed = done * 4 / all.len();
                let (done, all) = (format_count(done), format_count(all.len()));
                self.progress.print_after(began, format!("wrote {done} of {all} vectors"));
            }
        }
        Ok(())
    }

    async fn measure_machine(&self, folder: &Path) -> Result<(Throughput, Throughput)> {
        tokio::time::sleep(SETTLE).await;
        let folder = folder.to_owned();
        let measure = move || Ok::<_, anyhow::Error>((machine::disk(&folder)?, machine::loopback()?));
        tokio::task::spawn_blocking(measure).await?
    }

    async fn measure(
        &mut self,
        args: &Args,
        machine: String,
        disk: Throughput,
        loopback: Throughput,
    ) -> Result<Report> {
        self.records.set_activity("measuring the maximum throughput");
        let capacity = load::capacity(&self.client, &self.targets, TRIAL).await;
        let rate = capacity.share(args.load);
        let load = format!("{}; {} percent of the maximum throughput", rate.describe(), args.load);
        self.progress.print(format!("starting the load: {load}"));
        let running = Load::start(self.client.clone(), self.targets.clone(), rate);
        self.records.set_activity("no migration in flight");
        let from = self.records.now();
        tokio::time::sleep(BASELINE).await;
        let before = self.records.samples(from, self.records.now());
        let Moves { moved, during, took: moving_took } = self.move_primaries(args.migrations).await?;
        let until = self.records.now();
        let history = History::begin(&self.client);
        let (killed, paused) = self.inject_faults(&history).await?;
        running.stop().await;
        let last = self.records.now();
        self.progress.print("stopped the load; reading every vector back");
        self.records.set_activity("reading every vector back");
        let addrs: Vec<String> = self.nodes.iter().map(|(_, addr)| addr.clone()).collect();
        let verified = verify(&self.client, &self.targets, &history, &addrs).await?;
        let watchers = format_count(watchers::WATCHERS);
        self.progress.print(format!("measuring watch latency with {watchers} watchers"));
        let (control, node) = (self.cluster.control(), &self.nodes[0].0);
        let watched = watchers::measure(control, self.processes.coordinators(), node).await?;
        let all = self.records.samples(0, Micros::MAX);
        let mut failures = self.records.failures(0, until);
        failures.extend(self.records.failures(last, Micros::MAX));
        let (stale, wrong_searches) = self.records.wrong_results();
        Ok(Report {
            machine,
            failure_timeout_ms: FAILURE_TIMEOUT.as_secs_f64() * 1e3,
            load,
            moved,
            moving_took,
            before,
            during,
            answered: all.len(),
            failures,
            stale,
            wrong_searches,
            under_old_epochs: under_old_epochs(&all),
            history: history.check(),
            killed,
            paused,
            verified,
            watched,
            disk,
            loopback,
        })
    }

    async fn move_primaries(&mut self, migrations: usize) -> Result<Moves> {
        let began = Instant::now();
        let phases = PhaseWatch::start(self.cluster.control().clone(), self.records.clone());
        let mover = Mover {
            cluster: &self.cluster,
            client: &self.client,
            phases: &phases,
            records: &self.records,
            nodes: &self.nodes,
        };
        let (mut moved, mut during) = (Vec::new(), Vec::new());
        for turn in 0..migrations {
            let one = mover.one(turn, self.processes).await?;
            let meanwhile = self.records.samples(one.span.0, one.span.1);
            during.extend(meanwhile.into_iter().filter(|sample| sample.shard != Some(one.migration.shard)));
            moved.push(one);
            if (turn + 1).is_multiple_of(PROGRESS_EVERY) {
                let worst = moved.iter().rev().take(PROGRESS_EVERY).map(|moved| moved.pause_ms);
                let worst = worst.fold(0.0, f64::max);
                self.progress.print(format!(
                    "migrated {} of {migrations} primaries; longest write pause of the last {PROGRESS_EVERY}: {worst:.0} ms",
                    turn + 1
                ));
            }
        }
        Ok(Moves { moved, during, took: began.elapsed() })
    }

    async fn inject_faults(&mut self, history: &History) -> Result<(FaultImpact, FaultImpact)> {
        let faults = Faults {
            progress: self.progress,
            cluster: &self.cluster,
            client: &self.client,
            targets: &self.targets,
            records: &self.records,
            history,
            nodes: &self.nodes,
        };
        let killed = faults.kill(self.processes).await?;
        Ok((killed, faults.pause(self.processes).await?))
    }
}
