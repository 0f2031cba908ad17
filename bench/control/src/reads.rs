//! The read benchmark: 64 clients fetch a shard. The baselines are etcd's range requests, and a bare axum handler that returns
//! the same bytes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::routing::get;
use bytes::Bytes;
use reqwest::Method;
use ruvector_cluster_local::processes::Processes;

use crate::Common;
use crate::client::{Client, until};
use crate::figures::{median, ms, print_ratio, table, whole};
use crate::load::{self, Measured, Requests, grpc, http_request};
use crate::peers::{self, DATA_NODES, Peer, SHARDS};
use crate::writes;

const CLIENTS: usize = 64;
/// Of the writes beside which reads are measured.
const WRITERS: usize = 64;
/// HTTP/2 connections that etcd's clients share: a read costs it a third less CPU time than with one for each.
const ETCD_CONNECTIONS: usize = 1;

/// What both clusters are asked, and of which node.
struct Way {
    title: &'static str,
    /// 0 is the leader.
    node: usize,
    /// etcd calls it serializable.
    is_stale: bool,
    is_beside_writes: bool,
}

const WAYS: [Way; 4] = [
    Way { title: "stale", node: 0, is_stale: true, is_beside_writes: false },
    Way { title: "linearizable, leader", node: 0, is_stale: false, is_beside_writes: false },
    Way { title: "linearizable, follower", node: 1, is_stale: false, is_beside_writes: false },
    Way { title: "stale, beside writes", node: 0, is_stale: true, is_beside_writes: true },
];

/// One load of reads.
struct Cost {
    measured: Measured,
    /// CPU time of all nodes; a load of writes beside it is in it.
    cpu: Duration,
    /// The writes beside it.
    written: Option<Measured>,
}

pub(crate) fn of_shards(is_stale: bool) -> Requests {
    let query = if is_stale { "?consistency=stale" } else { "" };
    Requests::Http(Box::new(move |n, into| {
        http_request(into, "GET", &format!("/v1/shards/{}{query}", n % SHARDS), "");
    }))
}

fn of_keys(is_serializable: bool) -> Requests {
    let message = move |n, into: &mut Vec<u8>| {
        grpc::write_range(into, format!("shards/{}", n % SHARDS).as_bytes(), is_serializable);
    };
    Requests::Grpc { method: grpc::RANGE, connections: ETCD_CONNECTIONS, message: Box::new(message) }
}

/// Measures and prints.
///
/// # Errors
/// When a cluster fails, or answers an error.
pub(crate) async fn run(common: &Common, all: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let mut bare = Vec::new();
    let mut costs: [[Vec<Cost>; 2]; WAYS.len()] = Default::default();
    for round in 0..common.rounds {
        let both = peers::start_both(&client, all).await?;
        let shard = wait_for_shards(&client, &both[0]).await?;
        for n in 0..SHARDS {
            peers::etcd_put(&client, &both[1].urls[0], &format!("shards/{n}"), &shard).await?;
        }
        let handler = start_bare(common, &client, all, &both[0]).await?;
        bare.push(measure(common, all, &handler, &WAYS[0], peers::OURS).await?);
        handler.end(all)?;
        for (n, way) in WAYS.iter().enumerate() {
            for which in peers::in_turn(round + n, both.len()) {
                costs[n][which].push(measure(common, all, &both[which], way, which).await?);
            }
        }
        both.iter().try_for_each(|peer| peer.end(all))?;
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    print(&bare, &costs);
    Ok(())
}

async fn measure(common: &Common, all: &Processes, peer: &Peer, way: &Way, which: usize) -> Result<Cost> {
    let (reads, writes) = if which == peers::OURS {
        (of_shards(way.is_stale), writes::of_labels(DATA_NODES))
    } else {
        (of_keys(way.is_stale), writes::of_keys(ETCD_CONNECTIONS))
    };
    tokio::time::sleep(peers::REST).await;
    let cpu = || anyhow::Ok(peer.cpu_times(all)?.iter().sum::<Duration>());
    let before = cpu()?;
    let time = Duration::from_secs(common.seconds);
    let read = load::run(&peer.urls[way.node], reads, CLIENTS, time);
    let (measured, written) = if way.is_beside_writes {
        let (read, written) = tokio::join!(read, load::run(&peer.urls[0], writes, WRITERS, time));
        (read?, Some(written?))
    } else {
        (read.await?, None)
    };
    let errors = measured.errors + written.map_or(0, |written| written.errors);
    ensure!(errors == 0, "{}, {}: {errors} requests failed", peer.title, way.title);
    Ok(Cost { measured, cpu: cpu()?.saturating_sub(before), written })
}

/// Waits until shards have copies; answers one of them.
pub(crate) async fn wait_for_shards(client: &Client, ours: &Peer) -> Result<String> {
    let url = format!("{}/v1/shards/{}?consistency=stale", ours.urls[0], SHARDS - 1);
    until("shards that are assigned", async || {
        let shard = client.ask(Method::GET, &url, None).await?;
        ensure!(shard["primary"].is_string(), "it has no primary yet: {shard}");
        Ok(shard.to_string())
    })
    .await
}

/// Starts this program as the bare handler, which answers what the leader answers.
async fn start_bare(common: &Common, client: &Client, all: &mut Processes, ours: &Peer) -> Result<Peer> {
    let body = client.text(&format!("{}/v1/shards/1?consistency=stale", ours.urls[0])).await?;
    let file = common.work_dir.join("bare.json");
    std::fs::write(&file, body)?;
    let addr = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let file = file.to_string_lossy().into_owned();
    let args = ["bare", "--listen", &addr, "--body", &file].map(str::to_owned).to_vec();
    all.start_program("bare", &addr, &std::env::current_exe()?, args)?;
    let url = format!("http://{addr}");
    until("the bare handler", async || client.text(&format!("{url}/v1/shards/1")).await).await?;
    Ok(Peer { title: "bare axum handler", names: vec!["bare".to_owned()], urls: vec![url] })
}

/// The bare handler: the same router, the same path, a body and headers made before.
///
/// # Errors
/// When it can't serve.
pub(crate) async fn serve_bare(listen: &str, body: &Path) -> Result<()> {
    let body = Bytes::from(std::fs::read(body).context("can't read the body")?);
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::ETAG, HeaderValue::from_static("\"1001\""));
    headers.insert(HeaderName::from_static("x-cluster-revision"), HeaderValue::from_static("1001"));
    headers.insert(HeaderName::from_static("x-request-id"), HeaderValue::from_static("5f1c3a77-1a2b"));
    let shared = Arc::new((headers, body));
    let answer = async |State(shared): State<Arc<(HeaderMap, Bytes)>>| (shared.0.clone(), shared.1.clone());
    let router = Router::new().route("/v1/shards/{id}", get(answer)).with_state(shared);
    let listener =
        tokio::net::TcpListener::bind(listen).await.with_context(|| format!("can't bind {listen}"))?;
    axum::serve(listener, router).await.context("the bare handler ended")
}

/// The median of a figure over the rounds.
fn over(costs: &[Cost], of: impl Fn(&Cost) -> f64) -> f64 {
    median(&costs.iter().map(of).collect::<Vec<f64>>())
}

fn row(way: &str, title: &str, costs: &[Cost]) -> Vec<String> {
    let time = |of: &dyn Fn(&Measured) -> Duration| {
        ms(Duration::from_secs_f64(over(costs, |cost| of(&cost.measured).as_secs_f64())))
    };
    let micros = |cpu: &dyn Fn(&Cost) -> Duration| {
        whole(over(costs, |cost| cpu(cost).as_secs_f64() * 1e6 / cost.measured.requests))
    };
    let is_alone = costs.iter().all(|cost| cost.written.is_none());
    let written = over(costs, |cost| cost.written.map_or(0.0, |written| written.per_s()));
    vec![
        way.to_owned(),
        title.to_owned(),
        whole(over(costs, |cost| cost.measured.per_s())),
        time(&|measured| measured.p50),
        time(&|measured| measured.p99),
        if is_alone { micros(&|cost| cost.cpu) } else { String::new() },
        micros(&|cost| cost.measured.cpu),
        if is_alone { String::new() } else { whole(written) },
    ]
}

fn print(bare: &[Cost], costs: &[[Vec<Cost>; 2]; WAYS.len()]) {
    let mut rows = vec![row("a fixed answer", "bare axum handler", bare)];
    for (way, pair) in WAYS.iter().zip(costs) {
        rows.extend(peers::TITLES.iter().zip(pair).map(|(title, costs)| row(way.title, title, costs)));
    }
    let head = ["read", "of", "answers/s", "p50", "p99", "CPU us an answer: nodes", "generator", "writes/s"];
    table(&format!("Reads of a shard by {CLIENTS} clients"), &head, &rows);
    let per_s = |costs: &[Cost]| over(costs, |cost| cost.measured.per_s());
    println!();
    print_ratio("stale reads, ratio to the bare handler", per_s(&costs[0][0]) / per_s(bare));
    for (way, [ours, etcd]) in WAYS.iter().zip(costs).filter(|(way, _)| !way.is_beside_writes) {
        print_ratio(&format!("{}, ratio to etcd", way.title), per_s(ours) / per_s(etcd));
    }
}
