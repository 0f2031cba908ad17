//! The two clusters under test: three control nodes, and three etcd members. Setup and inspection use JSON with both.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::StreamExt;
use reqwest::Method;
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};
use serde_json::{Value, json};

use crate::client::{Client, until};

/// The number of data nodes whose labels are updated.
pub(crate) const DATA_NODES: usize = 1_000;
/// The number of shards that are read.
pub(crate) const SHARDS: usize = 64;

/// The pause before a load, so that the previous load's background writes can finish.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);

/// Returns the control nodes' flags, other than addresses and directories. The registered data nodes don't exist and send no
/// heartbeats, so a long failure timeout prevents shard failovers.
pub(crate) fn control_args_for(shards: usize) -> Vec<String> {
    ["--failure-timeout", "1h", "--num-shards", &shards.to_string()].map(str::to_owned).to_vec()
}

/// The API that a cluster serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum System {
    Control,
    Etcd,
}

impl System {
    /// Returns its name in tables.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Control => "ruvector-cluster",
            Self::Etcd => "etcd",
        }
    }
}

/// A running cluster under test.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) system: System,
    /// The names of its processes, the leader first.
    pub(crate) names: Vec<String>,
    /// Their client URLs, in the same order.
    pub(crate) urls: Vec<String>,
}

impl Cluster {
    /// Moves the node at index `leader` to the front.
    fn with_leader_first(mut self, leader: usize) -> Self {
        self.names.swap(0, leader);
        self.urls.swap(0, leader);
        self
    }

    /// Moves the current leader to the front.
    ///
    /// # Errors
    /// If the nodes don't agree on a leader in time.
    pub(crate) async fn update_leader(&mut self, client: &Client) -> Result<()> {
        *self = match self.system {
            System::Control => find_leader(client, self.names.clone(), self.urls.clone()).await?,
            System::Etcd => find_etcd_leader(client, self.clone()).await?,
        };
        Ok(())
    }

    /// Kills its processes.
    ///
    /// # Errors
    /// If a process is not running.
    pub(crate) fn kill(&self, processes: &mut Processes) -> Result<()> {
        self.names.iter().try_for_each(|name| processes.kill(name))
    }

    /// Returns the CPU time that each process has used, the leader first.
    ///
    /// # Errors
    /// If a process is not running.
    pub(crate) fn cpu_times(&self, processes: &Processes) -> Result<Vec<Duration>> {
        self.names.iter().map(|name| machine::cpu_time(processes.pid(name)?)).collect()
    }
}

/// Returns the indexes `0..count` in the order of measurement, which is reversed on every other turn.
pub(crate) fn alternating_order(turn: usize, count: usize) -> Vec<usize> {
    if turn.is_multiple_of(2) { (0..count).collect() } else { (0..count).rev().collect() }
}

/// Starts three control nodes on empty directories.
///
/// # Errors
/// If they don't start, or elect no leader.
pub(crate) async fn start_control_cluster(client: &Client, processes: &mut Processes) -> Result<Cluster> {
    for n in 1..=CONTROL_NODES {
        remove_if_exists(&processes.folder(&format!("n{n}")))?;
        processes.start_control(n)?;
    }
    find_control_leader(client, processes).await
}

/// Returns the control cluster with its current leader first.
///
/// # Errors
/// If the nodes don't agree on a leader in time.
pub(crate) async fn find_control_leader(client: &Client, processes: &Processes) -> Result<Cluster> {
    let names: Vec<String> = (1..=CONTROL_NODES).map(|n| format!("n{n}")).collect();
    let urls = (1..=CONTROL_NODES).map(|n| format!("http://{}", processes.control_addr(n))).collect();
    find_leader(client, names, urls).await
}

/// Starts three control nodes from the binary `program`, on empty directories. `build` distinguishes them from other clusters.
///
/// # Errors
/// If they don't start, or elect no leader.
pub(crate) async fn start_build(
    client: &Client,
    processes: &mut Processes,
    build: usize,
    program: &Path,
    flags: &[String],
) -> Result<Cluster> {
    start_sized(client, processes, build, (CONTROL_NODES, 0), program, flags).await
}

/// Like [`start_build`], with up to three control nodes of this niceness.
///
/// # Errors
/// If they don't start, or elect no leader.
pub(crate) async fn start_sized(
    client: &Client,
    processes: &mut Processes,
    build: usize,
    (size, niceness): (u16, u8),
    program: &Path,
    flags: &[String],
) -> Result<Cluster> {
    let (mut urls, peer_urls) = free_urls()?;
    urls.truncate(size.into());
    let addr = |url: &String| url.trim_start_matches("http://").to_owned();
    let seeds = urls.iter().map(addr).collect::<Vec<String>>().join(",");
    let names: Vec<String> = (1..=size).map(|n| format!("n{n}-build{build}")).collect();
    for ((name, url), peer_url) in names.iter().zip(&urls).zip(&peer_urls) {
        let folder = processes.folder(name);
        remove_if_exists(&folder)?;
        let (listen, peer_listen) = (addr(url), addr(peer_url));
        let args = [
            "server",
            "--node-id",
            name,
            "--listen",
            &listen,
            "--peer-listen",
            &peer_listen,
            "--data-dir",
            &folder,
            "--seeds",
            &seeds,
        ];
        let args = args.map(str::to_owned).into_iter().chain(flags.iter().cloned());
        if niceness == 0 {
            processes.start_program(name, &listen, program, args.collect())?;
        } else {
            let nice = ["-n".to_owned(), niceness.to_string(), program.display().to_string()];
            processes.start_program(
                name,
                &listen,
                Path::new("nice"),
                nice.into_iter().chain(args).collect(),
            )?;
        }
    }
    find_leader(client, names, urls).await
}

async fn find_leader(client: &Client, names: Vec<String>, urls: Vec<String>) -> Result<Cluster> {
    let leader = until("the control nodes to agree on a leader", async || {
        let mut known = Vec::new();
        for url in &urls {
            let view = client.call(Method::GET, &format!("{url}/v1/cluster"), None).await?;
            known.push(view["leader"]["id"].as_str().unwrap_or_default().to_owned());
        }
        ensure!(known.iter().all(|name| *name == known[0]), "the nodes report different leaders: {known:?}");
        names
            .iter()
            .position(|name| *name == known[0])
            .context("the nodes report no leader, or one that this benchmark did not start")
    });
    let leader = leader.await?;
    Ok(Cluster { system: System::Control, names, urls }.with_leader_first(leader))
}

/// Returns the leader's Raft term.
///
/// # Errors
/// If the request fails.
pub(crate) async fn term(client: &Client, cluster: &Cluster) -> Result<u64> {
    cluster_field(client, cluster, "term").await
}

/// Returns the leader's current revision.
///
/// # Errors
/// If the request fails.
pub(crate) async fn revision(client: &Client, cluster: &Cluster) -> Result<u64> {
    cluster_field(client, cluster, "revision").await
}

async fn cluster_field(client: &Client, cluster: &Cluster, field: &str) -> Result<u64> {
    let view = client.call(Method::GET, &format!("{}/v1/cluster", cluster.urls[0]), None).await?;
    view[field].as_u64().with_context(|| format!("the response to GET /v1/cluster has no {field}"))
}

/// Registers `nodes` data nodes, named `d0`, `d1` and so on.
///
/// # Errors
/// If a registration fails.
pub(crate) async fn register(client: &Client, cluster: &Cluster, nodes: usize) -> Result<()> {
    let register_one = async |n: usize| {
        let body = json!({"addr": format!("10.0.{}.{}:7100", n / 256, n % 256), "store_id": format!("s{n}")});
        client.call(Method::PUT, &format!("{}/v1/nodes/d{n}", cluster.urls[0]), Some(&body)).await?;
        // The first placement waits until each node has said that it brings no copies along.
        let body = json!({"incarnation": 1, "installed_revision": 0, "shards": []});
        client.call(Method::POST, &format!("{}/v1/nodes/d{n}/heartbeat", cluster.urls[0]), Some(&body)).await
    };
    let responses: Vec<Result<Value>> =
        futures::stream::iter(0..nodes).map(register_one).buffer_unordered(32).collect().await;
    responses.into_iter().try_for_each(|response| response.map(|_| ()))
}

/// Waits until the last shard has a primary, and returns that shard as JSON.
///
/// # Errors
/// If that takes too long.
pub(crate) async fn wait_for_shards(client: &Client, control: &Cluster) -> Result<String> {
    let url = format!("{}/v1/shards/{}?consistency=stale", control.urls[0], SHARDS - 1);
    until("the shards to be assigned", async || {
        let shard = client.call(Method::GET, &url, None).await?;
        ensure!(shard["primary"].is_string(), "the last shard has no primary yet: {shard}");
        Ok(shard.to_string())
    })
    .await
}

/// Finds the etcd binary on the `PATH`.
fn etcd_program() -> Result<PathBuf> {
    if let Some(program) = std::env::var_os("ETCD") {
        return Ok(program.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found =
        std::env::split_paths(&path).map(|folder| folder.join("etcd")).find(|program| program.exists());
    found.context("etcd is not on the PATH: install etcd-server, or name its binary in ETCD")
}

/// Starts three etcd members on empty directories, with default settings apart from `settings`.
///
/// # Errors
/// If they don't start, or elect no leader.
pub(crate) async fn start_etcd(
    client: &Client,
    processes: &mut Processes,
    settings: &[(&str, &str)],
) -> Result<Cluster> {
    let program = etcd_program()?;
    let (client_urls, peer_urls) = free_urls()?;
    let names: Vec<String> = (1..=3).map(|n| format!("etcd{n}")).collect();
    let members: Vec<String> =
        names.iter().zip(&peer_urls).map(|(name, url)| format!("{name}={url}")).collect();
    for (n, name) in names.iter().enumerate() {
        let folder = processes.folder(name);
        remove_if_exists(&folder)?;
        let (client_url, peer_url, members) = (&client_urls[n], &peer_urls[n], members.join(","));
        let flags = [
            ("--name", name.as_str()),
            ("--data-dir", &folder),
            ("--listen-client-urls", client_url),
            ("--advertise-client-urls", client_url),
            ("--listen-peer-urls", peer_url),
            ("--initial-advertise-peer-urls", peer_url),
            ("--initial-cluster", &members),
            ("--initial-cluster-token", &members),
            ("--log-level", "error"),
        ];
        let args = flags
            .iter()
            .chain(settings)
            .flat_map(|&(flag, value)| [flag.to_owned(), value.to_owned()])
            .collect();
        processes.start_program(name, client_url, &program, args)?;
    }
    find_etcd_leader(client, Cluster { system: System::Etcd, names, urls: client_urls }).await
}

/// Returns the etcd cluster with its current leader first.
///
/// # Errors
/// If no member becomes leader in time.
pub(crate) async fn find_etcd_leader(client: &Client, cluster: Cluster) -> Result<Cluster> {
    let leader = until("etcd to elect a leader", async || {
        for (n, url) in cluster.urls.iter().enumerate() {
            let status =
                client.call(Method::POST, &format!("{url}/v3/maintenance/status"), Some(&json!({}))).await?;
            if status["leader"].is_string() && status["leader"] == status["header"]["member_id"] {
                return Ok(n);
            }
        }
        bail!("no member reports that it is the leader")
    });
    let leader = leader.await?;
    Ok(cluster.with_leader_first(leader))
}

/// Puts one key through etcd's JSON gateway.
///
/// # Errors
/// If the request fails.
pub(crate) async fn etcd_put(client: &Client, url: &str, key: &str, value: &str) -> Result<()> {
    let body = json!({"key": BASE64.encode(key), "value": BASE64.encode(value)});
    client.call(Method::POST, &format!("{url}/v3/kv/put"), Some(&body)).await.map(|_| ())
}

/// Encodes a key or value for etcd's JSON gateway.
pub(crate) fn base64(text: &str) -> String {
    BASE64.encode(text)
}

fn remove_if_exists(folder: &str) -> Result<()> {
    if Path::new(folder).exists() {
        std::fs::remove_dir_all(folder).with_context(|| format!("cannot remove {folder}"))?;
    }
    Ok(())
}

/// Returns URLs with free ports: three for clients, and three for peers.
fn free_urls() -> Result<(Vec<String>, Vec<String>)> {
    let listeners: Vec<_> =
        (0..6).map(|_| std::net::TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let urls = listeners.iter().map(|listener| Ok(format!("http://{}", listener.local_addr()?)));
    let mut urls = urls.collect::<Result<Vec<String>>>()?;
    let peer_urls = urls.split_off(3);
    Ok((urls, peer_urls))
}
