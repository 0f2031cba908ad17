//! The watch benchmark: how long a change takes to reach thousands of watchers, beside etcd's gRPC watch.
//!
//! Both systems have three nodes. The connections are spread evenly over the nodes, each watcher has a stream of its own, and the
//! leader gets the write. etcd's value is as long as the data of our event.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use ruvector_cluster_bench::figures::{median_of, ms, percentile, rounded, table};
use ruvector_cluster_bench::program::at_least;
use ruvector_cluster_local::processes::Processes;

use crate::Compared;
use crate::client::Client;
use crate::clusters::{self, Cluster};
use crate::lineup::{self, ETCD, Lineup, THIS_BUILD};
use crate::load::Clients;
use crate::watchers::{self, Delivered, MAX_PER_CONNECTION, Plan};

/// The default numbers of watchers per connection. Data nodes have a connection each, while a proxy shares its connections.
const PER_CONNECTION: [usize; 2] = [1, 100];

/// The options of this benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) compared: Compared,
    /// The number of watchers.
    #[arg(long, default_value_t = 5_000, value_parser = at_least::<1>)]
    watchers: usize,
    /// The number of changes in each round.
    #[arg(long, default_value_t = 20, value_parser = at_least::<1>)]
    changes: usize,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// If a cluster, a write or a watch fails.
pub(crate) async fn run(options: &Options, processes: &mut Processes) -> Result<()> {
    let cases = options.compared.clients(options.watchers, &PER_CONNECTION);
    ensure!(
        cases.iter().all(|watchers| watchers.per_connection <= MAX_PER_CONNECTION),
        "--per-connection must be at most {MAX_PER_CONNECTION} for watchers, since a control node serves no more on one connection"
    );
    let (client, lineup) = (Client::new()?, Lineup::new(&options.compared)?);
    let mut results = lineup.results(cases.len());
    let rounds = options.compared.common.rounds;
    for round in 0..rounds {
        let mut running = lineup.start(round, &client, processes).await?;
        let etcd_value_bytes = event_data_bytes(&client, &running[THIS_BUILD]).await?;
        for (case, system) in lineup.schedule(round, cases.len()) {
            lineup::settle(&client, &mut running[system]).await?;
            let plan =
                Plan { watchers: cases[case], nodes: &[0, 1, 2], changes: options.changes, etcd_value_bytes };
            let delivered = watchers::measure(&client, processes, &running[system], plan).await;
            results[case][system]
                .push(delivered.with_context(|| format!("cannot measure {}", lineup.titles[system]))?);
        }
        running.iter().try_for_each(|cluster| cluster.kill(processes))?;
        eprintln!("round {} of {rounds} done", round + 1);
    }
    let mut rows = Vec::new();
    for (watchers, systems) in cases.iter().zip(&results) {
        let own_rows = lineup.titles.iter().zip(systems);
        rows.extend(own_rows.map(|(title, own)| row(*watchers, title, own, &systems[ETCD])));
    }
    let head = [
        "per connection",
        "system",
        "first",
        "p50",
        "p99",
        "p99 / etcd's",
        "p99 of all events",
        "server CPU/change",
        "client CPU us/event",
        "bytes/event",
    ];
    let title = format!(
        "Time from the start of a write until {} watchers have it. First, p50 and p99 are over the watchers, for the median change",
        rounded(options.watchers as f64)
    );
    table(&title, &head, &rows);
    Ok(())
}

/// Changes a label of the data node `d0`, and returns the size of the JSON that watchers get for that.
async fn event_data_bytes(client: &Client, control: &Cluster) -> Result<usize> {
    let (url, from) = (&control.urls[0], clusters::revision(client, control).await?);
    let labels = serde_json::json!({"labels": {"version": "sample"}});
    client.call(reqwest::Method::PATCH, &format!("{url}/v1/nodes/d0"), Some(&labels)).await?;
    let polled = client.call(reqwest::Method::GET, &format!("{url}/v1/watch?from={from}"), None).await?;
    let event = polled["events"].as_array().and_then(|events| events.last());
    Ok(event.context("the watch has no event for a changed label")?.to_string().len())
}

/// Returns the `percent`-th percentile over the watchers, for the median of all rounds' changes.
fn typical(rounds: &[Delivered], percent: usize) -> Duration {
    let changes = rounds.iter().flat_map(|round| &round.latencies);
    percentile(&changes.map(|latencies| percentile(latencies, percent)).collect::<Vec<Duration>>(), 50)
}

fn row(watchers: Clients, title: &str, own: &[Delivered], etcd: &[Delivered]) -> Vec<String> {
    let all: Vec<Duration> = own.iter().flat_map(|round| round.latencies.concat()).collect();
    let client_us = median_of(own, |round| round.client_cpu.as_secs_f64() * 1e6 / watchers.count as f64);
    vec![
        watchers.per_connection.to_string(),
        title.to_owned(),
        ms(typical(own, 0)),
        ms(typical(own, 50)),
        ms(typical(own, 99)),
        format!("{:.2}", typical(own, 99).div_duration_f64(typical(etcd, 99))),
        ms(percentile(&all, 99)),
        ms(Duration::from_secs_f64(median_of(own, |round| round.server_cpu.as_secs_f64()))),
        format!("{client_us:.1}"),
        rounded(median_of(own, |round| round.event_bytes)),
    ]
}
