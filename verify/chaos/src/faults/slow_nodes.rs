//! The fault `slow-node`: a data node is slow until the leader sets it aside, and then another data node or the leader fails.
//!
//! Its shards then have one copy less in sync, so the second fault tests whether they lose a write. The history's checks show that.
//!
//! Caveat: on a busy machine other nodes are slow too, and the leader rightly sets none aside. So the run only counts how often it did.

use std::time::Duration;

use anyhow::{Context, Error, Result};
use rustix::process::Signal;
use ruvector_cluster_faults::slowness::Slowness;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::MapShard;
use ruvector_cluster_witness::HistoryRecorder;
use ruvector_cluster_witness::poll::until_ok;
use serde_json::json;

use super::disks::{health_reasons, wait_until_healthy};
use super::outage::{get, shards_of, wait_for_baseline};
use super::{Faults, Kind};
use crate::cluster::{Cluster, RECOVERY_TIMEOUT};
use crate::points::Points;
use crate::probes::Probes;
use crate::settings;

const NEEDED: &str = "a node is no longer set aside once another copy of its shard has failed";
const READMITTED: &str = "a node that is fast again is readmitted";
/// How long the fault waits for the node to be set aside, which should take about 30 s.
const SET_ASIDE_WITHIN: Duration = Duration::from_secs(50);
/// The limit on the time until a healed node is readmitted. It doubles with each relapse, as the leader's wait does.
const READMITTED_WITHIN: Duration = Duration::from_secs(90);
/// The range of the time for which the second fault stays. It outlasts a lease and an election.
const SECOND_FAULT_MS: (u64, u64) = (3_000, 8_000);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Faults {
    /// Slows a node down, adds a second fault, heals both, and waits until the cluster has recovered.
    pub(crate) async fn run_slow_node(&mut self, cluster: &mut Cluster, points: &Points) -> Result<()> {
        self.wait_for_splits(cluster).await;
        settings::set(cluster, "min_in_sync", json!(self.rng.between(1, 2))).await;
        let Some(baseline) = wait_for_baseline(cluster).await else { return Ok(()) };
        let known_reasons = health_reasons(cluster).await.map_err(Error::msg)?;
        // The nodes and the causes take turns, so that a short run has several causes, and waits for no relapse.
        let relapses = |node: &NodeId| self.slowed.iter().filter(|name| *name == node.as_str()).count();
        let copies = baseline.shards().values().flat_map(|shard| &shard.in_sync);
        let victim = copies.min_by_key(|node| relapses(node)).context("no data node has a copy")?;
        let readmitted_within = READMITTED_WITHIN * (1 << relapses(victim).min(10));
        let turn = (cluster.config.seed % 3) as usize + self.slowed.len();
        let slowness = Slowness::ALL[turn % Slowness::ALL.len()];

        let nodes = cluster.data_nodes()?;
        // The leader judges by the time that primaries wait, so all shards need requests.
        let probes = Probes::start(nodes, &baseline.map, points, &self.rng);
        cluster.log(&format!("slow-node ({slowness:?}) of {victim}"));
        let starvation = nodes.slow_down(nodes.position(victim.as_str())?, slowness)?;
        self.slowed.push(victim.to_string());
        *self.counts.entry(Kind::SlowNode).or_default() += 1;
        let set_aside = until_set_aside_is(true, cluster, victim, SET_ASIDE_WITHIN).await;
        cluster.log(&format!("{victim} is set aside: {set_aside:?}"));
        self.set_aside += u64::from(set_aside.is_ok());

        // Sometimes the second fault hits while the primaries still move away.
        self.rng.wait_ms(0, 4_000).await;
        self.fail_another(cluster, victim).await?;
        drop(starvation);
        cluster.heal()?;
        probes.finish().await?;
        if !cluster.wait_until_serving().await {
            return Ok(());
        }
        if let Err(why) = until_set_aside_is(false, cluster, victim, readmitted_within).await {
            cluster.recorder.violation(READMITTED, format!("after {readmitted_within:?}: {why}"));
        } else if wait_until_healthy(cluster, &known_reasons).await? {
            settings::reset_minimum(cluster).await;
            cluster.recorder.recovered();
        }
        Ok(())
    }

    /// Kills or pauses the leader, or a data node that shares a shard with `slow`.
    async fn fail_another(&mut self, cluster: &mut Cluster, slow: &NodeId) -> Result<()> {
        let kinds = [Kind::KillData, Kind::PauseData, Kind::KillLeader, Kind::PauseLeader];
        let kind = *self.rng.pick(&kinds).expect("the array is not empty");
        if kind.needs_vector_nodes() {
            let map = serde_json::from_value(get(cluster, "/v1/map").await.map_err(Error::msg)?)?;
            let shards = shards_of(&map);
            let shared = shards.values().filter(|shard| has_copy(shard, slow));
            let others: Vec<_> =
                shared.flat_map(|shard| &shard.in_sync).filter(|node| *node != slow).collect();
            let Some(other) = self.rng.pick(&others) else { return Ok(()) };
            cluster.log(&format!("{} of {other}", kind.name()));
            let (recorder, nodes) = (cluster.recorder.clone(), cluster.data_nodes_mut()?);
            let at = nodes.position(other.as_str())?;
            if kind == Kind::KillData {
                // A check of all nodes could reap the one that is being starved.
                nodes.process(at).check(&recorder);
                nodes.kill_at(at);
            } else {
                nodes.process(at).signal(Signal::STOP);
            }
            *self.counts.entry(kind).or_default() += 1;
            if let Err(why) = until_set_aside_is(false, cluster, slow, RECOVERY_TIMEOUT).await {
                cluster.recorder.violation(NEEDED, format!("{} of {other}: {why}", kind.name()));
            }
        } else {
            self.begin(cluster, kind).await?;
        }
        tokio::time::sleep(self.duration_in(SECOND_FAULT_MS)).await;
        Ok(())
    }
}

fn has_copy(shard: &MapShard, node: &NodeId) -> bool {
    shard.primary.as_ref() == Some(node) || shard.replicas.contains(node)
}

async fn until_set_aside_is(
    wanted: bool,
    cluster: &Cluster,
    node: &NodeId,
    timeout: Duration,
) -> Result<(), String> {
    let is_as_wanted = async || {
        let slow = get(cluster, &format!("/v1/nodes/{node}")).await?["slow"].take();
        if (slow["set_aside"] == true) == wanted { Ok(()) } else { Err(format!("{node} has slow={slow}")) }
    };
    until_ok(timeout, POLL_INTERVAL, is_as_wanted).await
}
