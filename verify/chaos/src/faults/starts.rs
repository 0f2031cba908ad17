//! The fault `slow-start`: a data node restarts, and needs longer than the down grace to open its copies.
//!
//! Each read of its copies' files is delayed, so it keeps making progress. The leader must rebuild none of its copies.

use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use ruvector_cluster_faults::stalls::Stall;
use ruvector_cluster_protocol::wire::{Migration, MigrationKind};
use ruvector_cluster_witness::HistoryRecorder;
use ruvector_cluster_witness::poll::until_ok;
use tokio::time::sleep;

use super::outage::{get, healthy_map, wait_for_baseline};
use super::{Faults, Kind};
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::settings::SHORT_DOWN_GRACE;

const KEPT: &str = "no copy of a starting node is rebuilt while it makes progress";
const RETURNS: &str = "all copies are in sync after a slow start";
/// A part of the reason that the planner gives for a rebuild.
const DOWN_REASON: &str = "down for longer than the grace period";
/// How long the start lasts beyond the down grace. The leader plans a rebuild within this time.
const OVERRUN: Duration = Duration::from_secs(3);

impl Faults {
    /// Kills or stops a data node, starts it slowly, and waits until it has caught up.
    pub(crate) async fn run_slow_start(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.wait_for_splits(cluster).await;
        let Some(baseline) = wait_for_baseline(cluster).await else { return Ok(()) };
        let copies: Vec<_> = baseline.shards().values().flat_map(|shard| &shard.in_sync).collect();
        let victim = *self.rng.pick(&copies).context("no data node has a copy")?;
        // A graceful stop gets a longer grace, so a kill tests more.
        let (name, is_graceful) = (victim.as_str(), self.rng.per_mille(250));
        cluster.log(&format!("slow-start of {name}, after a graceful stop: {is_graceful}"));

        let nodes = cluster.data_nodes_mut()?;
        let at = nodes.position(name)?;
        nodes.check();
        if is_graceful {
            nodes.process(at).terminate().await?;
        } else {
            nodes.kill_at(at);
        }
        nodes.stalls()?.begin(name, Stall::SlowOpening)?;
        nodes.start(at)?;
        let is_down = async || {
            let node = get(cluster, &format!("/v1/nodes/{name}")).await?;
            if node["status"] == "down" { Ok(()) } else { Err(format!("slow-start was too fast: {node}")) }
        };
        until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, &is_down).await.map_err(Error::msg)?;
        // Balancing may move the node's copies while it counts as alive.
        let last_before = migrations(cluster).await?.iter().map(|migration| migration.id).max();
        sleep(SHORT_DOWN_GRACE + OVERRUN).await;
        let during = migrations(cluster).await?;
        is_down().await.map_err(Error::msg)?;
        let took_effect = cluster.data_nodes()?.stalls()?.has_delayed(name);
        ensure!(took_effect, "slow-start delayed no call: are the data nodes linked statically?");
        *self.counts.entry(Kind::SlowStart).or_default() += 1;

        for migration in during.iter().filter(|migration| Some(migration.id) > last_before) {
            let is_rebuild = match migration.kind {
                MigrationKind::Add => true,
                MigrationKind::Move | MigrationKind::Remove => migration.from.as_ref() == Some(victim),
                MigrationKind::Promote => false,
            };
            if is_rebuild {
                cluster.recorder.violation(KEPT, format!("{name} was starting: {migration:?}"));
            }
        }
        cluster.heal()?;
        match until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || healthy_map(cluster).await).await {
            Ok(_) => cluster.recorder.recovered(),
            Err(why) => cluster.recorder.violation(RETURNS, why),
        }
        // The leader must also wait between the node's last report and its first heartbeat. Balancing may have resumed by now.
        let last_during = during.iter().map(|migration| migration.id).max();
        for migration in
            migrations(cluster).await?.iter().filter(|migration| Some(migration.id) > last_during)
        {
            if migration.from.as_ref() == Some(victim) && migration.reason.contains(DOWN_REASON) {
                cluster.recorder.violation(KEPT, format!("{name} was ending its start: {migration:?}"));
            }
        }
        Ok(())
    }
}

/// Returns the active migrations, and the ended ones that the cluster retains.
async fn migrations(cluster: &Cluster) -> Result<Vec<Migration>> {
    let mut page = get(cluster, "/v1/migrations?limit=1000").await.map_err(Error::msg)?;
    Ok(serde_json::from_value(page["migrations"].take())?)
}
