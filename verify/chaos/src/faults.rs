//! Fault injection. Each fault starts here, and [`Cluster::heal`] undoes it.

mod disks;
mod kind;
mod lasting;
mod maintenances;
mod members;
mod network;
mod outage;
mod sidecars;
mod slow_nodes;
mod splits;
mod starts;
mod timeout;
mod transfers;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use reqwest::Method;
use ruvector_cluster_faults::links::Link;
use ruvector_cluster_protocol::ids::ShardId;
use serde_json::json;

use crate::cluster::{Cluster, ON_SMALL_DISK, SHARDS};
use ruvector_cluster_witness::{ApiRequest, SharedRng};

pub(crate) use kind::Kind;
pub(crate) use outage::{OutageCounts, healthy_map};
pub(crate) use transfers::Harm;

/// Injects faults and counts those that took effect.
pub(crate) struct Faults {
    rng: SharedRng,
    pub(crate) counts: BTreeMap<Kind, u64>,
    /// Number of processes that were killed and restarted on the same files.
    pub(crate) reopened: u64,
    /// How many of those were killed before they had opened their files.
    pub(crate) killed_opening: u64,
    pub(crate) outages: OutageCounts,
    /// The number of the probes' requests that had to succeed during a lasting fault, and did.
    pub(crate) served_with_broken_links: usize,
    /// The same for a stalled disk.
    pub(crate) served_with_stalled_disk: usize,
    /// The transfers of indexes that a fault has demonstrably hit.
    pub(crate) harmed_transfers: BTreeMap<Harm, u64>,
    /// The node of each `slow-node` so far.
    slowed: Vec<String>,
    /// How many of those the leader has set aside.
    pub(crate) set_aside: u64,
    /// The number of nodes in maintenance that were killed after they had been called safe to stop.
    pub(crate) safe_stops: u64,
    /// The number of completed splits, if the run splits shards.
    pub(crate) cuts: Option<usize>,
    /// The shards that may be migrated, including those that a requested split will create.
    shards: Vec<ShardId>,
    /// The API path of the drain in progress.
    drain: Option<String>,
    /// The failure timeout to set again when the faults are healed.
    usual_timeout_ms: Option<u64>,
    last_key: u64,
}

impl Faults {
    pub(crate) fn new(rng: SharedRng) -> Self {
        let outages = OutageCounts::default();
        Self {
            rng,
            counts: BTreeMap::new(),
            reopened: 0,
            killed_opening: 0,
            outages,
            served_with_broken_links: 0,
            served_with_stalled_disk: 0,
            harmed_transfers: BTreeMap::new(),
            slowed: Vec::new(),
            set_aside: 0,
            safe_stops: 0,
            cuts: None,
            shards: (0..SHARDS).map(ShardId).collect(),
            drain: None,
            usual_timeout_ms: None,
            last_key: 0,
        }
    }

    /// Starts a fault. Returns whether it took effect.
    pub(crate) async fn begin(&mut self, cluster: &mut Cluster, kind: Kind) -> Result<bool> {
        cluster.log(&kind.name());
        let took_effect = match kind {
            Kind::Kill => self.kill(cluster, 1),
            Kind::KillLeader => self.kill_leader(cluster).await,
            Kind::KillQuorum => self.kill(cluster, cluster.members().len().div_ceil(2)),
            Kind::KillAll => self.kill(cluster, cluster.members().len()),
            Kind::KillOpening => self.kill_opening(cluster).await?,
            Kind::Pause => self.any(cluster).inspect(|node| cluster.pause(*node)).is_some(),
            Kind::PauseLeader => cluster.leader().await.inspect(|leader| cluster.pause(*leader)).is_some(),
            Kind::Drop => self.some_links(cluster, Link::Drop),
            Kind::Delay => self.delay(cluster),
            Kind::Cut => self.cut(cluster).await,
            Kind::OneWay => self.one_way(cluster),
            Kind::Isolate => self.isolate(cluster),
            Kind::Partial => self.partition_leader(cluster).await,
            Kind::DiskFull => self.fill_disk(cluster).await?,
            Kind::Transfer => self.transfer(cluster).await,
            Kind::Move => self.move_shards(cluster, &mut Vec::new()).await,
            Kind::Timeout => self.change_timeout(cluster).await,
            Kind::MemberAdded => self.add_member(cluster).await?,
            Kind::MemberRemoved => self.remove_member(cluster).await?,
            Kind::MemberReplaced => self.replace_member(cluster).await?,
            Kind::Split => self.split_any(cluster).await.is_some(),
            Kind::SplitCancel => self.cancel_split(cluster).await.is_some(),
            Kind::SplitKillData => self.split_any(cluster).await.is_some() && self.kill_data(cluster),
            Kind::KillData => self.kill_data(cluster),
            Kind::PauseData => cluster.vectors.as_ref().and_then(|nodes| nodes.pause(&self.rng)).is_some(),
            Kind::Outage
            | Kind::OutageMove
            | Kind::OutageSplit
            | Kind::OutageKillData
            | Kind::OutagePauseData => self.stop_control_nodes(cluster),
            Kind::Drain
            | Kind::StopSidecar
            | Kind::DuplicateSidecar
            | Kind::KillProgram
            | Kind::PauseProgram
            | Kind::HangProgram
            | Kind::OrphanProgram
            | Kind::DeleteIndex
            | Kind::RollBackIndex
            | Kind::DamageIndex => self.fail_sidecar(cluster, kind).await?,
            Kind::LinkBroken
            | Kind::LinkOneWay
            | Kind::LinkLossy
            | Kind::LinkMtu
            | Kind::CutOffData
            | Kind::DiskHang
            | Kind::DisksSlow
            | Kind::SlowStart
            | Kind::SlowNode
            | Kind::Maintenances
            | Kind::IndexDamage => {
                anyhow::bail!("{} cannot be combined with another fault", kind.name())
            }
        };
        if took_effect {
            *self.counts.entry(kind).or_default() += 1;
        }
        Ok(took_effect)
    }

    fn any(&self, cluster: &Cluster) -> Option<usize> {
        let up: Vec<usize> = cluster.members().into_iter().filter(|node| cluster.is_up(*node)).collect();
        self.rng.pick(&up).cloned()
    }

    fn kill(&mut self, cluster: &mut Cluster, count: usize) -> bool {
        let mut killed = 0;
        while killed < count {
            let Some(node) = self.any(cluster) else { break };
            cluster.kill(node);
            killed += 1;
        }
        self.reopened += killed as u64;
        killed > 0
    }

    fn kill_data(&self, cluster: &mut Cluster) -> bool {
        cluster.vectors.as_mut().and_then(|nodes| nodes.kill(&self.rng)).is_some()
    }

    async fn kill_leader(&mut self, cluster: &mut Cluster) -> bool {
        let Some(leader) = cluster.leader().await else { return false };
        cluster.kill(leader);
        self.reopened += 1;
        true
    }

    async fn kill_opening(&mut self, cluster: &mut Cluster) -> Result<bool> {
        let Some(node) = self.any(cluster) else { return Ok(false) };
        for _ in 0..self.rng.between(3, 8) {
            cluster.kill(node);
            cluster.start(node)?;
            self.sleep_into_startup().await;
            self.killed_opening += u64::from(!cluster.has_opened(node));
            self.reopened += 1;
        }
        cluster.kill(node);
        Ok(true)
    }

    /// Sleeps for up to 100 ms, biased toward short times, since a node opens its files within a few milliseconds.
    pub(crate) async fn sleep_into_startup(&self) {
        let step = self.rng.between(0, 100);
        tokio::time::sleep(Duration::from_micros(step * step * 10)).await;
    }

    async fn fill_disk(&mut self, cluster: &mut Cluster) -> Result<bool> {
        let left = self.rng.between(0, 1 << 20);
        if !cluster.disk.as_ref().is_some_and(|disk| disk.fill(left)) {
            return Ok(false);
        }
        if self.rng.per_mille(500) && cluster.is_up(ON_SMALL_DISK) {
            // A full disk only fails the allocation of a log segment, and only a restart triggers one this soon.
            cluster.kill(ON_SMALL_DISK);
            cluster.start(ON_SMALL_DISK)?;
            self.reopened += 1;
            self.rng.wait_ms(0, 3_000).await;
        }
        Ok(true)
    }

    async fn transfer(&self, cluster: &Cluster) -> bool {
        let body = match self.any(cluster).filter(|_| self.rng.per_mille(500)) {
            Some(node) => json!({ "to": cluster.name(node) }),
            None => json!({}),
        };
        let request = ApiRequest::write(Method::POST, "/v1/leader/transfer", Some(body));
        let Some(leader) = cluster.leader().await else { return false };
        cluster.api.send(&cluster.addr(leader), &request).await.is_ok_and(|response| response.status == 200)
    }

    /// Requests a few migrations, and adds their shards to `requested`. Returns whether any request was accepted.
    async fn move_shards(&mut self, cluster: &Cluster, requested: &mut Vec<ShardId>) -> bool {
        let mut moved = false;
        for _ in 0..self.rng.between(1, 4) {
            self.last_key += 1;
            let Some(&shard) = self.rng.pick(&self.shards) else { break };
            requested.push(shard);
            let to = format!("d{}", self.rng.between(1, 4));
            let request =
                ApiRequest::write(Method::POST, "/v1/migrations", Some(json!({ "shard": shard, "to": to })));
            let request = ApiRequest { key: Some(format!("move-{}", self.last_key)), ..request };
            let Some(node) = self.any(cluster) else { break };
            moved |= cluster
                .api
                .send(&cluster.addr(node), &request)
                .await
                .is_ok_and(|response| response.status == 202);
        }
        moved
    }
}
