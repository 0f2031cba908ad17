//! Times dry runs of `POST /v1/rebalance` with equal and with skewed shards, and compares the builds.
//!
//! Each build gets one cluster with 100 shards per simulated data node. The clusters stay up together, with their
//! rebalancing paused, and take turns. A time includes the response, whose size grows with the number of moves.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use rand::SeedableRng;
use rand::rngs::StdRng;
use reqwest::Method;
use ruvector_cluster::unstable::metadata::MAX_BATCH;
use ruvector_cluster_bench::figures::{median, ratio_of, rounded, table};
use ruvector_cluster_bench::random::log_normal;
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, AssignmentsResponse, Role};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::mass_failover::in_sync_report;
use super::{SHARDS_PER_NODE, control_args, step, wait_until_assigned};
use crate::Compared;
use crate::client::Client;
use crate::clusters::{self, Cluster, alternating_order};
use crate::lineup::{Lineup, THIS_BUILD};

/// Each case's name, the sigma of its log-normal sizes and rates, and the highest time over another build's.
const CASES: [(&str, f64, f64); 2] = [("equal", 0.0, 1.2), ("skewed", 0.8, 3.0)];
const RACKS: usize = 10;
const REQUESTS_IN_FLIGHT: usize = 16;
const MEMORY_BYTES: u64 = 64 << 30;
const DISK_BYTES: u64 = 1 << 40;
/// A node's 300 copies of this median size fill 37% of its memory if they are equal, and about half if they are skewed.
const MEDIAN_SHARD_BYTES: f64 = (80 << 20) as f64;
/// The nodes send heartbeats only between the cases. A long interval keeps the leader from counting them as silent.
const HEARTBEAT_INTERVAL: &str = "10m";

/// A shard's size in bytes, and its reads per second.
type Shard = (u64, u64);

/// The cluster of one build.
struct Testbed<'a> {
    client: &'a Client,
    control: Cluster,
    /// Each data node's copies.
    copies: Vec<Vec<(ShardId, Epoch, Role)>>,
}

impl<'a> Testbed<'a> {
    async fn start(
        client: &'a Client,
        processes: &mut Processes,
        (build, program): (usize, &Path),
        shards: usize,
    ) -> Result<Self> {
        let mut flags = control_args(shards);
        flags.extend(["--heartbeat-interval", HEARTBEAT_INTERVAL].map(str::to_owned));
        let control = clusters::start_build(client, processes, build, program, &flags).await?;
        let mut testbed = Self { client, control, copies: Vec::new() };
        let nodes = shards / SHARDS_PER_NODE;
        for_each_node(nodes, |n| testbed.register(n)).await?;
        wait_until_assigned(client, &testbed.control, shards).await?;
        client.call(Method::POST, &testbed.url("/rebalance/pause"), None).await?;
        let copies = for_each_node(nodes, |n| testbed.open_shards(n)).await?;
        testbed.copies = copies;
        Ok(testbed)
    }

    fn url(&self, path: &str) -> String {
        format!("{}/v1{path}", self.control.urls[0])
    }

    async fn register(&self, n: usize) -> Result<()> {
        let (addr, rack) = (format!("127.1.{}.{}:7100", n / 256, n % 256), format!("r{}", n % RACKS));
        let body = json!({"addr": addr, "store_id": format!("s{n}"), "rack": rack});
        self.client.call(Method::PUT, &self.url(&format!("/nodes/d{n}")), Some(&body)).await?;
        // The first placement waits until each node has said that it brings no copies along.
        let body = json!({"incarnation": 1, "installed_revision": 0, "shards": []});
        self.client
            .call(Method::POST, &self.url(&format!("/nodes/d{n}/heartbeat")), Some(&body))
            .await
            .map(drop)
    }

    /// Reports the first in-sync set of each shard that the node leads. Returns the node's copies.
    async fn open_shards(&self, n: usize) -> Result<Vec<(ShardId, Epoch, Role)>> {
        let body = self.client.text(&self.url(&format!("/nodes/d{n}/assignments"))).await?;
        let assignments = serde_json::from_str::<AssignmentsResponse>(&body)?.assignments;
        let led: Vec<&Assignment> = assignments.iter().filter(|one| one.role == Role::Primary).collect();
        for batch in led.chunks(MAX_BATCH) {
            let reports: Vec<Value> = batch.iter().copied().map(in_sync_report).collect();
            let body = json!({"incarnation": 1, "reports": reports});
            let response = self
                .client
                .call(Method::POST, &self.url(&format!("/nodes/d{n}/reports")), Some(&body))
                .await?;
            let results = response["results"].as_array().context("the response has no results")?;
            ensure!(results.iter().all(|result| result["accepted"] == true), "node {n} cannot open a shard");
        }
        Ok(assignments.iter().map(|one| (one.shard, one.epoch, one.role)).collect())
    }

    /// Lets every node report these shards. It takes two heartbeats, since a rate needs the time since the previous one.
    async fn report(&self, shards: &[Shard]) -> Result<()> {
        let revision = clusters::revision(self.client, &self.control).await?;
        for _ in 0..2 {
            for_each_node(self.copies.len(), |n| self.heartbeat(n, revision, shards)).await?;
        }
        Ok(())
    }

    async fn heartbeat(&self, n: usize, revision: u64, shards: &[Shard]) -> Result<()> {
        let (mut held, mut used_bytes) = (Vec::new(), 0);
        for (id, epoch, role) in &self.copies[n] {
            let (size_bytes, reads) = shards[id.0 as usize];
            let served = if *role == Role::Primary { reads } else { 0 };
            used_bytes += size_bytes;
            held.push(json!({
                "id": id, "epoch": epoch, "position": 0, "size_bytes": size_bytes,
                "reads_per_s": served, "writes_per_s": reads / 10,
            }));
        }
        let available_bytes = MEMORY_BYTES.saturating_sub(used_bytes);
        let body = json!({
            "incarnation": 1, "installed_revision": revision, "shards": held,
            "memory": {"total_bytes": MEMORY_BYTES, "available_bytes": available_bytes, "holds_copies": true},
            "disk_total_bytes": DISK_BYTES, "disk_free_bytes": DISK_BYTES.saturating_sub(used_bytes),
        });
        let url = self.url(&format!("/nodes/d{n}/heartbeat"));
        self.client.call(Method::POST, &url, Some(&body)).await.map(drop)
    }

    /// Returns the milliseconds that a dry run takes, and the number of its moves.
    async fn plan(&self) -> Result<(f64, usize)> {
        let (body, began) = (json!({"dry_run": true}), Instant::now());
        let plan = self.client.call(Method::POST, &self.url("/rebalance"), Some(&body)).await?;
        let took_ms = began.elapsed().as_secs_f64() * 1e3;
        Ok((took_ms, plan["moves"].as_array().context("the plan has no list of moves")?.len()))
    }
}

/// Sends a request for each data node, and returns the results in the nodes' order.
async fn for_each_node<T, F>(nodes: usize, request: impl FnMut(usize) -> F) -> Result<Vec<T>>
where
    F: Future<Output = Result<T>>,
{
    stream::iter(0..nodes).map(request).buffered(REQUESTS_IN_FLIGHT).try_collect().await
}

fn draw_shards(count: usize, sigma: f64) -> Vec<Shard> {
    let mut rng = StdRng::seed_from_u64(0);
    let mut draw = |median: f64| (median * log_normal(&mut rng, sigma)) as u64;
    (0..count).map(|_| (draw(MEDIAN_SHARD_BYTES), draw(100.0))).collect()
}

/// Measures both cases with all builds, and prints the table.
///
/// # Errors
/// If a cluster or a request fails, or this build misses a target.
pub(super) async fn run(options: &Compared, shards: usize, processes: &mut Processes) -> Result<()> {
    let (client, lineup) = (Client::new()?, Lineup::new(options)?);
    let (builds, mut testbeds) = (lineup.builds(), Vec::new());
    for (build, (title, program)) in builds.iter().copied().enumerate() {
        testbeds.push(Testbed::start(&client, processes, (build, program), shards).await?);
        step(&format!("{title} has opened {shards} shards"));
    }
    let (mut rows, mut is_met) = (Vec::new(), true);
    for (case, sigma, target) in CASES {
        let drawn = draw_shards(shards, sigma);
        let (mut times, mut moves) = (vec![Vec::new(); builds.len()], Vec::new());
        for testbed in &testbeds {
            testbed.report(&drawn).await?;
            // This first plan is also the warm-up.
            moves.push(testbed.plan().await?.1);
        }
        for build in (0..options.common.rounds).flat_map(|round| alternating_order(round, builds.len())) {
            times[build].push(testbeds[build].plan().await?.0);
        }
        for (build, (title, _)) in builds.iter().enumerate() {
            let (ours, theirs) = (&times[THIS_BUILD], &times[build]);
            let mut row = vec![case.to_owned(), (*title).to_owned(), rounded(median(theirs))];
            row.push(rounded(moves[build] as f64));
            if build == THIS_BUILD {
                row.extend(["-", "-"].map(str::to_owned));
            } else {
                let holds = median(ours) <= target * median(theirs);
                let verdict = if holds { "met" } else { "**missed**" };
                row.extend([ratio_of(ours, theirs, |time| *time), format!("{target}: {verdict}")]);
                is_met &= holds;
            }
            rows.push(row);
        }
    }
    let title = format!("The time of a plan for {} shards, medians", rounded(shards as f64));
    table(&title, &["Shards", "Build", "ms", "Moves", "This build's time / its time", "Target"], &rows);
    testbeds.iter().try_for_each(|testbed| testbed.control.kill(processes))?;
    ensure!(is_met, "a plan takes longer than its target");
    Ok(())
}
