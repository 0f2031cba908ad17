//! Checks that attached servers never hold a writable shard together, and lose no acknowledged write.
//!
//! Four servers run `attached_server.py`, each beside a `ruvector-sidecar attach`. A round injects every fault once, in a random
//! order, and each fault waits for the evidence that it took effect. After each, the cluster must become healthy and serve all
//! shards. Clients check each read at once, and the servers' traces are audited at the end.
//!
//! Caveat: no link or disk fails, and the servers' own traffic has no TLS.

mod audit;
mod clients;
mod faults;
mod servers;
mod service;

use anyhow::{Context, Result};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};
use tokio::time::Instant;

use self::clients::Clients;
use self::faults::Injector;
use self::servers::Servers;
use crate::cluster::Cluster;
use crate::config::RunConfig;
use crate::faults::Faults;
use crate::monitor::MonitorStats;
use crate::summary::{Steps, Summary};

/// Parses the value of `--attached`.
pub(crate) fn parse_storage(name: &str) -> Result<AttachedStorage, &'static str> {
    let storage = AttachedStorage::ALL.into_iter().find(|storage| storage.as_str() == name);
    storage.ok_or("expected shared, local or read-only")
}

/// Injects faults until the configured time is up. Always completes the first round.
///
/// # Errors
/// If the cluster does not come up, or a trace can't be read.
pub(crate) async fn run(config: &RunConfig, storage: AttachedStorage) -> Result<Summary> {
    let recorder = Recorder::new(Trace::to(&config.work.join("trace.log"))?);
    println!("seed {}, files in {}", config.seed, config.work.display());
    let mut cluster = Cluster::prepare(config.clone(), 0, recorder.clone()).await?;
    // No fault cuts a link, and a proxy is slow to accept connections on a busy machine.
    cluster.uses_proxies = false;
    let copies = if storage == AttachedStorage::ReadOnly { 2 } else { 1 };
    cluster.config.flags.push(format!("--replication-factor={copies}"));
    let (servers, rng) = (Servers::prepare(&cluster, storage)?, SharedRng::new(config.seed));
    let clients = Clients::new(&servers.addrs(), storage, recorder.clone());
    let mut injector = Injector { cluster, servers, clients, storage, rng: rng.fork(), steps: Steps::new() };
    injector.recover().await.context("the cluster did not come up")?;

    let (started, workload) = (Instant::now(), injector.clients.start(&rng));
    let ended = injector.run_until(started + config.duration).await;
    workload.stop().await?;
    if let Err(error) = ended
        && !recorder.has_violation()
    {
        recorder.violation("each fault takes effect, and then all shards are served", format!("{error:#}"));
    }
    injector.cluster.check_processes();
    let report = audit::audit(storage, &injector.servers.stop_and_read_traces()?);
    for violation in report.violations {
        recorder.violation(violation.rule, violation.detail);
    }

    let mut history = recorder.snapshot();
    history.counts.extend(injector.clients.counts());
    let (faults, found) = (Faults::new(rng), history.violations.clone());
    let mut summary =
        Summary::of(history, &faults, &MonitorStats::default(), found, Vec::new(), started.elapsed());
    summary.steps = Some(injector.steps);
    summary.audited = report.totals;
    Ok(summary)
}
