//! The two clusters under test: three control nodes, and three etcd members. Setup and inspection use JSON with both.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::StreamExt;
use reqwest::Method;
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};
use serde_json::{Value, json};

use crate::client::{Client, until};
use crate::machine;

/// Data nodes whose labels are written.
pub(crate) const DATA_NODES: usize = 1_000;
/// Shards that are asked for.
pub(crate) const SHARDS: usize = 64;

/// Where both stand in what [`start_both`] answers, and in [`TITLES`].
pub(crate) const OURS: usize = 0;
/// What tables call them.
pub(crate) const TITLES: [&str; 2] = ["ruvector-cluster", "etcd"];
/// Before a load, so that what the one before has left to write is written.
pub(crate) const REST: Duration = Duration::from_millis(500);

/// Flags beside addresses and folders: nobody sends heartbeats for the data nodes here, and nothing shall fail over.
pub(crate) fn control_args_for(shards: usize) -> Vec<String> {
    ["--failure-timeout", "1h", "--num-shards", &shards.to_string()].map(str::to_owned).to_vec()
}

/// One of both, running.
#[derive(Clone)]
pub(crate) struct Peer {
    /// What a table calls it.
    pub(crate) title: &'static str,
    /// Names of its processes, the leader's first.
    pub(crate) names: Vec<String>,
    /// Where they answer, in that order.
    pub(crate) urls: Vec<String>,
}

impl Peer {
    /// The same, the leader asked for anew.
    fn led_by(mut self, leader: usize) -> Self {
        self.names.swap(0, leader);
        self.urls.swap(0, leader);
        self
    }

    /// Kills its processes.
    ///
    /// # Errors
    /// When one does not run.
    pub(crate) fn end(&self, all: &mut Processes) -> Result<()> {
        self.names.iter().try_for_each(|name| all.kill(name))
    }

    /// CPU time of each process so far, the leader first.
    ///
    /// # Errors
    /// When one does not run.
    pub(crate) fn cpu_times(&self, all: &Processes) -> Result<Vec<Duration>> {
        self.names.iter().map(|name| machine::cpu_time(all.pid(name)?)).collect()
    }
}

/// Starts both, with data nodes registered at ours. While one is under load, the other only sends its heartbeats.
///
/// # Errors
/// When one finds no leader.
pub(crate) async fn start_both(client: &Client, all: &mut Processes) -> Result<[Peer; 2]> {
    let ours = start_ours(client, all).await?;
    register(client, &ours, DATA_NODES).await?;
    Ok([ours, start_etcd(client, all).await?])
}

/// In which order so many are measured; it is reversed from one turn to the next.
pub(crate) fn in_turn(turn: usize, many: usize) -> Vec<usize> {
    if turn.is_multiple_of(2) { (0..many).collect() } else { (0..many).rev().collect() }
}

/// Starts three control nodes on empty folders.
///
/// # Errors
/// When they find no leader.
pub(crate) async fn start_ours(client: &Client, all: &mut Processes) -> Result<Peer> {
    for n in 1..=CONTROL_NODES {
        empty(&all.folder(&format!("n{n}")))?;
        all.start_control(n)?;
    }
    find_our_leader(client, all).await
}

/// The same cluster, and who leads it now.
///
/// # Errors
/// When nobody does.
pub(crate) async fn find_our_leader(client: &Client, all: &Processes) -> Result<Peer> {
    let names: Vec<String> = (1..=CONTROL_NODES).map(|n| format!("n{n}")).collect();
    let urls = (1..=CONTROL_NODES).map(|n| format!("http://{}", all.control_addr(n))).collect();
    find_leader(client, names, urls).await
}

/// Starts three control nodes from the binary `program`, on empty directories. `build` distinguishes them from other clusters.
///
/// # Errors
/// If they don't start, or elect no leader.
pub(crate) async fn start_other_build(
    client: &Client,
    all: &mut Processes,
    build: usize,
    program: &Path,
) -> Result<Peer> {
    let (urls, peer_urls) = free_urls()?;
    let addr = |url: &String| url.trim_start_matches("http://").to_owned();
    let seeds = urls.iter().map(addr).collect::<Vec<String>>().join(",");
    let names: Vec<String> = (1..=CONTROL_NODES).map(|n| format!("n{n}-other{build}")).collect();
    for ((name, url), peer_url) in names.iter().zip(&urls).zip(&peer_urls) {
        let folder = all.folder(name);
        empty(&folder)?;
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
        let args = args.map(str::to_owned).into_iter().chain(control_args_for(SHARDS)).collect();
        all.start_program(name, &listen, program, args)?;
    }
    find_leader(client, names, urls).await
}

async fn find_leader(client: &Client, names: Vec<String>, urls: Vec<String>) -> Result<Peer> {
    let leader = until("a leader that all know", async || {
        let mut known = Vec::new();
        for url in &urls {
            let view = client.ask(Method::GET, &format!("{url}/v1/cluster"), None).await?;
            known.push(view["leader"]["id"].as_str().unwrap_or_default().to_owned());
        }
        ensure!(known.iter().all(|name| *name == known[0]), "they do not agree: {known:?}");
        names.iter().position(|name| *name == known[0]).context("an unknown one leads")
    });
    let leader = leader.await?;
    Ok(Peer { title: TITLES[0], names, urls }.led_by(leader))
}

/// The term that the leader leads in.
///
/// # Errors
/// When there is no answer.
pub(crate) async fn term(client: &Client, peer: &Peer) -> Result<u64> {
    number(client, peer, "term").await
}

/// The revision that the leader stands at.
///
/// # Errors
/// When there is no answer.
pub(crate) async fn revision(client: &Client, peer: &Peer) -> Result<u64> {
    number(client, peer, "revision").await
}

async fn number(client: &Client, peer: &Peer, field: &str) -> Result<u64> {
    let view = client.ask(Method::GET, &format!("{}/v1/cluster", peer.urls[0]), None).await?;
    view[field].as_u64().with_context(|| format!("it tells no {field}"))
}

/// Registers so many data nodes, `d0` and on.
///
/// # Errors
/// When one is refused.
pub(crate) async fn register(client: &Client, peer: &Peer, nodes: usize) -> Result<()> {
    let one = async |n: usize| {
        let body = json!({"addr": format!("10.0.{}.{}:7100", n / 256, n % 256), "store_id": format!("s{n}")});
        client.ask(Method::PUT, &format!("{}/v1/nodes/d{n}", peer.urls[0]), Some(&body)).await
    };
    let answers: Vec<Result<Value>> =
        futures::stream::iter(0..nodes).map(one).buffer_unordered(32).collect().await;
    answers.into_iter().try_for_each(|answer| answer.map(|_| ()))
}

/// The etcd on the path.
fn etcd_program() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found =
        std::env::split_paths(&path).map(|folder| folder.join("etcd")).find(|program| program.exists());
    found.context("etcd is not on the PATH: install etcd-server")
}

/// Starts three etcd on empty folders, with its defaults.
///
/// # Errors
/// When they find no leader.
pub(crate) async fn start_etcd(client: &Client, all: &mut Processes) -> Result<Peer> {
    let program = etcd_program()?;
    let (client_urls, peer_urls) = free_urls()?;
    let names: Vec<String> = (1..=3).map(|n| format!("etcd{n}")).collect();
    let members: Vec<String> =
        names.iter().zip(&peer_urls).map(|(name, url)| format!("{name}={url}")).collect();
    for (n, name) in names.iter().enumerate() {
        let folder = all.folder(name);
        empty(&folder)?;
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
        let args = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value.to_owned()]).collect();
        all.start_program(name, client_url, &program, args)?;
    }
    find_etcd_leader(client, Peer { title: TITLES[1], names, urls: client_urls }).await
}

/// The same cluster, and who leads it now.
///
/// # Errors
/// When nobody does.
pub(crate) async fn find_etcd_leader(client: &Client, peer: Peer) -> Result<Peer> {
    let leader = until("a leader of etcd", async || {
        for (n, url) in peer.urls.iter().enumerate() {
            let status =
                client.ask(Method::POST, &format!("{url}/v3/maintenance/status"), Some(&json!({}))).await?;
            if status["leader"].is_string() && status["leader"] == status["header"]["member_id"] {
                return Ok(n);
            }
        }
        bail!("none leads")
    });
    let leader = leader.await?;
    Ok(peer.led_by(leader))
}

/// One put to etcd.
///
/// # Errors
/// When it is refused.
pub(crate) async fn etcd_put(client: &Client, url: &str, key: &str, value: &str) -> Result<()> {
    let body = json!({"key": BASE64.encode(key), "value": BASE64.encode(value)});
    client.ask(Method::POST, &format!("{url}/v3/kv/put"), Some(&body)).await.map(|_| ())
}

/// As etcd's JSON wants keys and values.
pub(crate) fn base64(text: &str) -> String {
    BASE64.encode(text)
}

fn empty(folder: &str) -> Result<()> {
    if Path::new(folder).exists() {
        std::fs::remove_dir_all(folder).with_context(|| format!("can't empty {folder}"))?;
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
