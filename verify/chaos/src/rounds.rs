//! Runs the workload in rounds, and checks the history after each. Data nodes, watchers and the monitor run throughout.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use ruvector_cluster_check::history::WatchRecord;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::workload::{Pace, Workload};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::api::{self, HttpTransport};
use crate::cluster::{Cluster, SHARDS};
use crate::cold::ColdPoints;
use crate::dialect::{DataClient, Dialect};
use crate::keys::Depths;
use crate::monitor::{self, MonitorStats};
use crate::points::Points;
use crate::rebuilds::Rebuilds;
use crate::vectors::{Reachable, VectorNodes};
use crate::{checkers, data, indexes};
use ruvector_cluster_check::Violation;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::registers::POLICY_PATH;
use ruvector_cluster_witness::{
    ApiRequest, Client, HistoryRecorder, OperationMix, Registers, SharedRng, Watcher,
};

const WATCHERS: u32 = 3;
pub(crate) const DATA_NODES: u32 = 4;
/// The timeout for conditions that a healthy cluster meets quickly.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The clients' operation mix. A condition on a revision that was just read often holds, but one on an older revision rarely
/// does.
const OPERATION_MIX: OperationMix = OperationMix {
    pause_ms: 40,
    retry_ms: 200,
    percent: [48, 5, 0, 32],
    conditional_per_mille: 500,
    fresh_per_mille: 750,
};

/// The clients of the current round, and the observers that outlast it.
pub(crate) struct Rounds {
    registers: Registers<Recorder>,
    rng: SharedRng,
    /// Number of concurrent clients.
    clients: u32,
    last_client: u32,
    pub(crate) stats: MonitorStats,
    watches: Vec<Arc<Mutex<WatchRecord>>>,
    /// The data nodes, if they run as processes.
    vectors: Option<Reachable>,
    data_client: DataClient,
    /// The number of rounds that have started.
    started: u32,
    points: Option<Points>,
    depths: Depths,
    /// `None` unless the run splits shards.
    cold: Option<ColdPoints>,
    rebuilds: Option<Rebuilds>,
    workload: Workload,
    // Dropping this aborts the background tasks.
    _tasks: JoinSet<()>,
}

impl Rounds {
    /// Registers data nodes with a running cluster, and starts the watchers and the monitor. Clients start later.
    pub(crate) async fn start(cluster: &Cluster, clients: u32, rng: SharedRng) -> Result<Self> {
        let nodes: Vec<String> = (1..=DATA_NODES).map(|n| format!("d{n}")).collect();
        let addrs = cluster.addrs.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut tasks = JoinSet::new();
        if cluster.vectors.is_none() {
            data::start(&nodes, &addrs, SHARDS, &cluster.recorder, &mut tasks)?;
        }
        for node in &nodes {
            let request = ApiRequest::get(format!("/v1/nodes/{node}"));
            let registered = cluster.retry_until(&request, TIMEOUT, |response| response.status == 200).await;
            registered.map_err(|e| anyhow!(e)).context("a data node did not register")?;
        }
        let request = ApiRequest::get(POLICY_PATH);
        let policy = cluster.retry_until(&request, TIMEOUT, |response| response.status == 200).await;
        let policy = policy.map_err(|e| anyhow!(e))?.body;
        let (recorder, addrs) = (cluster.recorder.clone(), cluster.addrs.clone());
        let registers = Registers {
            mix: OPERATION_MIX,
            addrs: addrs.clone(),
            late: Arc::default(),
            nodes,
            policy,
            recorder: recorder.clone(),
            stop: Arc::default(),
        };
        let mut watches = Vec::new();
        for stream in 1..=WATCHERS {
            let mut watcher = Watcher::new(addrs.clone(), HttpTransport::new()?, rng.fork(), stream);
            if cluster.config.has_mixed_control_nodes() {
                watcher.reword = crate::text::stored::reword_stored;
            }
            watches.push(watcher.record.clone());
            tasks.spawn(watcher.run());
        }
        let stats = MonitorStats::default();
        tasks.spawn(monitor::run(cluster.infos(), api::api()?, recorder, stats.clone()));
        let vectors = cluster.vectors.as_ref().map(VectorNodes::addrs);
        let data_client = DataClient::new(cluster.config.dialect)?;
        let mut cold = None;
        if let Some(addrs) = vectors.clone().filter(|_| cluster.config.splits_shards) {
            let points = ColdPoints::write(data_client.clone(), addrs, cluster.recorder.clone()).await?;
            tasks.spawn(points.clone().run(rng.fork()));
            cold = Some(points);
        }
        let rebuilds = match vectors.as_ref().filter(|_| cluster.config.rebuilds_collections) {
            Some(addrs) => Some(Rebuilds::prepare(cluster, addrs, rng.fork()).await?),
            None => None,
        };
        Ok(Self {
            registers,
            rng,
            clients,
            last_client: 0,
            stats,
            watches,
            vectors: cluster.vectors.as_ref().map(VectorNodes::reachable),
            data_client,
            started: 0,
            points: None,
            depths: cluster.depths.clone(),
            cold,
            rebuilds,
            workload: Workload::default(),
            _tasks: tasks,
        })
    }

    fn new_client(&mut self) -> Result<Client<HttpTransport, Recorder>> {
        self.last_client += 1;
        Ok(Client::new(self.registers.clone(), HttpTransport::new()?, self.rng.fork(), self.last_client))
    }

    /// Starts a round of clients.
    pub(crate) fn begin_round(&mut self) -> Result<()> {
        for _ in 0..self.clients {
            let mut client = self.new_client()?;
            // Each step begins with its own pause.
            self.workload.spawn(Pace::Unpaced, async move |mut turns| {
                while turns.next().await.is_some() {
                    client.step().await;
                }
                Ok(())
            });
        }
        self.started += 1;
        self.rebuilds.iter().for_each(|rebuilds| rebuilds.start(&mut self.workload));
        if let Some(nodes) = &self.vectors {
            let points = Points::new(
                self.data_client.clone(),
                nodes.clone(),
                self.depths.clone(),
                self.started,
                &self.registers.recorder,
                self.rng.fork(),
            );
            points.start(&self.rng, &mut self.workload);
            self.points = Some(points);
        }
        Ok(())
    }

    /// Returns the current round's client of the data nodes, if those run as processes.
    pub(crate) fn points(&self) -> Option<&Points> {
        self.points.as_ref()
    }

    /// Stops the clients, writes and reads every register at each control node, and checks the history. The cluster must be
    /// healed.
    pub(crate) async fn end_round(&mut self, cluster: &mut Cluster) -> Result<Vec<Violation>> {
        std::mem::take(&mut self.workload).stop().await?;
        self.rebuilds.iter().for_each(|rebuilds| println!("{}", rebuilds.describe()));
        cluster.recorder.clients_paused();
        self.read_back(cluster).await?;
        // Reading back writes too, and the checks below can take long.
        cluster.recorder.clients_paused();
        if let Some(cold) = &self.cold {
            cold.read_back().await;
        }
        if let Some(points) = &self.points {
            points.read_back().await;
            let request = ApiRequest::get("/v1/health");
            let health =
                cluster.retry_until(&request, TIMEOUT, |response| response.body["status"] == "healthy").await;
            if let Err(why) = health {
                cluster.recorder.violation("all copies are in sync after recovery", why);
            }
            if self.data_client.dialect == Dialect::Sidecar {
                indexes::compare_with_rows(cluster, &self.data_client.http).await;
            }
        }
        wait_for("all control nodes have equal states", cluster, async || cluster.compare_states().await)
            .await;
        let written = cluster.recorder.acknowledged();
        wait_for("every watch delivers the last write", cluster, async || {
            let delivered: Vec<u64> = self.watches.iter().map(|watch| delivered_up_to(watch)).collect();
            if delivered.iter().all(|delivered| *delivered >= written) {
                Ok(())
            } else {
                Err(format!("{delivered:?} of {written}"))
            }
        })
        .await;
        cluster.check_processes();
        self.check_history(cluster).await
    }

    /// Runs the checkers on the history so far.
    pub(crate) async fn check_history(&self, cluster: &Cluster) -> Result<Vec<Violation>> {
        let record =
            |watch: &Arc<Mutex<WatchRecord>>| watch.lock().unwrap_or_else(PoisonError::into_inner).clone();
        cluster.recorder.watches(self.watches.iter().map(record).collect());
        let history = cluster.recorder.snapshot();
        Ok(tokio::task::spawn_blocking(move || checkers::check_all(&history)).await?)
    }

    async fn read_back(&mut self, cluster: &mut Cluster) -> Result<()> {
        for node in cluster.members() {
            let started = Instant::now();
            // Use a new client for each attempt, since a client whose request timed out may not know its effect.
            while !self.new_client()?.round(&cluster.addr(node)).await {
                if started.elapsed() > TIMEOUT || cluster.recorder.has_violation() {
                    let detail = cluster.name(node);
                    cluster.recorder.violation("every control node serves after recovery", detail);
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Waits until `check` succeeds. On a timeout, records a violation of `rule`.
async fn wait_for(rule: &'static str, cluster: &Cluster, check: impl AsyncFnMut() -> Result<(), String>) {
    if let Err(seen) = until_ok(TIMEOUT, POLL_INTERVAL, check).await {
        cluster.recorder.violation(rule, seen);
    }
}

fn delivered_up_to(watch: &Mutex<WatchRecord>) -> u64 {
    use ruvector_cluster_check::history::WatchItem;
    let record = watch.lock().unwrap_or_else(PoisonError::into_inner);
    let delivered = record.items.iter().rev().map(|item| match item {
        WatchItem::From(revision) | WatchItem::Snapshot(revision) | WatchItem::Bookmark(revision) => {
            revision.0
        }
        WatchItem::Change(change) => change.revision.0,
        WatchItem::Compacted => 0,
    });
    delivered.take(1).next().unwrap_or(0)
}
