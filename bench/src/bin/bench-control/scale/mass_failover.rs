//! Measures the loss of a rack: 20 of 60 simulated data nodes stop their heartbeats at the same moment.
//!
//! The simulated nodes register, open their shards, list their copies once, and then send a heartbeat every second.
//! They don't poll for assignments. Each shard has a copy in each of three racks, so every shard loses one.

use std::cell::Cell;
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reqwest::Method;
use ruvector_cluster::unstable::metadata::MAX_BATCH;
use ruvector_cluster_bench::figures::{Spread, median_of, rounded};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_protocol::wire::{Assignment, AssignmentsResponse, Role};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::{ELECTION_TIMEOUT, cpu_time, step, wait_until_assigned};
use crate::client::{Client, until};
use crate::clusters::{self, Cluster};

pub(super) const TITLE: &str =
    "A lost rack: 20 of 60 data nodes. Medians, with the worst round in parentheses.";
pub(super) const HEAD: &[&str] = &[
    "shards",
    "build",
    "register and assign",
    "failovers",
    "all done, after the leases ended",
    "slowest GET /v1/route",
    "CPU time of all nodes",
];

const NODES: usize = 60;
/// The first rack fails.
const NODES_PER_RACK: usize = 20;
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// The default lease of 4 s as the leader counts it, with 5% for the drift of clocks.
const LEADER_LEASE: Duration = Duration::from_millis(4_200);
/// The pause between the ownership queries to one control node.
const QUERY_PAUSE: Duration = Duration::from_millis(5);
/// How long the control nodes get to store changed rows, which they put off for up to 4 s.
const STORE_ROWS: Duration = Duration::from_secs(5);

/// The results of one round.
pub(super) struct Recovered {
    /// From the first registration until the last shard is assigned.
    assigned: Duration,
    failovers: u64,
    /// From the end of the leases until no failed node is a primary.
    pub(super) took: Duration,
    /// Among the queries from the end of the leases until [`STORE_ROWS`] after the last failover.
    slowest_query: Duration,
    /// The control nodes' CPU time during `took`.
    cpu: Duration,
}

/// The simulated data nodes.
struct DataNodes<'a> {
    client: &'a Client,
    control: &'a Cluster,
    /// The newest revision in any response. The nodes report it as installed.
    revision: Cell<u64>,
    /// The nodes below this one have failed.
    first_alive: Cell<usize>,
}

pub(super) async fn measure(processes: &mut Processes, program: &Path, shards: usize) -> Result<Recovered> {
    let client = Client::new()?;
    let flags =
        ["--num-shards", &shards.to_string(), "--election-timeout", ELECTION_TIMEOUT].map(str::to_owned);
    let control = clusters::start_build(&client, processes, 0, program, &flags).await?;
    let term = clusters::term(&client, &control).await?;
    let nodes =
        DataNodes { client: &client, control: &control, revision: Cell::new(0), first_alive: Cell::new(0) };
    let began = Instant::now();
    try_join_all((0..NODES).map(|n| nodes.register(n))).await?;
    let scenario = async {
        wait_until_assigned(&client, &control, shards).await?;
        let assigned = began.elapsed();
        for n in 0..NODES {
            nodes.open_shards(n).await?;
        }
        sleep(STORE_ROWS).await;
        let recovered = lose_rack(&nodes, processes, assigned).await?;
        let led = nodes.primaries(NODES_PER_RACK..NODES).await?;
        ensure!(led == shards as u64, "the surviving nodes lead {led} of {shards} shards");
        anyhow::Ok(recovered)
    };
    let recovered = tokio::select! {
        recovered = scenario => recovered?,
        failed = nodes.keep_leases() => match failed? {},
    };
    ensure!(clusters::term(&client, &control).await? == term, "an election took place");
    control.kill(processes)?;
    Ok(recovered)
}

async fn lose_rack(nodes: &DataNodes<'_>, processes: &Processes, assigned: Duration) -> Result<Recovered> {
    let failovers = nodes.primaries(0..NODES_PER_RACK).await?;
    nodes.first_alive.set(NODES_PER_RACK);
    // The leader counts from the arrival of a heartbeat, so no lease ends earlier.
    let leases_end = Instant::now() + LEADER_LEASE;
    try_join_all((0..NODES_PER_RACK).map(|n| nodes.heartbeat(n))).await?;
    step("stopped the heartbeats of a rack");
    sleep_until(leases_end).await;
    let cpu_before = cpu_time(processes, nodes.control)?;
    let is_over = Cell::new(false);
    let recovery = async {
        for n in 0..NODES_PER_RACK {
            until("the failovers", async || {
                let left = nodes.primaries(n..n + 1).await?;
                ensure!(left == 0, "node {n} still leads {left} shards");
                Ok(())
            })
            .await?;
        }
        let result = (leases_end.elapsed(), cpu_time(processes, nodes.control)?.saturating_sub(cpu_before));
        sleep(STORE_ROWS).await;
        is_over.set(true);
        anyhow::Ok(result)
    };
    let queries = nodes.control.urls.iter().map(|url| slowest_query(nodes.client, url, &is_over));
    let ((took, cpu), slowest) = tokio::try_join!(recovery, try_join_all(queries))?;
    Ok(Recovered {
        assigned,
        failovers,
        took,
        slowest_query: slowest.into_iter().max().unwrap_or_default(),
        cpu,
    })
}

/// Sends linearizable ownership queries to one control node, and returns the highest latency.
async fn slowest_query(client: &Client, url: &str, is_over: &Cell<bool>) -> Result<Duration> {
    let mut slowest = Duration::ZERO;
    for key in (0_u64..).take_while(|_| !is_over.get()) {
        let began = Instant::now();
        client.call(Method::GET, &format!("{url}/v1/route?key={key}"), None).await?;
        slowest = slowest.max(began.elapsed());
        sleep(QUERY_PAUSE).await;
    }
    Ok(slowest)
}

impl DataNodes<'_> {
    fn url(&self, n: usize, rest: &str) -> String {
        format!("{}/v1/nodes/d{n:02}{rest}", self.control.urls[0])
    }

    async fn register(&self, n: usize) -> Result<Value> {
        let (addr, rack) = (format!("127.0.1.{}:7100", n + 1), format!("r{}", n / NODES_PER_RACK));
        let body = json!({"addr": addr, "store_id": format!("s{n}"), "rack": rack});
        self.client.call(Method::PUT, &self.url(n, ""), Some(&body)).await
    }

    async fn post(&self, n: usize, path: &str, body: Value) -> Result<Value> {
        let response = self.client.call(Method::POST, &self.url(n, path), Some(&body)).await?;
        let revision = response["revision"].as_u64().context("the response has no revision")?;
        self.revision.set(self.revision.get().max(revision));
        Ok(response)
    }

    async fn heartbeat(&self, n: usize) -> Result<()> {
        let body = json!({"incarnation": 1, "installed_revision": self.revision.get(), "partial": true, "shards": []});
        let response = self.post(n, "/heartbeat", body).await?;
        ensure!(response["lease_ms"].as_u64() > Some(0), "the live node {n} has lost its lease");
        Ok(())
    }

    /// Sends the live nodes' heartbeats until one fails.
    async fn keep_leases(&self) -> Result<Infallible> {
        loop {
            let next = Instant::now() + HEARTBEAT_EVERY;
            try_join_all((self.first_alive.get()..NODES).map(|n| self.heartbeat(n))).await?;
            sleep_until(next).await;
        }
    }

    /// Reports the first in-sync set of each shard that the node leads, and then lists all its copies.
    async fn open_shards(&self, n: usize) -> Result<()> {
        let body = self.client.text(&self.url(n, "/assignments")).await?;
        let assignments = serde_json::from_str::<AssignmentsResponse>(&body)?.assignments;
        let reports: Vec<Value> =
            assignments.iter().filter(|one| one.role == Role::Primary).map(in_sync_report).collect();
        for reports in reports.chunks(MAX_BATCH) {
            let response = self.post(n, "/reports", json!({"incarnation": 1, "reports": reports})).await?;
            let results = response["results"].as_array().context("the response has no results")?;
            ensure!(results.iter().all(|result| result["accepted"] == true), "node {n} cannot open a shard");
        }
        let held: Vec<Value> = assignments
            .iter()
            .map(|one| json!({"id": one.shard, "epoch": one.epoch, "position": 0}))
            .collect();
        let listing = json!({"incarnation": 1, "installed_revision": self.revision.get(), "shards": held});
        self.post(n, "/heartbeat", listing).await.map(drop)
    }

    /// Returns the number of shards that these nodes lead, in the leader's applied state.
    async fn primaries(&self, nodes: std::ops::Range<usize>) -> Result<u64> {
        let mut sum = 0;
        for n in nodes {
            let node = self.client.call(Method::GET, &self.url(n, "?consistency=stale"), None).await?;
            sum += node["primaries"].as_u64().context("the node has no count of primaries")?;
        }
        Ok(sum)
    }
}

pub(super) fn in_sync_report(assignment: &Assignment) -> Value {
    let members: Vec<Value> =
        assignment.in_sync.iter().map(|node| json!({"node": node, "incarnation": 1})).collect();
    let proposal = json!({"if_version": assignment.in_sync_version, "members": members});
    json!({"shard": assignment.shard, "epoch": assignment.epoch, "in_sync_set": proposal})
}

pub(super) fn cells(rounds: &[Recovered]) -> Vec<String> {
    let spread = |time: fn(&Recovered) -> Duration| {
        let ms = Spread::of(rounds.iter().map(|round| time(round).as_secs_f64() * 1e3).collect());
        format!("{} ms ({})", rounded(ms.p50), rounded(ms.max))
    };
    vec![
        spread(|round| round.assigned),
        rounded(median_of(rounds, |round| round.failovers as f64)),
        spread(|round| round.took),
        spread(|round| round.slowest_query),
        spread(|round| round.cpu),
    ]
}
