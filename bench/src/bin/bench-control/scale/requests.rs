//! Measures requests at each size: fetching the whole map, heartbeats, and delivering a change to thousands of watchers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use reqwest::Method;
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use super::CLIENTS;
use crate::Common;
use crate::client::{Client, TIMEOUT};
use crate::clusters::{self, Cluster};
use crate::load::{self, Requests, http_request};

pub(super) const WATCHERS: usize = 5_000;

/// The latency and response size of `GET /v1/map`, gzipped and uncompressed.
pub(super) struct Map {
    /// The first gzipped request at a revision.
    pub(super) first: Duration,
    /// The second gzipped request, which is served from the cache.
    pub(super) cached: Duration,
    pub(super) bytes: usize,
    /// An uncompressed request at the same revision.
    pub(super) plain: Duration,
    pub(super) plain_bytes: usize,
}

pub(super) async fn measure_map(client: &Client, control: &Cluster) -> Result<Map> {
    let url = format!("{}/v1/map", control.urls[0]);
    let timed = async |accept_encoding: &str| {
        let began = Instant::now();
        let bytes = client.bytes(&url, accept_encoding).await?.len();
        anyhow::Ok((began.elapsed(), bytes))
    };
    let (first, bytes) = timed("gzip").await?;
    let (cached, _) = timed("gzip").await?;
    let (plain, plain_bytes) = timed("identity").await?;
    ensure!(bytes < plain_bytes, "the gzipped map is no smaller than the uncompressed one");
    Ok(Map { first, cached, bytes, plain, plain_bytes })
}

/// Sends heartbeats as fast as the leader responds. Returns the load's result and the leader's CPU time per heartbeat.
pub(super) async fn measure_heartbeats(
    common: &Common,
    processes: &Processes,
    control: &Cluster,
    nodes: usize,
    revision: u64,
) -> Result<(load::Measured, Duration)> {
    let body = format!(r#"{{"incarnation":1,"installed_revision":{revision},"partial":true,"shards":[]}}"#);
    let heartbeats = Requests::Http(Box::new(move |n, into| {
        http_request(into, "POST", &format!("/v1/nodes/d{}/heartbeat", n % nodes), &body);
    }));
    let pid = processes.pid(&control.names[0])?;
    let before = machine::cpu_time(pid)?;
    let time = Duration::from_secs(common.seconds);
    let heartbeats = load::run(&control.urls[0], heartbeats, CLIENTS, time).await?;
    let cpu = machine::cpu_time(pid)?.saturating_sub(before);
    Ok((heartbeats, cpu.div_f64(heartbeats.requests.max(1.0))))
}

/// Returns, for each watcher on a follower, the time from a write's acknowledgement until the watcher receives the change.
pub(super) async fn measure_watchers(client: &Client, control: &Cluster) -> Result<Vec<Duration>> {
    let from = clusters::revision(client, control).await?;
    let url = format!("{}/v1/watch?from={from}", control.urls[1]);
    let opened: Vec<Result<reqwest::Response>> =
        futures::stream::iter(0..WATCHERS).map(|_| client.stream(&url)).buffer_unordered(64).collect().await;
    let opened: Vec<reqwest::Response> = opened.into_iter().collect::<Result<_>>()?;
    let label = "sent-to-watchers";
    let watchers: Vec<_> = opened.into_iter().map(|stream| tokio::spawn(wait_for(stream, label))).collect();
    let body = serde_json::json!({"labels": {"version": label}});
    client.call(Method::PATCH, &format!("{}/v1/nodes/d0", control.urls[0]), Some(&body)).await?;
    let acknowledged = Instant::now();
    let mut latencies = Vec::new();
    for watcher in watchers {
        let at = tokio::time::timeout(TIMEOUT, watcher)
            .await
            .context("timed out waiting for a watcher to receive the change")???;
        latencies.push(at.saturating_duration_since(acknowledged));
    }
    Ok(latencies)
}

async fn wait_for(mut stream: reqwest::Response, what: &str) -> Result<Instant> {
    let mut seen = Vec::new();
    while let Some(bytes) = stream.chunk().await? {
        seen.extend_from_slice(&bytes);
        if String::from_utf8_lossy(&seen).contains(what) {
            return Ok(Instant::now());
        }
    }
    anyhow::bail!("the watch stream ended before the change arrived")
}
