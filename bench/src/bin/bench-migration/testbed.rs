//! A new cluster with its vectors loaded, and a client for it. Every measurement starts from one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_local::progress::{ProgressLog, format_count};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_security::Credentials;
use ruvector_cluster_witness::control::init_security;
use ruvector_cluster_witness::requests::{RequestLog, Sample};
use ruvector_cluster_witness::workload::Workload;
use tokio::time::Instant;

use crate::client::DataClient;
use crate::cluster::Cluster;
use crate::keys::Keys;
use crate::load::{self, Mix, Targets};
use crate::moves::{Moved, Mover};
use crate::phases::PhaseWatch;

/// The number of data nodes. With the default of 3 copies, each shard has one node without a copy.
pub(crate) const VECTOR_NODES: u16 = 4;
/// Points per request while loading.
pub(crate) const BATCH: usize = 500;
/// Concurrent requests while loading.
pub(crate) const BATCHES: usize = 4;
/// The duration of the capacity trial.
const TRIAL: Duration = Duration::from_secs(5);
/// Migrations per progress line.
const PROGRESS_EVERY: usize = 10;

/// Whether a cluster uses TLS and tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tls {
    Off,
    On,
}

/// What to start. All other settings have their defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// The number of shards, or `None` for the default.
    pub(crate) shards: Option<u32>,
    /// The number of vectors per shard.
    pub(crate) vectors: usize,
    pub(crate) tls: Tls,
}

/// The cluster and its client.
pub(crate) struct Testbed<'a> {
    pub(crate) progress: ProgressLog,
    pub(crate) processes: &'a mut Processes,
    pub(crate) cluster: Cluster,
    pub(crate) client: DataClient,
    pub(crate) targets: Targets,
    /// The names and addresses of the data nodes.
    pub(crate) nodes: Vec<(NodeId, String)>,
}

/// The results of the migrations.
pub(crate) struct Moves {
    pub(crate) moved: Vec<Moved>,
    /// The requests to other shards during each migration.
    pub(crate) during: Vec<Sample>,
    pub(crate) took: Duration,
}

impl<'a> Testbed<'a> {
    /// Replaces the cluster in `processes` with a new one, loads its vectors, and waits until no shard changes.
    pub(crate) async fn start(
        processes: &'a mut Processes,
        progress: ProgressLog,
        layout: Layout,
    ) -> Result<Self> {
        Self::start_by(processes, progress, layout, |processes, n| {
            processes.start_vector(n, &format!("r{n}"))
        })
        .await
    }

    /// Like [`Self::start`], but `start_data_node` starts each data node, counted from 1.
    pub(crate) async fn start_by(
        processes: &'a mut Processes,
        progress: ProgressLog,
        layout: Layout,
        start_data_node: impl Fn(&mut Processes, u16) -> Result<()>,
    ) -> Result<Self> {
        processes.reset()?;
        processes.set_control_args(
            layout.shards.map(|shards| format!("--num-shards={shards}")).into_iter().collect(),
        );
        let credentials = set_security(processes, layout.tls)?;
        let cluster = Cluster::start_control_nodes(processes, credentials.as_ref()).await?;
        (1..=VECTOR_NODES).try_for_each(|n| start_data_node(processes, n))?;
        cluster.wait_until_healthy(processes, VECTOR_NODES).await?;
        let map = cluster.map().await?;
        let keys = Arc::new(Keys::new(map.num_shards, layout.vectors));
        let client = DataClient::new(keys, RequestLog::default(), credentials.as_ref())?;
        let testbed = Self::new(processes, progress, cluster, client)?;
        testbed.load_vectors().await.context("loading the vectors")?;
        testbed.cluster.wait_until_settled(testbed.processes, VECTOR_NODES).await?;
        progress.print(format!(
            "started 3 control nodes and {VECTOR_NODES} data nodes: {} shards, each with {} copies and {} vectors of {} dimensions",
            map.num_shards,
            map.replication_factor,
            format_count(layout.vectors),
            crate::keys::DIMENSIONS
        ));
        Ok(testbed)
    }

    /// Wraps a running cluster with [`VECTOR_NODES`] data nodes.
    pub(crate) fn new(
        processes: &'a mut Processes,
        progress: ProgressLog,
        cluster: Cluster,
        client: DataClient,
    ) -> Result<Self> {
        let node = |n: u16| Ok((NodeId::new(&format!("d{n}"))?, processes.vector_addr(n)));
        let nodes: Vec<(NodeId, String)> = (1..=VECTOR_NODES).map(node).collect::<Result<_>>()?;
        let targets = Targets::new(nodes.iter().map(|(_, addr)| addr.clone()).collect());
        Ok(Self { progress, processes, cluster, client, targets, nodes })
    }

    /// Writes the first version of every key.
    pub(crate) async fn load_vectors(&self) -> Result<()> {
        let all: Vec<usize> = (0..self.client.keys().count()).collect();
        futures::stream::iter(all.chunks(BATCH))
            .map(async |batch| self.client.load(&self.targets.any(), batch).await)
            .buffer_unordered(BATCHES)
            .try_collect()
            .await
            .map_err(anyhow::Error::msg)
    }

    /// Measures the maximum throughput of the steady mix, and starts a load at `percent` of it. Also returns its description.
    pub(crate) async fn start_steady_load(&self, percent: u64) -> (Workload, String) {
        self.client.log().set_activity("measuring the maximum throughput");
        let rate = load::capacity(&self.client, &self.targets, Mix::STEADY, TRIAL).await.share(percent);
        let description = format!("{}; {percent} percent of the maximum throughput", rate.describe());
        self.progress.print(format!("starting the load: {description}"));
        (load::start(self.client.clone(), self.targets.clone(), Mix::STEADY, rate), description)
    }

    /// Migrates `migrations` primaries, one at a time.
    pub(crate) async fn move_primaries(&mut self, migrations: usize) -> Result<Moves> {
        let began = Instant::now();
        let phases = PhaseWatch::start(&self.cluster);
        let mover =
            Mover { cluster: &self.cluster, client: &self.client, phases: &phases, nodes: &self.nodes };
        let (mut moved, mut during) = (Vec::new(), Vec::new());
        for turn in 0..migrations {
            let one = mover.one(turn, self.processes).await?;
            let meanwhile = self.client.log().samples(one.span.clone());
            during.extend(meanwhile.into_iter().filter(|sample| sample.shard != Some(one.migration.shard)));
            moved.push(one);
            if (turn + 1).is_multiple_of(PROGRESS_EVERY) {
                let worst = moved.iter().rev().take(PROGRESS_EVERY).map(|moved| moved.pause_ms);
                let worst = worst.fold(0.0, f64::max);
                self.progress.print(format!(
                    "migrated {} of {migrations} primaries; longest write pause of the last {PROGRESS_EVERY}: {worst:.0} ms",
                    turn + 1
                ));
            }
        }
        Ok(Moves { moved, during, took: began.elapsed() })
    }
}

/// Configures the nodes that start from now on. With TLS, creates new certificates and returns the admin's credentials.
pub(crate) fn set_security(processes: &mut Processes, tls: Tls) -> Result<Option<Credentials>> {
    processes.set_security(None);
    if tls == Tls::Off {
        return Ok(None);
    }
    let folder = processes.folder("security");
    let folder = Path::new(&folder);
    if folder.exists() {
        std::fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    let credentials = init_security(folder, &processes.coordinators())?;
    processes.set_security(Some(folder.to_owned()));
    Ok(Some(credentials))
}
