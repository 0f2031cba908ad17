//! The write benchmark: updates the labels of 1,000 data nodes. The baseline is etcd's put, with keys and values of the same
//! length. Other builds of the control node can be measured in the same run.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_bench::figures::{median, ms, rounded, table};
use ruvector_cluster_local::processes::Processes;

use crate::Common;
use crate::client::Client;
use crate::clusters::{self, Cluster, DATA_NODES};
use crate::load::{self, Measured, Requests, grpc, http_request};

/// The numbers of concurrent clients.
const CLIENTS: [usize; 3] = [1, 64, 256];
/// How long the CPU time of an idle cluster is measured.
const IDLE: Duration = Duration::from_secs(10);

/// A cluster, and the way in which clients connect to it.
struct Contender {
    title: String,
    /// The index of its cluster in a round.
    cluster: usize,
    requests: fn() -> Requests,
    /// Whether it differs from another contender only with several clients.
    needs_several_clients: bool,
}

/// The result of one load.
struct Cost {
    measured: Measured,
    /// CPU time of each process, the leader first.
    cpu: Vec<Duration>,
    /// Syncs of the leader's log.
    syncs: f64,
}

/// Returns requests that update the labels of `nodes` data nodes in turn.
pub(crate) fn label_updates(nodes: usize) -> Requests {
    Requests::Http(Box::new(move |n, into| {
        http_request(into, "PATCH", &format!("/v1/nodes/d{}", n % nodes), &labels(n));
    }))
}

/// Returns puts to etcd with keys and values of the same length. The clients share `connections` HTTP/2 connections.
pub(crate) fn etcd_puts(connections: usize) -> Requests {
    let message = |n, into: &mut Vec<u8>| {
        grpc::write_put(into, format!("nodes/d{}", n % DATA_NODES).as_bytes(), labels(n).as_bytes());
    };
    Requests::Grpc { method: grpc::PUT, connections, message: Box::new(message) }
}

fn labels(n: usize) -> String {
    format!(r#"{{"labels":{{"version":"{}"}}}}"#, 10_000_000 + n)
}

/// Returns this build, etcd with both kinds of connection, and then the other builds.
fn contenders(others: &[PathBuf]) -> Vec<Contender> {
    let contender = |title: &str, cluster, requests| Contender {
        title: title.to_owned(),
        cluster,
        requests,
        needs_several_clients: false,
    };
    let labels: fn() -> Requests = || label_updates(DATA_NODES);
    let mut list = vec![
        contender(clusters::TITLES[clusters::CONTROL], clusters::CONTROL, labels),
        contender("etcd, one connection", 1, || etcd_puts(1)),
        Contender {
            needs_several_clients: true,
            ..contender("etcd, a connection per client", 1, || etcd_puts(usize::MAX))
        },
    ];
    list.extend(
        others
            .iter()
            .zip(2..)
            .map(|(program, cluster)| contender(&program.display().to_string(), cluster, labels)),
    );
    list
}

/// Measures this build, etcd and the control node binaries in `others`, and prints the results.
///
/// # Errors
/// If a cluster or a request fails.
pub(crate) async fn run(common: &Common, others: &[PathBuf], processes: &mut Processes) -> Result<()> {
    let (client, contenders) = (Client::new()?, contenders(others));
    let mut costs = CLIENTS.map(|_| contenders.iter().map(|_| Vec::new()).collect::<Vec<Vec<Cost>>>());
    for round in 0..common.rounds {
        let running = clusters::start_all(&client, others, processes).await?;
        for (n, clients) in CLIENTS.into_iter().enumerate() {
            for which in clusters::alternating_order(round + n, contenders.len()) {
                let Contender { cluster, requests, needs_several_clients, .. } = &contenders[which];
                if clients > 1 || !needs_several_clients {
                    let cost =
                        measure(common, &client, processes, &running[*cluster], requests(), clients).await?;
                    costs[n][which].push(cost);
                }
            }
        }
        running.iter().try_for_each(|cluster| cluster.kill(processes))?;
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    print(&contenders, &costs);
    print_idle(&client, processes).await
}

async fn measure(
    common: &Common,
    client: &Client,
    processes: &Processes,
    cluster: &Cluster,
    requests: Requests,
    clients: usize,
) -> Result<Cost> {
    tokio::time::sleep(clusters::PAUSE).await;
    let before = (cluster.cpu_times(processes)?, log_syncs(client, cluster).await?);
    let time = Duration::from_secs(common.seconds);
    let measured = load::run(&cluster.urls[0], requests, clients, time).await?;
    let after = (cluster.cpu_times(processes)?, log_syncs(client, cluster).await?);
    ensure!(measured.errors == 0, "failed requests to {}: {}", cluster.urls[0], measured.errors);
    Ok(Cost {
        measured,
        cpu: after.0.iter().zip(&before.0).map(|(after, before)| after.saturating_sub(*before)).collect(),
        syncs: after.1 - before.1,
    })
}

/// Returns the number of syncs of the leader's log so far, from its metrics.
async fn log_syncs(client: &Client, cluster: &Cluster) -> Result<f64> {
    let text = client.text(&format!("{}/metrics", cluster.urls[0])).await?;
    let number = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|number| number.parse::<f64>().ok())
    };
    number("ruvector_cluster_raft_log_syncs_total")
        .or_else(|| number("etcd_disk_wal_fsync_duration_seconds_count"))
        .context("the metrics have no count of log syncs")
}

/// Returns the median of a figure over the rounds.
fn median_of(costs: &[Cost], of: impl Fn(&Cost) -> f64) -> f64 {
    median(&costs.iter().map(of).collect::<Vec<f64>>())
}

fn row(clients: usize, title: &str, costs: &[Cost], this_build: &[Cost]) -> Vec<String> {
    let micros = |cpu: &dyn Fn(&Cost) -> Duration| {
        rounded(median_of(costs, |cost| cpu(cost).as_secs_f64() * 1e6 / cost.measured.requests))
    };
    let time = |of: &dyn Fn(&Cost) -> Duration| {
        ms(Duration::from_secs_f64(median_of(costs, |cost| of(cost).as_secs_f64())))
    };
    let per_s = |costs: &[Cost]| median_of(costs, |cost| cost.measured.per_s());
    vec![
        clients.to_string(),
        title.to_owned(),
        rounded(per_s(costs)),
        format!("{:.2}", per_s(this_build) / per_s(costs)),
        time(&|cost| cost.measured.p50),
        time(&|cost| cost.measured.p99),
        micros(&|cost| cost.cpu[0]),
        format!("{}, {}", micros(&|cost| cost.cpu[1]), micros(&|cost| cost.cpu[2])),
        micros(&|cost| cost.measured.cpu),
        format!("{:.1}", median_of(costs, |cost| cost.measured.requests / cost.syncs)),
    ]
}

fn print(contenders: &[Contender], costs: &[Vec<Vec<Cost>>]) {
    let mut rows = Vec::new();
    for (clients, costs) in CLIENTS.into_iter().zip(costs) {
        let measured = contenders.iter().zip(costs).filter(|(_, costs)| !costs.is_empty());
        rows.extend(measured.map(|(contender, own)| row(clients, &contender.title, own, &costs[0])));
    }
    let head = [
        "clients",
        "system",
        "writes/s",
        "this build / system",
        "p50",
        "p99",
        "leader CPU us/write",
        "follower CPU us/write",
        "generator CPU us/write",
        "writes per sync",
    ];
    table("Writes", &head, &rows);
}

/// Measures and prints the CPU use of both clusters without any client.
async fn print_idle(client: &Client, processes: &mut Processes) -> Result<()> {
    let running = [
        clusters::start_control_cluster(client, processes).await?,
        clusters::start_etcd(client, processes).await?,
    ];
    tokio::time::sleep(clusters::PAUSE).await;
    let before = [running[0].cpu_times(processes)?, running[1].cpu_times(processes)?];
    tokio::time::sleep(IDLE).await;
    let mut rows = Vec::new();
    for (cluster, before) in running.iter().zip(before) {
        let used = cluster
            .cpu_times(processes)?
            .into_iter()
            .zip(before)
            .map(|(after, before)| after.saturating_sub(before));
        let percents = used.map(|cpu| format!("{:.1} %", cpu.as_secs_f64() * 100.0 / IDLE.as_secs_f64()));
        rows.push([cluster.title.to_owned()].into_iter().chain(percents).collect());
    }
    table(
        "CPU use of an idle cluster, as a share of one core",
        &["system", "leader", "follower", "follower"],
        &rows,
    );
    Ok(())
}
