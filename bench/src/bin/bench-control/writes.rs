//! The write benchmark: updates the labels of 1,000 data nodes. The baseline is etcd's put, with keys and values of the same
//! length. Other builds of the control node can be measured in the same run.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use ruvector_cluster_bench::figures::{median_of, ms, ratio_of, rounded, table};
use ruvector_cluster_local::processes::Processes;

use crate::client::Client;
use crate::clusters::{self, Cluster, DATA_NODES, System};
use crate::lineup::{self, Lineup, THIS_BUILD};
use crate::load::{self, Clients, HttpRequest, Measured, Requests, grpc};
use crate::{Common, Compared};

/// The numbers of concurrent clients.
const CLIENTS: [usize; 3] = [1, 64, 256];
/// The default numbers of clients per connection. With the last, all clients share one.
pub(crate) const PER_CONNECTION: [usize; 3] = [1, 4, 256];
/// How long the CPU time of an idle cluster is measured.
const IDLE: Duration = Duration::from_secs(10);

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
    Requests::http(move |n| HttpRequest {
        method: Method::PATCH,
        path: format!("/v1/nodes/d{}", n % nodes),
        body: labels(n),
    })
}

/// Returns the label updates of [`DATA_NODES`] data nodes, or for etcd, puts with keys and values of the same length.
pub(crate) fn updates(system: System) -> Requests {
    match system {
        System::Control => label_updates(DATA_NODES),
        System::Etcd => Requests::grpc(grpc::PUT, |n| {
            grpc::put(format!("nodes/d{}", n % DATA_NODES).as_bytes(), labels(n).as_bytes())
        }),
    }
}

fn labels(n: usize) -> String {
    format!(r#"{{"labels":{{"version":"{}"}}}}"#, 10_000_000 + n)
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// If a cluster or a request fails.
pub(crate) async fn run(options: &Compared, processes: &mut Processes) -> Result<()> {
    let (common, client, lineup) = (&options.common, Client::new()?, Lineup::new(options)?);
    let cases: Vec<Clients> =
        CLIENTS.into_iter().flat_map(|count| options.clients(count, &PER_CONNECTION)).collect();
    let mut costs = lineup.results(cases.len());
    for round in 0..common.rounds {
        let mut running = lineup.start(round, &client, processes).await?;
        for (case, system) in lineup.schedule(round, cases.len()) {
            lineup::settle(&client, &mut running[system]).await?;
            costs[case][system]
                .push(measure(common, &client, processes, &running[system], cases[case]).await?);
        }
        running.iter().try_for_each(|cluster| cluster.kill(processes))?;
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    print(&lineup.titles, &cases, &costs);
    print_idle(&client, processes).await
}

async fn measure(
    common: &Common,
    client: &Client,
    processes: &Processes,
    cluster: &Cluster,
    clients: Clients,
) -> Result<Cost> {
    let before = (cluster.cpu_times(processes)?, log_syncs(client, cluster).await?);
    let time = Duration::from_secs(common.seconds);
    let measured = load::run(&cluster.urls[0], updates(cluster.system), clients, time).await?;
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

fn row(clients: Clients, title: &str, costs: &[Cost], this_build: &[Cost]) -> Vec<String> {
    let micros = |cpu: &dyn Fn(&Cost) -> Duration| {
        rounded(median_of(costs, |cost| cpu(cost).as_secs_f64() * 1e6 / cost.measured.requests))
    };
    let time = |of: &dyn Fn(&Cost) -> Duration| {
        ms(Duration::from_secs_f64(median_of(costs, |cost| of(cost).as_secs_f64())))
    };
    let per_s = |cost: &Cost| cost.measured.per_s();
    vec![
        clients.count.to_string(),
        clients.per_connection.to_string(),
        title.to_owned(),
        rounded(median_of(costs, per_s)),
        ratio_of(this_build, costs, per_s),
        time(&|cost| cost.measured.p50),
        time(&|cost| cost.measured.p99),
        micros(&|cost| cost.cpu[0]),
        format!("{}, {}", micros(&|cost| cost.cpu[1]), micros(&|cost| cost.cpu[2])),
        micros(&|cost| cost.measured.cpu),
        format!("{:.1}", median_of(costs, |cost| cost.measured.requests / cost.syncs)),
    ]
}

fn print(titles: &[String], cases: &[Clients], costs: &[Vec<Vec<Cost>>]) {
    let mut rows = Vec::new();
    for (clients, systems) in cases.iter().zip(costs) {
        rows.extend(
            titles.iter().zip(systems).map(|(title, own)| row(*clients, title, own, &systems[THIS_BUILD])),
        );
    }
    let head = [
        "clients",
        "per connection",
        "system",
        "writes/s",
        "this build / system (range of the rounds)",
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
        clusters::start_etcd(client, processes, &[]).await?,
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
        rows.push([cluster.system.title().to_owned()].into_iter().chain(percents).collect());
    }
    table(
        "CPU use of an idle cluster, as a share of one core",
        &["system", "leader", "follower", "follower"],
        &rows,
    );
    Ok(())
}
