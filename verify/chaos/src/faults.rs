//! Fault injection. Each fault starts here, and [`Cluster::heal`] undoes it.

mod disks;
mod lasting;
mod members;
mod outage;
mod sidecars;
mod splits;
mod starts;
mod timeout;
mod transfers;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use reqwest::Method;
use ruvector_cluster_protocol::ids::ShardId;
use serde_json::json;

use crate::cluster::{Cluster, ON_SMALL_DISK, SHARDS, retry_until};
use crate::links::Link;
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder, SharedRng};

pub(crate) use outage::{OutageCounts, healthy_map};
pub(crate) use transfers::Harm;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    /// Kill one control node with SIGKILL.
    Kill,
    /// Kill the leader.
    KillLeader,
    /// Kill enough control nodes to lose the quorum.
    KillQuorum,
    /// Kill all control nodes at once.
    KillAll,
    /// Repeatedly kill one control node during startup.
    KillOpening,
    /// Pause one control node with SIGSTOP.
    Pause,
    /// Pause the leader.
    PauseLeader,
    /// Drop all traffic on some directed links.
    Drop,
    /// Delay the traffic on some or all directed links.
    Delay,
    /// Briefly close and refuse connections on some directed links.
    Cut,
    /// Drop either all outgoing or all incoming traffic of one control node.
    OneWay,
    /// Isolate one control node in both directions.
    Isolate,
    /// Let the leader reach only one peer, while all other nodes stay connected.
    Partial,
    /// Fill one control node's disk. Half of the time, also kill and restart the node.
    DiskFull,
    /// Request a leadership transfer.
    Transfer,
    /// Request shard migrations.
    Move,
    /// Raise or lower the failure timeout, or both.
    Timeout,
    /// Add a control node.
    MemberAdded,
    /// Remove the control node that was added.
    MemberRemoved,
    /// Remove a control node, wipe its disk, and let it rejoin.
    MemberReplaced,
    /// Kill a data node. Requires --vector-nodes or --sidecars.
    KillData,
    /// Pause a data node. Requires --vector-nodes or --sidecars.
    PauseData,
    /// Split a shard, and inject another fault meanwhile. Requires --vector-nodes or --sidecars.
    Split,
    /// Request a split, and cancel it. Requires --vector-nodes or --sidecars.
    SplitCancel,
    /// Split a shard, and kill a data node meanwhile. Requires --vector-nodes or --sidecars.
    SplitKillData,
    /// Kill or pause all control nodes for longer than a lease, and check the data nodes meanwhile. Requires --vector-nodes or --sidecars.
    Outage,
    /// Like `outage`, but interrupt shard migrations with it.
    OutageMove,
    /// Like `outage`, but interrupt a split with it.
    OutageSplit,
    /// Like `outage`, but also kill and restart a data node during it.
    OutageKillData,
    /// Like `outage`, but also pause and resume a data node during it.
    OutagePauseData,
    /// Break the link between two data nodes for over 10 s, and check all of them meanwhile. Requires --vector-nodes or --sidecars.
    LinkBroken,
    /// Like `link-broken`, but only in one direction.
    LinkOneWay,
    /// Like `link-broken`, but the link only stalls, as if it lost 30% of its packets.
    LinkLossy,
    /// Like `link-broken`, but the link drops only large packets.
    LinkMtu,
    /// Like `link-broken`, but cut one data node off from all its peers.
    CutOffData,
    /// Block the calls on one data node's files for about 15 s, and check the other nodes meanwhile. Requires --vector-nodes or --sidecars.
    DiskHang,
    /// Make each sync of all data nodes take 3 s for about 15 s, and check that no primary changes. Requires --vector-nodes or --sidecars.
    DisksSlow,
    /// Restart a data node so slowly that it outlasts the down grace, and check that it keeps its copies. Requires --vector-nodes or --sidecars.
    SlowStart,
    /// Damage or cut off the transfer of an index during a move or a repair. Requires --vector-nodes.
    IndexDamage,
    /// Drain a data node, and end the drain when the faults are healed. Requires --sidecars.
    Drain,
    /// Stop a sidecar with SIGTERM. Requires --sidecars.
    StopSidecar,
    /// Start a second sidecar on the files of a running one. Requires --sidecars.
    DuplicateSidecar,
    /// Kill a sidecar's program. Requires --sidecars.
    KillProgram,
    /// Pause a sidecar's program. Requires --sidecars.
    PauseProgram,
    /// Pause a sidecar's program until the sidecar kills it. Requires --sidecars.
    HangProgram,
    /// Pause a sidecar's program, and kill the sidecar. Requires --sidecars.
    OrphanProgram,
    /// Delete some of a program's index directories, and kill it. Requires --sidecars.
    DeleteIndex,
    /// Like `delete-index`, but roll the indexes back to an earlier state.
    RollBackIndex,
    /// Like `delete-index`, but damage the indexes, so that the program can't open them.
    DamageIndex,
}

/// A connected majority must serve within this time, whichever nodes a former leader still reaches.
const SERVES_WITHIN: Duration = Duration::from_secs(20);

impl Kind {
    /// Returns the fault's name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether this is a membership change. Those are not combined with other faults, but inject small ones themselves.
    pub(crate) fn changes_membership(self) -> bool {
        matches!(self, Self::MemberAdded | Self::MemberRemoved | Self::MemberReplaced)
    }

    /// Whether this is a long outage of all control nodes. [`Faults::run_outage`] runs those, without a second fault.
    pub(crate) fn is_outage(self) -> bool {
        matches!(
            self,
            Self::Outage
                | Self::OutageMove
                | Self::OutageSplit
                | Self::OutageKillData
                | Self::OutagePauseData
        )
    }

    /// Whether this breaks links between data nodes. [`Faults::run_lasting`] runs those, without a second fault.
    pub(crate) fn is_lasting(self) -> bool {
        matches!(
            self,
            Self::LinkBroken | Self::LinkOneWay | Self::LinkLossy | Self::LinkMtu | Self::CutOffData
        )
    }

    /// Whether this stalls the disks of data nodes. [`Faults::run_stall`] runs those, without a second fault.
    pub(crate) fn is_stall(self) -> bool {
        matches!(self, Self::DiskHang | Self::DisksSlow)
    }

    /// Whether the fault has to outlast the down grace. Those run without a second fault.
    pub(crate) fn needs_short_grace(self) -> bool {
        matches!(self, Self::SlowStart | Self::IndexDamage)
    }

    /// Whether the fault requests a split.
    pub(crate) fn is_split(self) -> bool {
        matches!(self, Self::Split | Self::SplitCancel | Self::SplitKillData | Self::OutageSplit)
    }

    /// Whether the fault has checks that another fault would break. It can only be the first fault of a period.
    pub(crate) fn needs_healthy_cluster(self) -> bool {
        matches!(self, Self::Drain | Self::StopSidecar | Self::DuplicateSidecar | Self::HangProgram)
    }

    /// Whether the fault runs only with `--sidecars`.
    pub(crate) fn needs_sidecars(self) -> bool {
        matches!(
            self,
            Self::Drain
                | Self::StopSidecar
                | Self::DuplicateSidecar
                | Self::KillProgram
                | Self::PauseProgram
                | Self::HangProgram
                | Self::OrphanProgram
                | Self::DeleteIndex
                | Self::RollBackIndex
                | Self::DamageIndex
        )
    }

    /// Whether the fault requires data nodes that run as processes.
    pub(crate) fn needs_vector_nodes(self) -> bool {
        matches!(self, Self::KillData | Self::PauseData)
            || self.is_outage()
            || self.is_split()
            || self.is_lasting()
            || self.is_stall()
            || self.needs_short_grace()
    }
}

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

    /// Returns all directed links between members.
    fn links(cluster: &Cluster) -> Vec<(usize, usize)> {
        let members = cluster.members();
        let pairs = members.iter().flat_map(|from| members.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    fn some_links(&self, cluster: &Cluster, link: Link) -> bool {
        let links = Self::links(cluster);
        for _ in 0..self.rng.between(1, 3) {
            if let Some((from, to)) = self.rng.pick(&links).cloned() {
                cluster.links.set(from, to, link);
            }
        }
        !links.is_empty()
    }

    fn delay(&self, cluster: &Cluster) -> bool {
        let delay = || Link::Delay(Duration::from_millis(self.rng.between(10, 500)));
        if self.rng.per_mille(500) {
            return self.some_links(cluster, delay());
        }
        for (from, to) in Self::links(cluster) {
            cluster.links.set(from, to, delay());
        }
        true
    }

    async fn cut(&self, cluster: &Cluster) -> bool {
        for _ in 0..self.rng.between(1, 5) {
            self.some_links(cluster, Link::Cut);
            self.rng.wait_ms(10, 500).await;
            if self.rng.per_mille(500) {
                cluster.links.heal();
            }
        }
        true
    }

    fn one_way(&self, cluster: &Cluster) -> bool {
        let Some(node) = self.any(cluster) else { return false };
        let outward = self.rng.per_mille(500);
        for (from, to) in Self::links(cluster) {
            if (if outward { from } else { to }) == node {
                cluster.links.set(from, to, Link::Drop);
            }
        }
        true
    }

    fn isolate(&self, cluster: &Cluster) -> bool {
        let Some(node) = self.any(cluster) else { return false };
        let link = if self.rng.per_mille(500) { Link::Drop } else { Link::Cut };
        for (from, to) in Self::links(cluster) {
            if from == node || to == node {
                cluster.links.set(from, to, link);
            }
        }
        true
    }

    /// Partially partitions the leader, so that it reaches only one other node. With five voters it then has no quorum, and must
    /// not keep that node from voting for another candidate.
    async fn partition_leader(&self, cluster: &Cluster) -> bool {
        let Some(leader) = cluster.leader().await else { return false };
        let others: Vec<usize> = cluster.members().into_iter().filter(|node| *node != leader).collect();
        let Some(reached) = self.rng.pick(&others).copied() else { return false };
        for other in others.iter().filter(|node| **node != reached) {
            cluster.links.set(leader, *other, Link::Drop);
            cluster.links.set(*other, leader, Link::Drop);
        }
        if others.iter().all(|node| cluster.is_up(*node)) {
            let addrs: Vec<String> = others.iter().map(|node| cluster.addr(*node)).collect();
            let request = ApiRequest::get("/v1/cluster");
            let served =
                retry_until(&cluster.api, &addrs, &request, SERVES_WITHIN, |response| response.status == 200)
                    .await;
            if let Err(why) = served {
                cluster.recorder.violation("a connected majority serves requests", why);
            }
        }
        true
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
