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
use ruvector_cluster_bench::figures::{median_of, ms, ratio_of, rounded, table};
use ruvector_cluster_local::processes::Processes;

use crate::client::{Client, until};
use crate::clusters::{self, Cluster, SHARDS, System};
use crate::lineup::{self, ETCD, Lineup, THIS_BUILD};
use crate::load::{self, Clients, HttpRequest, Measured, Requests, grpc};
use crate::{Common, Compared, writes};

/// The number of reading clients. When reads are measured under write load, as many others write.
const CLIENTS: usize = 64;

/// A kind of read that is measured on both clusters.
struct ReadMode {
    title: &'static str,
    /// The index of the node that is read from. 0 is the leader.
    node: usize,
    /// Whether the read may be stale, which etcd calls serializable.
    is_stale: bool,
    has_write_load: bool,
}

const MODES: [ReadMode; 4] = [
    ReadMode { title: "stale", node: 0, is_stale: true, has_write_load: false },
    ReadMode { title: "linearizable, leader", node: 0, is_stale: false, has_write_load: false },
    ReadMode { title: "linearizable, follower", node: 1, is_stale: false, has_write_load: false },
    ReadMode { title: "stale, under write load", node: 0, is_stale: true, has_write_load: true },
];

/// The result of one read load.
struct Cost {
    measured: Measured,
    /// The CPU time of all nodes, including that for any concurrent writes.
    cpu: Duration,
    /// The result of the concurrent write load, if there is one.
    written: Option<Measured>,
}

pub(crate) fn shard_reads(is_stale: bool) -> Requests {
    let query = if is_stale { "?consistency=stale" } else { "" };
    Requests::http(move |n| HttpRequest {
        method: Method::GET,
        path: format!("/v1/shards/{}{query}", n % SHARDS),
        body: String::new(),
    })
}

fn etcd_ranges(is_serializable: bool) -> Requests {
    Requests::grpc(grpc::RANGE, move |n| {
        grpc::range(format!("shards/{}", n % SHARDS).as_bytes(), is_serializable)
    })
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// If a cluster or a request fails.
pub(crate) async fn run(options: &Compared, processes: &mut Processes) -> Result<()> {
    let (common, client, lineup) = (&options.common, Client::new()?, Lineup::new(options)?);
    let sharings = options.clients(CLIENTS, &writes::PER_CONNECTION);
    let cases: Vec<(&ReadMode, Clients)> =
        MODES.iter().flat_map(|mode| sharings.iter().map(move |clients| (mode, *clients))).collect();
    let (mut costs, mut bare) = (lineup.results(cases.len()), Vec::new());
    for round in 0..common.rounds {
        let mut running = lineup.start(round, &client, processes).await?;
        let shard = clusters::wait_for_shards(&client, &running[THIS_BUILD]).await?;
        for n in 0..SHARDS {
            clusters::etcd_put(&client, &running[ETCD].urls[0], &format!("shards/{n}"), &shard).await?;
        }
        let handler = start_bare(common, &client, processes, &running[THIS_BUILD]).await?;
        tokio::time::sleep(clusters::PAUSE).await;
        bare.push(measure(common, processes, &handler, cases[0]).await?);
        handler.kill(processes)?;
        for (case, system) in lineup.schedule(round, cases.len()) {
            lineup::settle(&client, &mut running[system]).await?;
            costs[case][system].push(measure(common, processes, &running[system], cases[case]).await?);
        }
        running.iter().try_for_each(|cluster| cluster.kill(processes))?;
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    print(&lineup.titles, &cases, &bare, &costs);
    Ok(())
}

async fn measure(
    common: &Common,
    processes: &Processes,
    cluster: &Cluster,
    (mode, clients): (&ReadMode, Clients),
) -> Result<Cost> {
    let reads = match cluster.system {
        System::Control => shard_reads(mode.is_stale),
        System::Etcd => etcd_ranges(mode.is_stale),
    };
    let cpu = || anyhow::Ok(cluster.cpu_times(processes)?.iter().sum::<Duration>());
    let before = cpu()?;
    let time = Duration::from_secs(common.seconds);
    let read = load::run(&cluster.urls[mode.node], reads, clients, time);
    let (measured, written) = if mode.has_write_load {
        let (read, written) =
            tokio::join!(read, load::run(&cluster.urls[0], writes::updates(cluster.system), clients, time));
        (read?, Some(written?))
    } else {
        (read.await?, None)
    };
    let errors = measured.errors + written.map_or(0, |written| written.errors);
    ensure!(errors == 0, "{}, {}: failed requests: {errors}", cluster.names[0], mode.title);
    Ok(Cost { measured, cpu: cpu()?.saturating_sub(before), written })
}

/// Starts this program as the bare handler, which serves a copy of the leader's response.
async fn start_bare(
    common: &Common,
    client: &Client,
    processes: &mut Processes,
    control: &Cluster,
) -> Result<Cluster> {
    let body = client.text(&format!("{}/v1/shards/1?consistency=stale", control.urls[0])).await?;
    let file = common.dirs.work_dir.join("bare.json");
    std::fs::write(&file, body)?;
    let addr = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let file = file.to_string_lossy().into_owned();
    let args = ["bare", "--listen", &addr, "--body", &file].map(str::to_owned).to_vec();
    processes.start_program("bare", &addr, &std::env::current_exe()?, args)?;
    let url = format!("http://{addr}");
    until("the bare handler to start", async || client.text(&format!("{url}/v1/shards/1")).await).await?;
    Ok(Cluster { system: System::Control, names: vec!["bare".to_owned()], urls: vec![url] })
}

/// Serves the bare handler: an axum router with the shard route, which returns a precomputed body and headers.
///
/// # Errors
/// If the body cannot be read, or the server cannot listen or fails.
pub(crate) async fn serve_bare(listen: &str, body: &Path) -> Result<()> {
    let body = Bytes::from(std::fs::read(body).context("cannot read the file given by --body")?);
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::ETAG, HeaderValue::from_static("\"1001\""));
    headers.insert(HeaderName::from_static("x-cluster-revision"), HeaderValue::from_static("1001"));
    headers.insert(HeaderName::from_static("x-request-id"), HeaderValue::from_static("5f1c3a77-1a2b"));
    let shared = Arc::new((headers, body));
    let handler = async |State(shared): State<Arc<(HeaderMap, Bytes)>>| (shared.0.clone(), shared.1.clone());
    let router = Router::new().route("/v1/shards/{id}", get(handler)).with_state(shared);
    let listener =
        tokio::net::TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
    axum::serve(listener, router).await.context("the bare handler failed")
}

fn row(mode: &str, clients: Clients, title: &str, costs: &[Cost]) -> Vec<String> {
    let time = |of: &dyn Fn(&Measured) -> Duration| {
        ms(Duration::from_secs_f64(median_of(costs, |cost| of(&cost.measured).as_secs_f64())))
    };
    let micros = |cpu: &dyn Fn(&Cost) -> Duration| {
        rounded(median_of(costs, |cost| cpu(cost).as_secs_f64() * 1e6 / cost.measured.requests))
    };
    let is_read_only = costs.iter().all(|cost| cost.written.is_none());
    let written = median_of(costs, |cost| cost.written.map_or(0.0, |written| written.per_s()));
    vec![
        mode.to_owned(),
        clients.per_connection.to_string(),
        title.to_owned(),
        rounded(median_of(costs, |cost| cost.measured.per_s())),
        time(&|measured| measured.p50),
        time(&|measured| measured.p99),
        if is_read_only { micros(&|cost| cost.cpu) } else { String::new() },
        micros(&|cost| cost.measured.cpu),
        if is_read_only { String::new() } else { rounded(written) },
    ]
}

fn print(titles: &[String], cases: &[(&ReadMode, Clients)], bare: &[Cost], costs: &[Vec<Vec<Cost>>]) {
    let mut rows = vec![row("constant", cases[0].1, "bare axum handler", bare)];
    for ((mode, clients), systems) in cases.iter().zip(costs) {
        rows.extend(titles.iter().zip(systems).map(|(title, costs)| row(mode.title, *clients, title, costs)));
    }
    let head = [
        "read",
        "per connection",
        "system",
        "reads/s",
        "p50",
        "p99",
        "node CPU us/read",
        "generator CPU us/read",
        "concurrent writes/s",
    ];
    table(&format!("Reads of a shard by {CLIENTS} clients"), &head, &rows);
    let per_s = |cost: &Cost| cost.measured.per_s();
    println!("\nstale reads, ratio to the bare handler: {}", ratio_of(&costs[0][THIS_BUILD], bare, per_s));
    for ((mode, clients), systems) in cases.iter().zip(costs).filter(|((mode, _), _)| !mode.has_write_load) {
        for (title, other) in titles.iter().zip(systems).skip(1) {
            let what = format!("{}, {} per connection, ratio to {title}", mode.title, clients.per_connection);
            println!("{what}: {}", ratio_of(&systems[THIS_BUILD], other, per_s));
        }
    }
}
