//! Checks that each tenant of a partitioned collection sees all of its own points once, and no others.
//!
//! Each round creates a collection with many small tenants and a dominant one. While clients use it, the round splits its shards,
//! moves one, kills primaries, restores the control nodes, and deletes two tenants. Each step waits for the evidence that it took
//! effect, so a run can't pass without those events. After each step, every tenant must be served again.
//!
//! Caveat: no vector is overwritten. The other kinds of run check the order of writes.

mod clients;
mod ledger;
mod round;

use std::cell::RefCell;

use anyhow::{Context, Result};
use futures::future::join_all;
use reqwest::Method;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};
use serde_json::json;
use tokio::time::Instant;

use self::clients::{Clients, Counts};
use self::round::{Round, recover};
use crate::cluster::Cluster;
use crate::config::RunConfig;
use crate::dialect::DIMENSIONS;
use crate::faults::Faults;
use crate::monitor::MonitorStats;
use crate::operator::{back_up, change};
use crate::rounds::DATA_NODES;
use crate::summary::{Steps, Summary};
use crate::vectors::VectorNodes;

/// Low enough that every shard with a part of the dominant tenant has an index.
const INDEX_THRESHOLD: usize = 400;

/// Runs one round after another, until the configured time is up. Always completes the last round.
///
/// # Errors
/// If the cluster does not come up.
pub(crate) async fn run(config: &RunConfig) -> Result<Summary> {
    let recorder = Recorder::new(Trace::to(&config.work.join("trace.log"))?);
    println!("seed {}, files in {}", config.seed, config.work.display());
    let mut cluster = Cluster::prepare(config.clone(), 0, recorder.clone()).await?;
    // No step cuts a link, and a proxy is slow to accept connections on a busy machine.
    cluster.uses_proxies = false;
    let coordinators: Vec<String> = cluster.members().iter().map(|node| cluster.addr(*node)).collect();
    cluster.vectors = Some(VectorNodes::prepare(DATA_NODES, config, &coordinators, &recorder)?);
    recover(&mut cluster).await?;

    let (started, rng) = (Instant::now(), SharedRng::new(config.seed));
    let (counts, mut events) = (RefCell::default(), Steps::new());
    for number in 0_u64.. {
        let ended = run_round(&mut cluster, &format!("tenants-{number}"), &rng, &counts, &mut events).await;
        cluster.check_processes();
        if let Err(error) = ended
            && !recorder.has_violation()
        {
            recorder
                .violation("each step takes effect, and then all tenants are served", format!("{error:#}"));
        }
        if recorder.has_violation() || started.elapsed() >= config.duration {
            break;
        }
    }
    let mut history = recorder.snapshot();
    history.counts.extend(counts.into_inner());
    let (faults, found) = (Faults::new(rng), history.violations.clone());
    let mut summary =
        Summary::of(history, &faults, &MonitorStats::default(), found, Vec::new(), started.elapsed());
    summary.steps = Some(events);
    Ok(summary)
}

async fn run_round(
    cluster: &mut Cluster,
    name: &str,
    rng: &SharedRng,
    counts: &RefCell<Counts>,
    events: &mut Steps,
) -> Result<()> {
    let mut backup = back_up(cluster, "before-the-collection").await?;
    let config = json!({"dimensions": DIMENSIONS, "index_threshold": INDEX_THRESHOLD});
    let request = json!({"name": name, "partition_separator": "/", "num_shards": 2, "config": config});
    let created = change(cluster, Method::POST, "/v1/collections", request).await?;
    recover(cluster).await?;
    let clients = Clients::new(cluster, name, rng.fork(), counts)?;
    clients.fill().await.context("cannot fill the collection")?;
    if rng.per_mille(500) {
        backup = back_up(cluster, "before-the-cuts").await?;
    }

    let load = join_all((0..cluster.config.clients.max(1)).map(|_| clients.run()));
    let mut round = Round { cluster: &mut *cluster, clients: &clients, name, rng: rng.fork(), events };
    tokio::select! {
        ended = round.run(&backup) => ended?,
        // The clients stop only after a violation.
        _ = load => return Ok(()),
    }
    let purge = format!("/v1/collections/@{}?grace_ms=0", created["id"]);
    change(cluster, Method::DELETE, &purge, json!({})).await.map(drop)
}
