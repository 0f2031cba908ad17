//! The write benchmark: updates the labels of 1,000 data nodes. The baseline is etcd's put, with keys and values of the same
//! length.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_local::processes::Processes;

use crate::Common;
use crate::client::Client;
use crate::figures::{goal, median, ms, table, whole};
use crate::load::{self, Measured, Requests, grpc, http_request};
use crate::machine;
use crate::peers::{self, DATA_NODES, Peer};

/// One, many, very many.
const CLIENTS: [usize; 3] = [1, 64, 256];

/// Who is measured, and how.
struct Contender {
    title: &'static str,
    /// Its place in what [`peers::start_both`] answers.
    peer: usize,
    requests: fn() -> Requests,
}

const CONTENDERS: [Contender; 3] = [
    Contender { title: "ruvector-cluster", peer: peers::OURS, requests: || of_labels(DATA_NODES) },
    Contender { title: "etcd, one connection", peer: 1, requests: || of_keys(1) },
    Contender { title: "etcd, one for each client", peer: 1, requests: || of_keys(usize::MAX) },
];

/// What one load cost, beside what the generator measured.
struct Cost {
    measured: Measured,
    /// CPU time of each process, the leader first.
    cpu: Vec<Duration>,
    /// Syncs of the leader's log, and entries made durable by them; etcd counts the first only.
    syncs: f64,
    entries: Option<f64>,
}

/// Changes of the labels of so many data nodes.
pub(crate) fn of_labels(nodes: usize) -> Requests {
    Requests::Http(Box::new(move |n, into| {
        http_request(into, "PATCH", &format!("/v1/nodes/d{}", n % nodes), &labels(n));
    }))
}

/// Puts to etcd, of keys and values as long; its clients share so many HTTP/2 connections.
pub(crate) fn of_keys(connections: usize) -> Requests {
    let message = |n, into: &mut Vec<u8>| {
        grpc::write_put(into, format!("nodes/d{}", n % DATA_NODES).as_bytes(), labels(n).as_bytes());
    };
    Requests::Grpc { method: grpc::PUT, connections, message: Box::new(message) }
}

fn labels(n: usize) -> String {
    format!(r#"{{"labels":{{"version":"{}"}}}}"#, 10_000_000 + n)
}

/// Measures and prints.
///
/// # Errors
/// When a cluster fails, or answers an error.
pub(crate) async fn run(common: &Common, all: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let mut costs: [[Vec<Cost>; CONTENDERS.len()]; CLIENTS.len()] = Default::default();
    for round in 0..common.rounds {
        let both = peers::start_both(&client, all).await?;
        for (n, clients) in CLIENTS.into_iter().enumerate() {
            // A single client has one connection either way.
            let contenders = if clients == 1 { CONTENDERS.len() - 1 } else { CONTENDERS.len() };
            for which in peers::in_turn(round + n, contenders) {
                let Contender { peer, requests, .. } = &CONTENDERS[which];
                let cost = measure(common, &client, all, &both[*peer], requests(), clients).await?;
                costs[n][which].push(cost);
            }
        }
        both.iter().try_for_each(|peer| peer.end(all))?;
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    let disk = machine::fdatasyncs_per_s(&common.work_dir)?;
    print(&costs, disk);
    Ok(())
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
    let before = (peer.cpu_times(all)?, log_work(client, peer).await?);
    let time = Duration::from_secs(common.seconds);
    let measured = load::run(&peer.urls[0], requests, clients, time).await?;
    let after = (peer.cpu_times(all)?, log_work(client, peer).await?);
    ensure!(measured.errors == 0, "{} requests failed at {}", measured.errors, peer.title);
    Ok(Cost {
        measured,
        cpu: after.0.iter().zip(&before.0).map(|(after, before)| after.saturating_sub(*before)).collect(),
        syncs: after.1.0 - before.1.0,
        entries: after.1.1.zip(before.1.1).map(|(after, before)| after - before),
    })
}

/// Syncs of the leader's log so far, and entries in it, as its metrics tell.
async fn log_work(client: &Client, peer: &Peer) -> Result<(f64, Option<f64>)> {
    let text = client.text(&format!("{}/metrics", peer.urls[0])).await?;
    let number = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|number| number.parse::<f64>().ok())
    };
    let ours = number("ruvector_cluster_raft_log_syncs_total");
    let syncs = ours.or_else(|| number("etcd_disk_wal_fsync_duration_seconds_count"));
    Ok((syncs.context("its metrics tell no syncs")?, number("ruvector_cluster_raft_log_entries_total")))
}

/// The median of a figure over the rounds.
fn over(costs: &[Cost], of: impl Fn(&Cost) -> f64) -> f64 {
    median(&costs.iter().map(of).collect::<Vec<f64>>())
}

fn row(clients: usize, title: &str, costs: &[Cost], disk: f64) -> Vec<String> {
    let micros = |cpu: &dyn Fn(&Cost) -> Duration| {
        whole(over(costs, |cost| cpu(cost).as_secs_f64() * 1e6 / cost.measured.requests))
    };
    let time = |of: &dyn Fn(&Cost) -> Duration| {
        ms(Duration::from_secs_f64(over(costs, |cost| of(cost).as_secs_f64())))
    };
    let syncs = over(costs, |cost| cost.syncs / cost.measured.time.as_secs_f64());
    let a_sync = over(costs, |cost| cost.entries.unwrap_or(cost.measured.requests) / cost.syncs);
    vec![
        clients.to_string(),
        title.to_owned(),
        whole(over(costs, |cost| cost.measured.per_s())),
        time(&|cost| cost.measured.p50),
        time(&|cost| cost.measured.p99),
        micros(&|cost| cost.cpu[0]),
        format!("{}, {}", micros(&|cost| cost.cpu[1]), micros(&|cost| cost.cpu[2])),
        micros(&|cost| cost.measured.cpu),
        format!("{a_sync:.1}"),
        format!("{:.0} %", syncs * 100.0 / disk),
    ]
}

fn print(costs: &[[Vec<Cost>; CONTENDERS.len()]; CLIENTS.len()], disk: f64) {
    let mut rows = Vec::new();
    for (clients, costs) in CLIENTS.into_iter().zip(costs) {
        let measured = CONTENDERS.iter().zip(costs).filter(|(_, costs)| !costs.is_empty());
        rows.extend(measured.map(|(contender, costs)| row(clients, contender.title, costs, disk)));
    }
    let head = [
        "clients",
        "cluster",
        "writes/s",
        "p50",
        "p99",
        "CPU us a write: leader",
        "followers",
        "generator",
        "writes a sync",
        "syncs of the disk's",
    ];
    table(&format!("Writes; the disk does {} syncs a second alone", whole(disk)), &head, &rows);
    println!();
    for (clients, costs) in CLIENTS.into_iter().zip(costs) {
        for (contender, theirs) in CONTENDERS.iter().zip(costs).skip(1).filter(|(_, costs)| !costs.is_empty())
        {
            let per_s = |costs: &[Cost]| over(costs, |cost| cost.measured.per_s());
            let at_least = if clients == 1 { 1.0 } else { 1.5 };
            let what = format!("writes over those of {}, clients: {clients}", contender.title);
            goal(&what, per_s(&costs[0]) / per_s(theirs), at_least);
        }
    }
}
