//! Long outages of all control nodes, alone or together with a fault of a data node.
//!
//! An outage waits until the shard map is stable, starts the probes, and kills or pauses every control node. It then runs its
//! phases, heals the cluster, and checks the probes' requests against [`Expectations`]. The check comes last, because only the
//! event log shows whether the coordinator began to migrate a shard just before the outage.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_protocol::ids::{Revision, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::{ClusterView, Event, FullShardMap, MapShard};
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::sidecars::check_ready;
use super::{Faults, Kind};
use crate::cluster::Cluster;
use crate::config::WithoutQuorum;
use crate::dialect::Dialect;
use crate::expectations::{DataPlane, Expectations, Expected, Phase};
use crate::points::Points;
use crate::probes::{Probe, Probes};
use crate::settings;
use crate::vectors::VectorNodes;

/// The timeout for conditions that a cluster without faults meets quickly, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a phase waits for a probe to be served. Longer than the 10 s for which a data node holds a request.
const SERVED_WITHIN: Duration = Duration::from_secs(15);
/// Added to the end of a lease, and to the start of a data node's fault. Longer than the 100 ms for which a primary may read
/// under a failed replica's promise.
const MARGIN: Duration = Duration::from_millis(300);
/// The range of a phase's duration. At least one pause of a probe.
const PHASE_MS: (u64, u64) = (700, 2_000);
/// The same for a long phase, which outlasts the 10 s deadline of a request and the data nodes' retry back-offs.
const LONG_PHASE_MS: (u64, u64) = (12_000, 30_000);
/// A run has long phases only while this much of its time remains.
const LONG_PHASE_NEEDS: Duration = Duration::from_secs(60);
/// A bound on the number of revisions that may have been committed, but not acknowledged to a client, when an outage begins.
const UNACKNOWLEDGED: u64 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The statistics of a run's outages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OutageCounts {
    pub(crate) total: u64,
    /// Number of outages with `without_quorum=serve`.
    pub(crate) serving: u64,
    /// Number of the probes' requests that were sent after the leases had expired, and succeeded before the control nodes returned.
    pub(crate) served: usize,
}

/// The state of a cluster whose copies are all in sync, and whose shard map has been stable for a lease.
pub(super) struct Baseline {
    expectations: Expectations,
    pub(super) map: CompactMap,
    /// The revision at which the stable period ended.
    revision: Revision,
    pub(super) lease: Duration,
}

impl Baseline {
    pub(super) fn shards(&self) -> &BTreeMap<ShardId, MapShard> {
        &self.expectations.shards
    }
}

/// An outage in progress.
struct Outage {
    baseline: Baseline,
    probes: Probes,
    /// When the last control node stopped.
    began: Instant,
    phases: Vec<Phase>,
}

impl Faults {
    /// Runs an outage of `kind`, heals it, and records its violations. `remaining` is the time until the end of the run.
    pub(crate) async fn run_outage(
        &mut self,
        cluster: &mut Cluster,
        points: &Points,
        kind: Kind,
        remaining: Duration,
    ) -> Result<()> {
        if cluster.config.without_quorum.is_none() {
            let value = if self.rng.per_mille(250) { WithoutQuorum::Stop } else { WithoutQuorum::Serve };
            settings::write(cluster, value).await;
        }
        self.wait_for_splits(cluster).await;
        let Some(mut baseline) = wait_for_baseline(cluster).await else { return Ok(()) };
        let probes = Probes::start(cluster.data_nodes()?, &baseline.map, points, &self.rng);
        if kind == Kind::OutageMove {
            self.move_shards(cluster, &mut baseline.expectations.changing).await;
            self.rng.wait_ms(0, 300).await;
        }
        if kind == Kind::OutageSplit
            && let Some(shard) = self.pick_divisible(&baseline.map, probes.shards.iter().copied())
        {
            baseline.expectations.changing.push(shard);
            self.split(cluster, &baseline.map, shard).await;
        }
        self.begin(cluster, kind).await?;
        let mut outage = Outage { baseline, probes, began: Instant::now(), phases: Vec::new() };
        let is_long = remaining >= LONG_PHASE_NEEDS && self.rng.per_mille(150);
        let length = self.duration_in(if is_long { LONG_PHASE_MS } else { PHASE_MS });
        if matches!(kind, Kind::OutageKillData | Kind::OutagePauseData) {
            self.fail_data_node(cluster, &mut outage, kind, length).await?;
        } else {
            outage.observe(DataPlane::Intact, outage.began, Some(outage.leases_end()), length).await;
        }

        // Timestamps can't separate the events before the outage from later ones, since log time stops with the control nodes.
        let last_before = cluster.recorder.acknowledged().max(outage.baseline.revision.0) + UNACKNOWLEDGED;
        let returned = Instant::now();
        cluster.heal()?;
        if !cluster.wait_until_serving().await {
            return outage.probes.finish().await.map(drop);
        }
        if kind == Kind::Outage {
            // A leader that missed the data nodes' return would declare them down after the failure timeout, 5/4 of a lease.
            outage.observe(DataPlane::Intact, outage.began, None, outage.baseline.lease * 3 / 2).await;
        }
        outage.check_events(cluster, kind, Revision(last_before)).await;
        self.check_outage(cluster, outage, returned).await?;
        cluster.recorder.recovered();
        Ok(())
    }

    /// Kills all control nodes, or pauses them all.
    pub(super) fn stop_control_nodes(&mut self, cluster: &mut Cluster) -> bool {
        if self.rng.per_mille(500) {
            return self.kill(cluster, cluster.members().len());
        }
        cluster.members().into_iter().for_each(|node| cluster.pause(node));
        true
    }

    /// Kills or pauses a data node, before or just after the leases expire. Brings it back while the outage still lasts.
    async fn fail_data_node(
        &self,
        cluster: &mut Cluster,
        outage: &mut Outage,
        kind: Kind,
        length: Duration,
    ) -> Result<()> {
        self.rng.wait_ms(0, u64::try_from((outage.baseline.lease + MARGIN).as_millis())?).await;
        let (nodes, is_kill) = (cluster.data_nodes_mut()?, kind == Kind::OutageKillData);
        let victim = if is_kill { nodes.kill(&self.rng) } else { nodes.pause(&self.rng) };
        let victim = victim.context("no data node is running")?;
        let fenced_from = outage.leases_end().max(Instant::now() + MARGIN);
        outage.observe(DataPlane::Without(victim.clone()), outage.began, Some(fenced_from), length).await;

        cluster.log(&format!("bring back {victim} during the outage"));
        let healed = Instant::now();
        cluster.data_nodes_mut()?.heal()?;
        let data_plane = if is_kill { DataPlane::Restarted(victim) } else { DataPlane::Intact };
        // Requests may still fail until the node has opened its copies and its primaries have reconnected.
        outage.wait_until_served(&data_plane, healed).await;
        outage.observe(data_plane, Instant::now(), Some(healed), self.duration_in(PHASE_MS)).await;
        Ok(())
    }

    /// Stops the probes, counts their requests, and records the violations of all phases.
    async fn check_outage(&mut self, cluster: &Cluster, outage: Outage, returned: Instant) -> Result<()> {
        let leases_end = outage.leases_end();
        let Outage { baseline: Baseline { expectations, .. }, probes, phases, .. } = outage;
        let probes = probes.finish().await?;
        let served: usize = probes.iter().map(|probe| probe.served(leases_end, returned)).sum();
        cluster.log(&format!("requests served without a lease: {served}"));
        self.outages.total += 1;
        self.outages.serving += u64::from(expectations.setting == Some(WithoutQuorum::Serve));
        self.outages.served += served;
        for violation in phases.iter().flat_map(|phase| expectations.check(phase, &probes)) {
            cluster.recorder.violation(violation.rule, violation.detail);
        }
        Ok(())
    }

    pub(super) fn duration_in(&self, (low_ms, high_ms): (u64, u64)) -> Duration {
        Duration::from_millis(self.rng.between(low_ms, high_ms))
    }
}

impl Outage {
    /// Returns a time at which every lease has expired.
    fn leases_end(&self) -> Instant {
        self.began + self.baseline.lease + MARGIN
    }

    /// Runs a [`Phase`]. It lasts for `length` after `fenced_from`, and then until the probes have been served once more.
    async fn observe(
        &mut self,
        data_plane: DataPlane,
        start: Instant,
        fenced_from: Option<Instant>,
        length: Duration,
    ) {
        if let Some(fenced_from) = fenced_from {
            sleep_until(fenced_from).await;
        }
        sleep(length).await;
        let progress_from = Instant::now();
        self.wait_until_served(&data_plane, progress_from).await;
        self.phases.push(Phase { data_plane, start, fenced_from, progress_from, end: Instant::now() });
    }

    /// Waits until each probe that must be served has had a success since `from`. The later check reports a timeout.
    async fn wait_until_served(&self, data_plane: &DataPlane, from: Instant) {
        let is_done = |probe: &Probe| {
            self.baseline.expectations.of(probe, data_plane) != Some(Expected::Served)
                || probe.served(from, Instant::now()) > 0
        };
        while !self.probes.all(is_done) && from.elapsed() < SERVED_WITHIN {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the event log. Exempts the shards that were migrating up to the revision `last_before`. Records a violation for each
    /// failover after an outage without other faults.
    async fn check_events(&mut self, cluster: &Cluster, kind: Kind, last_before: Revision) {
        let path = format!("/v1/events?kind=migration,failover&since={}", self.baseline.revision);
        let events = get(cluster, &path).await.and_then(|mut body| {
            serde_json::from_value::<Vec<Event>>(body["events"].take())
                .map_err(|e| format!("GET {path}: {e}"))
        });
        let events = match events {
            Ok(events) => events,
            Err(why) => return cluster.recorder.violation("the event log is readable after an outage", why),
        };
        for event in events {
            if event.kind == "failover" && kind == Kind::Outage {
                let rule = "an outage of the control nodes causes no failover";
                cluster.recorder.violation(rule, format!("{event:?}"));
            } else if event.migration.is_some() && event.revision <= last_before {
                cluster.log(&format!("the outage may have interrupted a migration: {event:?}"));
                self.baseline.expectations.changing.extend(event.shard);
            }
        }
    }
}

/// Waits until the data nodes have recovered from earlier faults. On a timeout, records a violation and returns `None`.
pub(super) async fn wait_for_baseline(cluster: &Cluster) -> Option<Baseline> {
    let started = Instant::now();
    while !cluster.recorder.has_violation() {
        match baseline(cluster).await {
            Ok(baseline) => return Some(baseline),
            Err(why) if started.elapsed() > TIMEOUT => {
                cluster.recorder.violation("the shard map becomes stable after faults are healed", why);
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
    None
}

/// Watches the cluster for one lease. In that time, every live data node learns the current assignments and settings.
async fn baseline(cluster: &Cluster) -> Result<Baseline, String> {
    let view: ClusterView =
        serde_json::from_value(get(cluster, "/v1/cluster").await?).map_err(|e| e.to_string())?;
    let (lease, setting) = (Duration::from_millis(view.lease_ms), settings::read(cluster).await?);
    if cluster.config.dialect == Dialect::Sidecar {
        for addr in cluster.vectors.iter().flat_map(VectorNodes::addrs) {
            check_ready(&addr).await?;
        }
    }
    let before = healthy_map(cluster).await?;
    sleep(lease).await;
    let after = healthy_map(cluster).await?;
    if before.map.shards != after.map.shards || before.split_off != after.split_off {
        return Err(format!(
            "the shard map changed between revisions {} and {}",
            before.map.revision, after.map.revision
        ));
    }
    let other_build = cluster.vectors.iter().flat_map(VectorNodes::of_other_build).collect();
    let expectations = Expectations { setting, shards: shards_of(&after), changing: Vec::new(), other_build };
    Ok(Baseline { expectations, revision: after.map.revision, map: CompactMap::from_full(after), lease })
}

/// Returns the shards of the collection `default`, including the split-off ones.
pub(super) fn shards_of(full: &FullShardMap) -> BTreeMap<ShardId, MapShard> {
    let split_off = full.split_off.iter().map(|off| (off.id, off.shard.clone()));
    (0..).map(ShardId).zip(full.map.shards.clone()).chain(split_off).collect()
}

/// Returns the shard map, provided that all data nodes are alive, all copies are in sync, and no migration is active.
pub(crate) async fn healthy_map(cluster: &Cluster) -> Result<FullShardMap, String> {
    let full: FullShardMap =
        serde_json::from_value(get(cluster, "/v1/map").await?).map_err(|e| e.to_string())?;
    let health = get(cluster, "/v1/health").await?;
    let are_alive = health["healthy_nodes"] == health["total_nodes"];
    let named: usize = full.collections.iter().map(|one| one.shards.len() + one.split_off.len()).sum();
    if !are_alive || health["shards"]["active"] != full.map.shards.len() + full.split_off.len() + named {
        return Err(format!("health: {health}"));
    }
    let active = get(cluster, "/v1/migrations?active=true").await?;
    if !active["migrations"].as_array().is_some_and(Vec::is_empty) {
        return Err(format!("active migrations: {active}"));
    }
    Ok(full)
}

pub(super) async fn get(cluster: &Cluster, path: &str) -> Result<Value, String> {
    Ok(cluster.retry_until(&ApiRequest::get(path), TIMEOUT, |response| response.status == 200).await?.body)
}
