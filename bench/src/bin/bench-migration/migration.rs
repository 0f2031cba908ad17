//! The migration benchmark. Under a steady load, it moves primaries one by one, then kills one node and pauses one. It reports the
//! cost of the migrations, and whether any response was wrong.
//!
//! It fails if a request failed while primaries moved, or if anything was lost, stale, duplicated or served under an outdated
//! epoch.

mod faults;
mod history;
mod report;
mod verify;
mod watchers;

use std::time::Duration;

use anyhow::Result;
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::{ProgressLog, format_count};
use ruvector_cluster_witness::requests::Kind;
use tokio::time::Instant;

use crate::Common;
use crate::record::under_old_epochs;
use crate::testbed::{Layout, Moves, Testbed, Tls};
use faults::{FaultImpact, Faults};
use history::History;
use report::Report;
use verify::verify;

/// The number of shards.
const SHARDS: u32 = 8;
/// How long the load runs before the first migration.
const BASELINE: Duration = Duration::from_secs(20);

/// Starts the cluster whose primaries migrate. Balancing is disabled, so that only the benchmark moves shards.
pub(crate) async fn start_testbed<'a>(
    common: &Common,
    processes: &'a mut Processes,
    progress: ProgressLog,
    tls: Tls,
) -> Result<Testbed<'a>> {
    let layout = Layout { shards: Some(SHARDS), vectors: common.vectors, tls };
    let testbed = Testbed::start(processes, progress, layout).await?;
    testbed.cluster.disable_balancing().await?;
    Ok(testbed)
}

/// Runs the whole benchmark.
pub(crate) async fn run(common: &Common, processes: &mut Processes) -> Result<Report> {
    let progress = ProgressLog::start();
    let mut testbed = start_testbed(common, processes, progress, Tls::Off).await?;
    let log = testbed.client.log().clone();
    let folder = common.dirs.work_dir.canonicalize()?;
    let machine = machine::describe(&folder);
    let measure = move || Ok::<_, anyhow::Error>((machine::disk(&folder)?, machine::loopback()?));
    let (disk, loopback) = tokio::task::spawn_blocking(measure).await??;
    let (running, load) = testbed.start_steady_load(common.load).await;
    log.set_activity("no migration in flight");
    let from = Instant::now();
    tokio::time::sleep(BASELINE).await;
    let before = log.samples(from..);
    let Moves { moved, during, took: moving_took } = testbed.move_primaries(common.migrations).await?;
    let until = Instant::now();
    let history = History::begin(&testbed.client);
    let (killed, paused) = inject_faults(&mut testbed, &history).await?;
    running.stop().await?;
    let last = Instant::now();
    progress.print("stopped the load; reading every vector back");
    log.set_activity("reading every vector back");
    let addrs: Vec<String> = testbed.nodes.iter().map(|(_, addr)| addr.clone()).collect();
    let verified = verify(&testbed.client, &testbed.targets, &history, &addrs).await?;
    progress.print(format!("measuring watch latency with {} watchers", format_count(watchers::WATCHERS)));
    let (control, node) = (testbed.cluster.control(), &testbed.nodes[0].0);
    let watched = watchers::measure(control, testbed.processes.coordinators(), node).await?;
    let all = log.samples(..);
    // Requests may fail only between `until` and `last`, while the faults were injected.
    let mut failures = log.failures();
    failures.retain(|failure| failure.sent < until || failure.ended >= last);
    let [stale, wrong_searches] = [Kind::Read, Kind::Search].map(|kind| log.wrong_results(&[kind]));
    Ok(Report {
        machine,
        load,
        moved,
        moving_took,
        before,
        during,
        succeeded: all.len(),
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

async fn inject_faults(testbed: &mut Testbed<'_>, history: &History) -> Result<(FaultImpact, FaultImpact)> {
    let faults = Faults {
        progress: testbed.progress,
        cluster: &testbed.cluster,
        client: &testbed.client,
        targets: &testbed.targets,
        history,
        nodes: &testbed.nodes,
    };
    let killed = faults.kill(testbed.processes).await?;
    Ok((killed, faults.pause(testbed.processes).await?))
}
