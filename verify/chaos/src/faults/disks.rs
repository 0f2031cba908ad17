//! Faults of the data nodes' disks that stay while the cluster is checked.
//!
//! - If one node's disk stalls and each shard has three copies, the other nodes must serve every request that is sent [`GRACE`] or
//!   more after the stall began.
//! - If all disks are slow, no copy is a better primary than another, so no primary may change.
//!
//! Afterwards the cluster must become healthy by itself. The history's checks show that no acknowledged write is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures::future::join_all;
use reqwest::Method;
use ruvector_cluster_faults::stalls::Stall;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{FullShardMap, MapShard, Plan};
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::lasting::{GRACE, serves_batches};
use super::outage::{Baseline, get, healthy_map, shards_of, wait_for_baseline};
use super::{Faults, Kind};
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::dialect::DataClient;
use crate::points::Points;
use crate::probes::{Probe, Probes};
use crate::settings;

const SERVED: &str = "no request at another node fails after a disk has stalled for 10 s";
const STABLE: &str = "no primary changes while all disks are slow";
const RECOVERS: &str = "the cluster becomes healthy by itself after the fault is healed";
/// The range of a fault's duration.
const STALL_MS: (u64, u64) = (14_000, 17_000);
/// The number of in-sync copies from which a shard must tolerate a stalled one.
const TOLERANT_COPIES: usize = 3;
/// The interval between two looks at the primaries. A hand-over and its reversal take longer.
const MAP_INTERVAL: Duration = Duration::from_millis(250);

impl Faults {
    /// Stalls disks, checks the cluster meanwhile, and waits until it has recovered.
    pub(crate) async fn run_stall(
        &mut self,
        cluster: &mut Cluster,
        points: &Points,
        kind: Kind,
    ) -> Result<()> {
        self.wait_for_splits(cluster).await;
        // Balancing that still waits for a cool-down would choose other shards once the in-sync sets change.
        if kind == Kind::DisksSlow && wait_for_baseline(cluster).await.is_some() {
            rebalance(cluster, json!({})).await?;
        }
        let Some(baseline) = wait_for_baseline(cluster).await else { return Ok(()) };
        let known_reasons = health_reasons(cluster).await.map_err(|why| anyhow!(why))?;
        let duration = self.duration_in(STALL_MS);
        let stalled = if kind == Kind::DiskHang {
            self.hang_disk(cluster, points, &baseline, duration).await?
        } else {
            slow_all_disks(cluster, &baseline, duration).await?
        };
        let stalls = cluster.data_nodes()?.stalls()?;
        let took_effect = stalled.iter().any(|node| stalls.has_delayed(node));
        ensure!(took_effect, "{} delayed no call: are the data nodes linked statically?", kind.name());
        *self.counts.entry(kind).or_default() += 1;
        if wait_until_healthy(cluster, &known_reasons).await? {
            cluster.recorder.recovered();
        }
        Ok(())
    }

    /// Stalls the disk of a node that has a copy, checks the other nodes, and heals it. Returns that node.
    async fn hang_disk(
        &mut self,
        cluster: &mut Cluster,
        points: &Points,
        baseline: &Baseline,
        duration: Duration,
    ) -> Result<Vec<String>> {
        let shards = baseline.shards().values();
        let copies: Vec<String> =
            shards.clone().flat_map(|shard| &shard.in_sync).map(ToString::to_string).collect();
        let victim = self.rng.pick(&copies).context("no data node has a copy")?.clone();
        let stalls = [Stall::SlowSyncs, Stall::Syncs, Stall::Data, Stall::Volume];
        let stall = *self.rng.pick(&stalls).expect("the array is not empty");
        let must_serve = shards.clone().all(|shard| shard.in_sync.len() >= TOLERANT_COPIES);
        let led =
            shards.filter(|shard| shard.primary.as_ref().is_some_and(|node| node.as_str() == victim)).count();
        let fault = format!("disk-hang ({stall:?}) of {victim}, with primary roles: {led}");
        // Two copies of each shard remain, so a minimum of 2 must fail no write.
        let min_in_sync = if must_serve { self.rng.between(1, 2) } else { 1 };
        settings::set(cluster, "min_in_sync", json!(min_in_sync)).await;

        let (nodes, client) = (cluster.data_nodes()?, DataClient::new(cluster.config.dialect)?);
        let probes = Probes::start(nodes, &baseline.map, points, &self.rng);
        cluster.log(&fault);
        nodes.stalls()?.begin(&victim, stall)?;
        let (from, until) = (Instant::now() + GRACE, Instant::now() + duration);
        let is_checked = |name: &str| must_serve && name != victim;
        let watch = async |(name, addr): (String, String)| {
            if let Err(why) = serves_batches(&client, &addr, from, until).await
                && is_checked(&name)
            {
                cluster.recorder.violation(SERVED, format!("{fault}: {name}: {why}"));
            }
        };
        let others = nodes.names().into_iter().zip(nodes.addrs()).filter(|(name, _)| *name != victim);
        join_all(others.map(watch)).await;
        tokio::time::sleep_until(until).await;
        // Healing would rescue a request that hangs. The clients' timeout bounds this wait.
        let is_done = |probe: &Probe| !is_checked(&probe.gateway) || probe.has_completed_since(until);
        while !probes.all(is_done) {
            sleep(POLL_INTERVAL).await;
        }

        cluster.heal()?;
        for probe in probes.finish().await?.iter().filter(|probe| is_checked(&probe.gateway)) {
            self.served_with_stalled_disk += probe.served(from, Instant::now());
            if let Some(why) = probe.first_failure(from, Instant::now()) {
                cluster.recorder.violation(SERVED, format!("{fault}: {probe}: {why}"));
            }
        }
        settings::reset_minimum(cluster).await;
        Ok(vec![victim])
    }
}

/// Slows the disks of all data nodes down, watches the primaries, and heals the disks. Returns the nodes.
async fn slow_all_disks(
    cluster: &mut Cluster,
    baseline: &Baseline,
    duration: Duration,
) -> Result<Vec<String>> {
    // One plan may not have finished the balancing.
    let mut watched = baseline.shards().clone();
    for planned in rebalance(cluster, json!({ "dry_run": true })).await?.moves {
        watched.remove(&planned.shard);
    }
    let nodes = cluster.data_nodes()?.names();
    cluster.log(&format!("disks-slow, watching the primaries of {:?}", watched.keys()));
    for node in &nodes {
        cluster.data_nodes()?.stalls()?.begin(node, Stall::SlowSyncs)?;
    }
    watch_primaries(cluster, &mut watched, duration).await?;
    cluster.heal()?;
    // A hand-over that began during the fault may end only now.
    watch_primaries(cluster, &mut watched, baseline.lease).await?;
    Ok(nodes)
}

async fn rebalance(cluster: &Cluster, body: Value) -> Result<Plan> {
    let request = ApiRequest::write(Method::POST, "/v1/rebalance", Some(body));
    let response = cluster
        .retry_until(&request, RECOVERY_TIMEOUT, |response| matches!(response.status, 200 | 202))
        .await;
    Ok(serde_json::from_value(response.map_err(|why| anyhow!(why))?.body)?)
}

/// Records a violation for each of the `watched` shards that gets another primary within `duration`, and removes that shard.
async fn watch_primaries(
    cluster: &Cluster,
    watched: &mut BTreeMap<ShardId, MapShard>,
    duration: Duration,
) -> Result<()> {
    let until = Instant::now() + duration;
    while Instant::now() < until {
        sleep(MAP_INTERVAL).await;
        let map: FullShardMap =
            serde_json::from_value(get(cluster, "/v1/map").await.map_err(|why| anyhow!(why))?)?;
        for (id, now) in shards_of(&map) {
            if let Some(before) = watched.get(&id).filter(|before| before.primary != now.primary) {
                cluster
                    .recorder
                    .violation(STABLE, format!("disks-slow: shard {id} was {before:?}, and is {now:?}"));
                watched.remove(&id);
            }
        }
    }
    Ok(())
}

/// Returns the codes of the reasons in the cluster's health.
pub(super) async fn health_reasons(cluster: &Cluster) -> Result<BTreeSet<String>, String> {
    let health = get(cluster, "/v1/health").await?;
    let reasons = health["reasons"].as_array().ok_or_else(|| format!("health: {health}"))?;
    Ok(reasons.iter().filter_map(|reason| reason["code"].as_str()).map(str::to_owned).collect())
}

/// Waits until all copies are in sync, all data nodes are ready, and health has only the `known_reasons`, such as those about the
/// machine. On a timeout, records a violation and returns false.
pub(super) async fn wait_until_healthy(cluster: &Cluster, known_reasons: &BTreeSet<String>) -> Result<bool> {
    let (client, addrs) = (DataClient::new(cluster.config.dialect)?, cluster.data_nodes()?.addrs());
    let check = async || {
        healthy_map(cluster).await?;
        for addr in &addrs {
            client
                .http
                .get(addr, "/readyz")
                .await
                .map_err(|failure| format!("{addr}: {}", failure.reason))?;
        }
        let reasons = health_reasons(cluster).await?;
        if reasons.is_subset(known_reasons) { Ok(()) } else { Err(format!("health reports {reasons:?}")) }
    };
    let began = Instant::now();
    while let Err(why) = check().await {
        if began.elapsed() > RECOVERY_TIMEOUT {
            cluster.recorder.violation(RECOVERS, format!("after {RECOVERY_TIMEOUT:?}: {why}"));
            return Ok(false);
        }
        sleep(MAP_INTERVAL).await;
    }
    cluster.log("healthy again");
    Ok(true)
}
