//! The final phase of some runs: all control nodes lose their disks, and a backup that is older than the data is restored.
//!
//! Most of these runs restore up to three times: the same backup again, a newer one, or an older one after a newer one. Some
//! restored clusters are destroyed before they are resumed, and data nodes restart in between. In many runs a client
//! keeps working meanwhile, and no write that the old primaries acknowledge may be lost.
//!
//! In runs with splits, a backup may have a split in progress, and lacks later cuts. The control nodes may be lost just
//! after they have committed a cut, which some data nodes then make late or never.
//!
//! In runs with collections, the first backup lacks a collection and its alias, which the data nodes must bring back.
//!
//! In half of the runs, the control nodes first bootstrap a different cluster, as they do when started on empty disks. The data
//! nodes still hold the old cluster's copies. They must reject the new cluster, and keep their copies until the backup is
//! restored.
//!
//! That other cluster has its own recorder, reference state and monitor, since its terms, indices and revisions start over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use ruvector_cluster::unstable::backup::read_from;
use ruvector_cluster_data_node::replica::memory::MemoryCopy;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{LAST_CLIENT, Run, repair};
use crate::cluster::Cluster;
use crate::control::World;
use crate::data::client::DataClient;
use crate::monitor::Monitor;
use crate::record::Recorder;
use crate::reference::Reference;
use ruvector_cluster_check::consensus;
use ruvector_cluster_witness::{ApiRequest, ApiResponse, HistoryRecorder};

/// After this long without control nodes and clients, no write is in flight between data nodes, so copies no longer change.
const COPIES_REST: Duration = Duration::from_secs(5);
/// How long the data nodes keep contacting the other cluster: once before some of them restart, and again after its health lists
/// them all.
const ASKS_ON: Duration = Duration::from_secs(3);
/// A new client fetches its first map within this time.
const FETCHES_MAP: Duration = Duration::from_millis(200);
/// The wall-clock time at which the restores begin, in microseconds since the Unix epoch.
const RESTORES_BEGIN_US: u64 = 1_800_000_000_000_000;
/// The rule that is violated if another cluster gets access to the copies.
const APART: &str = "another-cluster";

/// The readable copies of each data node.
type Held = BTreeMap<NodeId, BTreeMap<ShardId, MemoryCopy>>;

impl Run {
    /// Destroys the control nodes and restores them from a backup that predates some data writes.
    pub(super) async fn restore(&mut self, bound: Duration) {
        match self.restore_repeatedly(bound).await {
            // Read back only now, since that also writes metadata, which another restore would undo.
            Ok(()) => self.read_back(bound).await,
            Err(why) => self.stuck(&why).await,
        }
    }

    async fn restore_repeatedly(&mut self, bound: Duration) -> Result<(), String> {
        let (began, rng) = (Instant::now(), self.world().rng.fork());
        let mut backups = vec![self.back_up().await?];
        self.write_more().await;
        if self.world().plan.has_collections() {
            self.fill_collection(bound).await?;
        }
        if self.world().plan.founds_another() {
            self.found_another(bound).await;
        }
        let mut is_serving = !self.world().plan.founds_another();
        for more in (0..self.world().plan.restore_count()).rev() {
            let backup = &backups[rng.bits() as usize % backups.len()];
            let now_us = RESTORES_BEGIN_US + u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
            let client = self.world().plan.works_during_restores().then(|| self.start_client(3));
            // The monitor must not run here, since the control nodes may be those of the other cluster.
            sleep(FETCHES_MAP).await;
            if is_serving && self.world().plan.splits() && rng.per_mille(700) {
                self.begin_stalled_cut().await;
            }
            self.lose_and_restore(backup, now_us).await?;
            let is_resumed = more == 0 || rng.per_mille(700);
            is_serving = is_resumed;
            if is_resumed {
                self.resume(bound).await?;
            } else {
                self.watching(sleep(ASKS_ON)).await;
            }
            if let Some(client) = client {
                self.watching(client.stop()).await;
            }
            self.restored += 1;
            if more > 0 && rng.per_mille(600) {
                backups.push(self.back_up().await?);
            }
            if more > 0 && is_resumed {
                self.write_more().await;
            }
            if more > 0 && rng.per_mille(500) {
                restart_holders(&self.cluster);
            }
        }
        if self.world().plan.has_collections() {
            self.check_collections(bound, true).await?;
        }
        Ok(())
    }

    /// Commits a cut that stalls on some data nodes. Returns before all of them need have learned of it.
    async fn begin_stalled_cut(&mut self) {
        let (faults, rng) = (self.faults.clone(), self.world().rng.clone());
        drop(tokio::spawn(async move { faults.stall_divisions().await }));
        self.watching(self.faults.clone().commit_cut()).await;
        self.watching(rng.wait_ms(0, 10)).await;
    }

    async fn back_up(&mut self) -> Result<Bytes, String> {
        if self.world().plan.splits() && self.world().rng.per_mille(300) {
            self.watching(self.faults.clone().request_split()).await;
        }
        let cluster = self.cluster.clone();
        let taking = async move {
            let fine = |reply: &ApiResponse| reply.status == 200;
            cluster.insist(&ApiRequest::get("/v1/snapshot"), 50, fine).await
        };
        Ok(self.watching(taking).await.ok_or("no backup could be saved")?.bytes)
    }

    async fn lose_and_restore(&mut self, backup: &[u8], now_us: u64) -> Result<(), String> {
        let backup =
            read_from("the backup", backup).map_err(|error| format!("a backup is damaged: {error:?}"))?;
        self.world().trace.note(&["a backup is restored"]);
        let nodes = self.cluster.renew_control();
        let first = nodes.first().ok_or("there is no control node")?;
        let restored = self.watching(first.restore(backup, now_us)).await;
        restored.map_err(|why| format!("a backup was not restored: {why}"))?;
        nodes.iter().for_each(|node| node.start());
        Ok(())
    }

    async fn resume(&mut self, bound: Duration) -> Result<(), String> {
        let cluster = self.cluster.clone();
        let resuming = timeout(bound, async move {
            let ask = |body| ApiRequest::write(Method::POST, "/v1/cluster/resume", Some(body));
            let mut without: Vec<NodeId> = Vec::new();
            while cluster
                .insist(&ask(json!({ "without": without })), 10, |reply| reply.status == 200)
                .await
                .is_none()
            {
                // A disk that was replaced after the backup may still be empty. The operator knows that the old one is gone.
                let trial = cluster
                    .operate(&ask(json!({"dry_run": true})))
                    .await
                    .map(|reply| reply.body)
                    .unwrap_or_default();
                let refusals = trial["refusals"].as_array().into_iter().flatten();
                let wrong = refusals.filter(|finding| finding["code"] == "wrong_disks");
                let nodes = wrong.flat_map(|finding| finding["nodes"].as_array().into_iter().flatten());
                let nodes: Vec<NodeId> = nodes.filter_map(|node| NodeId::new(node.as_str()?).ok()).collect();
                if nodes != without {
                    cluster.restart_old_nodes(&nodes);
                }
                without = nodes;
            }
            repair(cluster).await;
        });
        self.watching(resuming).await.map_err(|_| "a restored cluster did not become healthy".to_owned())
    }

    /// Starts a client of the shared keys. `index` is below 10, and tells apart the clients between two restores.
    fn start_client(&self, index: u32) -> DataClient {
        let number = LAST_CLIENT + index + 10 * u32::try_from(self.restored).unwrap_or(0);
        let shared = self.keys.iter().filter(|key| key.owner.is_none()).cloned().collect();
        DataClient::start(number, &self.data, shared, self.world().rng.fork())
    }

    /// Writes data, and makes cuts, that are newer than the backups.
    async fn write_more(&mut self) {
        let client = self.start_client(2);
        if self.world().plan.splits() {
            for _ in 0..self.world().rng.between(1, 3) {
                self.watching(self.faults.clone().commit_cut()).await;
            }
        }
        self.watching(tokio::time::sleep(Duration::from_secs(2))).await;
        self.watching(client.stop()).await;
    }

    /// Bootstraps a different cluster on empty disks at the old addresses, and checks that it gets none of the copies.
    async fn found_another(&mut self, bound: Duration) {
        let world = self.world().clone();
        world.trace.note(&["another cluster is founded"]);
        let recorder = Recorder::default();
        let other = World { recorder: recorder.clone(), reference: Reference::default(), ..world.clone() };
        let nodes = self.cluster.renew_founders(&other);
        let monitor = std::mem::replace(&mut self.monitor, Monitor::new(other));
        self.watching(sleep(COPIES_REST)).await;
        let before = held(&self.cluster);

        nodes.iter().for_each(|node| node.start());
        self.watching(sleep(ASKS_ON)).await;
        restart_holders(&self.cluster);
        let naming = timeout(bound, all_are_named(self.cluster.clone()));
        if self.watching(naming).await.is_err() {
            self.stuck("another cluster's health does not name the data nodes that it refuses").await;
        }
        self.watching(sleep(ASKS_ON)).await;

        for detail in changed(&before, &held(&self.cluster)) {
            world.recorder.violation(APART, detail);
        }
        let taken_in = self.cluster.newest_state().map_or(0, |state| state.nodes().count());
        if taken_in > 0 {
            world.recorder.violation(APART, format!("it accepted {taken_in} data nodes"));
        }
        self.monitor = monitor;
        let seen = recorder.take();
        for violation in seen.violations.into_iter().chain(consensus::check(&seen.nodes)) {
            world.recorder.violation(violation.rule, violation.detail);
        }
    }
}

fn held(cluster: &Cluster) -> Held {
    let of = |at| cluster.with_data(at, |node| (node.machine().node.clone(), node.machine().disk.copies()));
    (0..cluster.data_nodes()).filter_map(of).collect()
}

/// Describes each copy in `before` that has changed or vanished.
fn changed(before: &Held, now: &Held) -> Vec<String> {
    let mut changed = Vec::new();
    for (node, copies) in before {
        for (shard, copy) in copies {
            match now.get(node).and_then(|copies| copies.get(shard)) {
                Some(same) if same == copy => {}
                Some(_) => changed.push(format!("{node}'s copy of shard {shard} changed")),
                None => changed.push(format!("{node}'s copy of shard {shard} vanished")),
            }
        }
    }
    changed
}

/// Restarts some data nodes, so that only their disks tell them which cluster their copies belong to. Skips nodes without copies,
/// which may join any cluster.
fn restart_holders(cluster: &Cluster) {
    for at in 0..cluster.data_nodes() {
        cluster.with_data(at, |node| {
            if !node.machine().disk.copies().is_empty() && cluster.world.rng.per_mille(500) {
                *node = node.restart();
            }
        });
    }
}

/// Waits until each data node has been reported as foreign in some control node's health. A control node knows only the data
/// nodes that contacted it.
async fn all_are_named(cluster: Arc<Cluster>) {
    let mut missing: BTreeSet<String> = cluster.data_names().into_iter().collect();
    while !missing.is_empty() {
        if let Some(reply) = cluster.operate(&ApiRequest::get("/v1/health")).await {
            if reply.body["status"] == "healthy" {
                cluster.world.recorder.violation(APART, format!("it is healthy: {}", reply.body));
            }
            let named = foreign_nodes(&reply.body);
            missing.retain(|node| !named.contains(node.as_str()));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the data nodes that health reports as holding another cluster's copies.
fn foreign_nodes(health: &Value) -> BTreeSet<&str> {
    let reasons = health["reasons"].as_array().into_iter().flatten();
    let foreign = reasons.filter(|reason| reason["code"] == "foreign_data_nodes");
    let details = foreign.filter_map(|reason| reason["detail"].as_str());
    details.flat_map(|detail| detail.split(|letter: char| !letter.is_alphanumeric())).collect()
}
