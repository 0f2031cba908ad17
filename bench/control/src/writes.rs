//! The write benchmark: updates the labels of 1,000 data nodes. The baseline is etcd's put, with keys and values of the same
//! length. Other builds of the control node can run beside them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_local::processes::Processes;

use crate::Common;
use crate::client::Client;
use crate::figures::{median, ms, table, whole};
use crate::load::{self, Measured, Requests, grpc, http_request};
use crate::machine;
use crate::peers::{self, DATA_NODES, Peer};

/// The numbers of concurrent clients.
const CLIENTS: [usize; 3] = [1, 64, 256];
/// How long the CPU time of an idle cluster is measured.
const IDLE: Duration = Duration::from_secs(10);

/// A cluster, and the way in which clients connect to it.
struct Contender {
    title: String,
    /// The index of its cluster in a round.
    peer: usize,
    requests: fn() -> Requests,
    /// Whether it differs from another contender only with several clients.
    needs_clients: bool,
}

/// The result of one load.
struct Cost {
    measured: Measured,
    /// CPU time of each process, the leader first.
    cpu: Vec<Duration>,
    /// Syncs of the leader's log.
    syncs: f64,
}

/// Returns requests that change the labels of so many data nodes.
pub(crate) fn of_labels(nodes: usize) -> Requests {
    Requests::Http(Box::new(move |n, into| {
        http_request(into, "PATCH", &format!("/v1/nodes/d{}", n % nodes), &labels(n));
    }))
}

/// Returns puts to etcd with keys and values of the same length. The clients share so many HTTP/2 connections.
pub(crate) fn of_keys(connections: usize) -> Requests {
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
    let contender = |title: &str, peer, requests| Contender {
        title: title.to_owned(),
        peer,
        requests,
        needs_clients: false,
    };
    let labels: fn() -> Requests = || of_labels(DATA_NODES);
    let mut all = vec![
        contender(peers::TITLES[peers::OURS], peers::OURS, labels),
        contender("etcd, one connection", 1, || of_keys(1)),
        Contender {
            needs_clients: true,
            ..contender("etcd, a connection per client", 1, || of_keys(usize::MAX))
        },
    ];
    all.extend(
        others.iter().zip(2..).map(|(program, peer)| contender(&program.display().to_string(), peer, labels)),
    );
    all
}

/// Measures this build, etcd and the control node binaries in `others`, and prints the results.
///
/// # Errors
/// If a cluster or a request fails.
pub(crate) async fn run(common: &Common, others: &[PathBuf], all: &mut Processes) -> Result<()> {
    let (client, contenders) = (Client::new()?, contenders(others));
    let mut costs = CLIENTS.map(|_| contenders.iter().map(|_| Vec::new()).collect::<Vec<Vec<Cost>>>());
    for round in 0..common.rounds {
        let mut clusters = Vec::from(peers::start_both(&client, all).await?);
        for (n, program) in others.iter().enumerate() {
            let other = peers::start_other_build(&client, all, n, program).await?;
            peers::register(&client, &other, DATA_NODES).await?;
            clusters.push(other);
        }
        for (n, clients) in CLIENTS.into_iter().enumerate() {
            for which in peers::in_turn(round + n, contenders.len()) {
                let Contender { peer, requests, needs_clients, .. } = &contenders[which];
                if clients > 1 || !needs_clients {
                    let cost = measure(common, &client, all, &clusters[*peer], requests(), clients).await?;
                    costs[n][which].push(cost);
                }
            }
        }
        clusters.iter().try_for_each(|peer| peer.end(all))?;
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    print(&contenders, &costs);
    print_idle(&client, all).await
}

async fn measure(
    common: &Common,
    client: &Client,
    all: &Processes,
    peer: &Peer,
    requests: Requests,
    clients: usize,
) -> Result<Cost> {
    tokio::time::sleep(peers::REST).await;
    let before = (peer.cpu_times(all)?, log_syncs(client, peer).await?);
    let time = Duration::from_secs(common.seconds);
    let measured = load::run(&peer.urls[0], requests, clients, time).await?;
    let after = (peer.cpu_times(all)?, log_syncs(client, peer).await?);
    ensure!(measured.errors == 0, "{} requests failed at {}", measured.errors, peer.urls[0]);
    Ok(Cost {
        measured,
        cpu: after.0.iter().zip(&before.0).map(|(after, before)| after.saturating_sub(*before)).collect(),
        syncs: after.1 - before.1,
    })
}

/// Returns the number of syncs of the leader's log so far, from its metrics.
async fn log_syncs(client: &Client, peer: &Peer) -> Result<f64> {
    let text = client.text(&format!("{}/metrics", peer.urls[0])).await?;
    let number = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|number| number.parse::<f64>().ok())
    };
    let ours = number("ruvector_cluster_raft_log_syncs_total");
    ours.or_else(|| number("etcd_disk_wal_fsync_duration_seconds_count"))
        .context("the metrics have no count of log syncs")
}

/// Returns the median of a figure over the rounds.
fn over(costs: &[Cost], of: impl Fn(&Cost) -> f64) -> f64 {
    median(&costs.iter().map(of).collect::<Vec<f64>>())
}

fn row(clients: usize, title: &str, costs: &[Cost], ours: &[Cost]) -> Vec<String> {
    let micros = |cpu: &dyn Fn(&Cost) -> Duration| {
        whole(over(costs, |cost| cpu(cost).as_secs_f64() * 1e6 / cost.measured.requests))
    };
    let time = |of: &dyn Fn(&Cost) -> Duration| {
        ms(Duration::from_secs_f64(over(costs, |cost| of(cost).as_secs_f64())))
    };
    let per_s = |costs: &[Cost]| over(costs, |cost| cost.measured.per_s());
    vec![
        clients.to_string(),
        title.to_owned(),
        whole(per_s(costs)),
        format!("{:.2}", per_s(ours) / per_s(costs)),
        time(&|cost| cost.measured.p50),
        time(&|cost| cost.measured.p99),
        micros(&|cost| cost.cpu[0]),
        format!("{}, {}", micros(&|cost| cost.cpu[1]), micros(&|cost| cost.cpu[2])),
        micros(&|cost| cost.measured.cpu),
        format!("{:.1}", over(costs, |cost| cost.measured.requests / cost.syncs)),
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
        "cluster",
        "writes/s",
        "this build's ratio",
        "p50",
        "p99",
        "CPU us per write: leader",
        "followers",
        "generator",
        "writes per sync",
    ];
    table("Writes", &head, &rows);
}

/// Measures and prints the CPU use of both clusters without any client.
async fn print_idle(client: &Client, all: &mut Processes) -> Result<()> {
    let clusters = [peers::start_ours(client, all).await?, peers::start_etcd(client, all).await?];
    tokio::time::sleep(peers::REST).await;
    let before = [clusters[0].cpu_times(all)?, clusters[1].cpu_times(all)?];
    tokio::time::sleep(IDLE).await;
    let mut rows = Vec::new();
    for (peer, before) in clusters.iter().zip(before) {
        let used =
            peer.cpu_times(all)?.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before));
        let percents = used.map(|cpu| format!("{:.1} %", cpu.as_secs_f64() * 100.0 / IDLE.as_secs_f64()));
        rows.push([peer.title.to_owned()].into_iter().chain(percents).collect());
    }
    table(
        "CPU use of an idle cluster, as a share of one core",
        &["cluster", "leader", "follower", "follower"],
        &rows,
    );
    Ok(())
}
