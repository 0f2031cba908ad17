//! Keeps one collection broken, and checks that no request to another one fails.
//!
//! Each case creates a collection, breaks it, and sends it more requests than a node admits. Then it drops and purges that
//! collection. Meanwhile, clients write, read and search a healthy collection through the same nodes, without retries.
//!
//! Caveat: no case crashes a sidecar's program. All collections share it, so their requests in flight would fail.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use futures::future::{join_all, try_join_all};
use reqwest::Method;
use rustix::process::Signal;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;
use ruvector_cluster_witness::vectors::VectorClient;
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder, SharedRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::config::RunConfig;
use crate::dialect::{DIMENSIONS, Dialect, Post};
use crate::faults::{Faults, healthy_map};
use crate::monitor::MonitorStats;
use crate::operator::change;
use crate::rounds::DATA_NODES;
use crate::summary::Summary;
use crate::vectors::VectorNodes;

const RULE: &str = "a broken collection harms no other";
const HEALTHY: &str = "healthy";
/// The data node that holds no copy of the healthy collection. Clients use the others.
const SPARE: usize = DATA_NODES as usize - 1;
/// How long a collection stays broken. That is longer than a node holds a request.
const CASE_DURATION: Duration = Duration::from_secs(12);
/// More than the searches that a node admits for one collection.
const SEARCHERS_PER_CORE: usize = 70;
/// Keeps the connections below the usual limit of 1,024 open files.
const MAX_SEARCHERS: usize = 600;
/// The pause of a client of the broken collection, as `Retry-After` asks.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How a collection breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Breakage {
    /// The node with its only copies is killed.
    HolderKilled,
    /// That node is paused.
    HolderPaused,
    /// No node can open a database or an index with its config.
    BadConfig,
    /// The program fails to apply a row.
    BadRow,
    /// Its queries take longer than the sidecar's call timeout.
    SlowQueries,
}

impl Breakage {
    fn all(dialect: Dialect) -> &'static [Self] {
        match dialect {
            Dialect::VectorNode => &[Self::HolderKilled, Self::HolderPaused, Self::BadConfig],
            Dialect::Sidecar => &[Self::BadRow, Self::SlowQueries, Self::BadConfig, Self::HolderKilled],
        }
    }

    /// Returns the body of the request that creates the collection.
    fn collection(self, name: &str) -> Value {
        let mut body = collection(name);
        match self {
            Self::HolderKilled | Self::HolderPaused => {
                (body["replication_factor"], body["min_in_sync"]) = (json!(1), json!(1));
                body["placement"] = json!({"require": {"pool": ["spare"]}});
            }
            Self::BadConfig => body["config"]["index"] = json!("broken"),
            Self::BadRow | Self::SlowQueries => {}
        }
        body
    }

    /// Returns the collection's only point. `index.py` acts on its field `fault`.
    fn point(self) -> Value {
        let mut point = json!({"id": "a", "vector": vec![1; DIMENSIONS]});
        match self {
            Self::BadRow => point["fault"] = json!("apply"),
            Self::SlowQueries => point["fault"] = json!("query"),
            Self::HolderKilled | Self::HolderPaused | Self::BadConfig => {}
        }
        point
    }
}

/// Runs one case after another, until the configured time is up. The seed chooses the first.
///
/// # Errors
/// If the cluster does not come up.
pub(crate) async fn run(config: &RunConfig) -> Result<Summary> {
    let recorder = Recorder::new(Trace::to(&config.work.join("trace.log"))?);
    println!("seed {}, files in {}", config.seed, config.work.display());
    let (mut cluster, clients) = start(config, &recorder).await?;
    let (started, mut cases, all) = (Instant::now(), BTreeMap::new(), Breakage::all(config.dialect));
    let breaking = async {
        for (number, breakage) in all.iter().cycle().skip(config.seed as usize % all.len()).enumerate() {
            *cases.entry(*breakage).or_insert(0) += 1;
            let name = format!("broken-{number}");
            run_case(&mut cluster, &clients, &name, *breakage)
                .await
                .with_context(|| format!("{breakage:?}"))?;
            if started.elapsed() >= config.duration {
                break;
            }
        }
        anyhow::Ok(())
    };
    let ended = tokio::select! {
        ended = breaking => ended,
        failed = try_join_all((0..SPARE).map(|node| clients.use_healthy(node))) => failed.map(drop),
    };
    if let Err(error) = ended {
        recorder.violation(RULE, format!("{error:#}"));
    }
    cluster.check_processes();
    let mut history = recorder.snapshot();
    history.counts.insert(("healthy collection", "served"), clients.served.get());
    history.counts.insert(("broken collection", "failed"), clients.failed.get());
    let (faults, found) = (Faults::new(SharedRng::new(config.seed)), history.violations.clone());
    let mut summary =
        Summary::of(history, &faults, &MonitorStats::default(), found, Vec::new(), started.elapsed());
    summary.broken = cases;
    Ok(summary)
}

/// Starts the nodes, and waits until they serve the healthy collection.
async fn start(config: &RunConfig, recorder: &Recorder) -> Result<(Cluster, Clients)> {
    let mut cluster = Cluster::prepare(config.clone(), 0, recorder.clone()).await?;
    let coordinators: Vec<String> = cluster.members().iter().map(|node| cluster.addr(*node)).collect();
    let mut nodes = VectorNodes::prepare(DATA_NODES, config, &coordinators, recorder)?;
    nodes.add_flag_at(SPARE, "--label=pool=spare");
    let clients = Clients {
        http: VectorClient::new(crate::secure::credentials())?,
        dialect: config.dialect,
        addrs: nodes.addrs(),
        served: Cell::new(0),
        failed: Cell::new(0),
    };
    cluster.vectors = Some(nodes);
    recover(&mut cluster, &clients).await?;
    change(&cluster, Method::POST, "/v1/collections", collection(HEALTHY)).await?;
    recover(&mut cluster, &clients).await?;
    for node in 0..SPARE {
        until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || clients.check_healthy(node, 0).await).await?;
    }
    Ok((cluster, clients))
}

async fn run_case(cluster: &mut Cluster, clients: &Clients, name: &str, breakage: Breakage) -> Result<()> {
    println!("{name}: {breakage:?}");
    let created = change(cluster, Method::POST, "/v1/collections", breakage.collection(name)).await?;
    let write = clients.dialect.write(&[breakage.point()]);
    if breakage != Breakage::BadConfig {
        until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || clients.post(0, name, &write).await).await?;
    }
    match breakage {
        Breakage::HolderKilled => cluster.data_nodes_mut()?.kill_at(SPARE),
        Breakage::HolderPaused => cluster.data_nodes_mut()?.process(SPARE).signal(Signal::STOP),
        Breakage::BadConfig | Breakage::BadRow | Breakage::SlowQueries => {}
    }

    let (search, failed_before) = (clients.dialect.search(&[1.0; DIMENSIONS], 1), clients.failed.get());
    let searchers = (SEARCHERS_PER_CORE * std::thread::available_parallelism()?.get()).min(MAX_SEARCHERS);
    let at_each_node = (0..SPARE).flat_map(|node| [(node, &search), (node, &write)]);
    let requests = at_each_node.chain(std::iter::repeat_n((0, &search), searchers));
    let load = join_all(requests.map(|(node, request)| clients.use_broken(node, name, request)));
    tokio::time::timeout(CASE_DURATION, load).await.ok();
    ensure!(clients.failed.get() > failed_before, "no request to {name} failed, so it was not broken");

    let ready = join_all((0..SPARE).map(|node| clients.check_ready(node))).await;
    ensure!(ready.iter().any(Result::is_ok), "no data node is ready: {ready:?}");
    let health = ApiRequest::get(format!("/v1/health?collection={HEALTHY}"));
    let is_healthy =
        cluster.retry_until(&health, RECOVERY_TIMEOUT, |response| response.body["status"] == "healthy");
    is_healthy.await.map_err(Error::msg)?;

    change(cluster, Method::DELETE, &format!("/v1/collections/@{}?grace_ms=0", created["id"]), json!({}))
        .await?;
    recover(cluster, clients).await
}

/// Starts or resumes all nodes, and waits until they are ready and all shards are active.
async fn recover(cluster: &mut Cluster, clients: &Clients) -> Result<()> {
    cluster.heal()?;
    ensure!(cluster.wait_until_serving().await, "the control nodes don't serve");
    for node in 0..=SPARE {
        until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || clients.check_ready(node).await).await?;
    }
    until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || healthy_map(cluster).await)
        .await
        .map(drop)
        .map_err(Error::msg)
}

fn collection(name: &str) -> Value {
    let (config, placement) = (json!({"dimensions": DIMENSIONS}), json!({"exclude": {"pool": ["spare"]}}));
    json!({"name": name, "num_shards": 3, "replication_factor": 3, "config": config, "placement": placement})
}

/// The clients of the data nodes.
struct Clients {
    http: VectorClient,
    dialect: Dialect,
    addrs: Vec<String>,
    /// The requests that the healthy collection has served.
    served: Cell<u64>,
    /// The requests to broken collections that have failed.
    failed: Cell<u64>,
}

impl Clients {
    /// Uses the healthy collection through `node`, until a request fails.
    async fn use_healthy(&self, node: usize) -> Result<Infallible> {
        let mut turn = 0;
        loop {
            turn += 1;
            self.check_healthy(node, turn).await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Overwrites a point, and requires a look-up and a search to find it.
    async fn check_healthy(&self, node: usize, turn: usize) -> Result<()> {
        let (ids, vector) = ([format!("p{node}-{}", turn % 50)], [(turn * SPARE + node) as f32; DIMENSIONS]);
        self.post(node, HEALTHY, &self.dialect.write(&[json!({"id": ids[0], "vector": vector.to_vec()})]))
            .await?;
        let found = self.post(node, HEALTHY, &self.dialect.look_up(&ids)).await?;
        ensure!(self.dialect.missing(&ids, &found) == json!([]), "a look-up of {ids:?} returned {found}");
        let found = self.post(node, HEALTHY, &self.dialect.search(&vector, 1)).await?;
        let hit = &found["results"][0];
        ensure!(hit["id"] == ids[0] && hit["score"] == 0.0, "a search for {ids:?} returned {found}");
        self.served.set(self.served.get() + 3);
        Ok(())
    }

    async fn use_broken(&self, node: usize, name: &str, request: &Post) {
        loop {
            let has_failed = self.post(node, name, request).await.is_err();
            self.failed.set(self.failed.get() + u64::from(has_failed));
            sleep(RETRY_AFTER).await;
        }
    }

    async fn check_ready(&self, node: usize) -> Result<()> {
        self.http.query_raw(&self.addrs[node], "/readyz", None).await.map(drop)
    }

    async fn post(&self, node: usize, name: &str, (route, body): &Post) -> Result<Value> {
        self.http.query(&self.addrs[node], &format!("/v1/collections/{name}/{route}"), Some(body)).await
    }
}
