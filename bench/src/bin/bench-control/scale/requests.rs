//! Measures requests at each size: fetching the whole map, and heartbeats.

use std::time::Duration;

use anyhow::{Result, ensure};
use reqwest::Method;
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use super::CLIENTS;
use crate::Common;
use crate::client::Client;
use crate::clusters::Cluster;
use crate::load::{self, Clients, HttpRequest, Requests};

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
    let heartbeats = Requests::http(move |n| HttpRequest {
        method: Method::POST,
        path: format!("/v1/nodes/d{}/heartbeat", n % nodes),
        body: body.clone(),
    });
    let pid = processes.pid(&control.names[0])?;
    let before = machine::cpu_time(pid)?;
    let time = Duration::from_secs(common.seconds);
    let heartbeats = load::run(&control.urls[0], heartbeats, Clients::unshared(CLIENTS), time).await?;
    let cpu = machine::cpu_time(pid)?.saturating_sub(before);
    Ok((heartbeats, cpu.div_f64(heartbeats.requests.max(1.0))))
}
