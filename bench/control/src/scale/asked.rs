//! Measures requests at each size: fetching the whole map, heartbeats, and delivering a change to thousands of watchers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use reqwest::Method;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use super::CLIENTS;
use crate::Common;
use crate::client::{Client, PATIENCE};
use crate::load::{self, Requests, http_request};
use crate::machine;
use crate::peers::{self, Peer};

pub(super) const WATCHERS: usize = 5_000;

/// `GET /v1/map`, as it is and packed: how long it takes and how long it is.
pub(super) struct Map {
    /// The first one of a revision, packed.
    pub(super) first: Duration,
    /// The same again.
    pub(super) again: Duration,
    pub(super) bytes: usize,
    /// As it is, of that revision.
    pub(super) plain: Duration,
    pub(super) plain_bytes: usize,
}

pub(super) async fn measure_map(client: &Client, ours: &Peer) -> Result<Map> {
    let url = format!("{}/v1/map", ours.urls[0]);
    let timed = async |accept_encoding: &str| {
        let began = Instant::now();
        let bytes = client.bytes(&url, accept_encoding).await?.len();
        anyhow::Ok((began.elapsed(), bytes))
    };
    let (first, bytes) = timed("gzip").await?;
    let (again, _) = timed("gzip").await?;
    let (plain, plain_bytes) = timed("identity").await?;
    ensure!(bytes < plain_bytes, "the map was not packed");
    Ok(Map { first, again, bytes, plain, plain_bytes })
}

/// Heartbeats as fast as they are answered; the leader's CPU time for each.
pub(super) async fn measure_beats(
    common: &Common,
    all: &Processes,
    ours: &Peer,
    nodes: usize,
    revision: u64,
) -> Result<(load::Measured, Duration)> {
    let body = format!(r#"{{"incarnation":1,"installed_revision":{revision},"partial":true,"shards":[]}}"#);
    let beats = Requests::Http(Box::new(move |n, into| {
        http_request(into, "POST", &format!("/v1/nodes/d{}/heartbeat", n % nodes), &body);
    }));
    let pid = all.pid(&ours.names[0])?;
    let before = machine::cpu_time(pid)?;
    let time = Duration::from_secs(common.seconds);
    let beats = load::run(&ours.urls[0], beats, CLIENTS, time).await?;
    let cpu = machine::cpu_time(pid)?.saturating_sub(before);
    Ok((beats, cpu.div_f64(beats.requests.max(1.0))))
}

/// From a write's acknowledgement on, how long it takes until each of many watchers has it.
pub(super) async fn tell_watchers(client: &Client, ours: &Peer) -> Result<Vec<Duration>> {
    let from = peers::revision(client, ours).await?;
    let url = format!("{}/v1/watch?from={from}", ours.urls[1]);
    let opened: Vec<Result<reqwest::Response>> =
        futures::stream::iter(0..WATCHERS).map(|_| client.stream(&url)).buffer_unordered(64).collect().await;
    let opened: Vec<reqwest::Response> = opened.into_iter().collect::<Result<_>>()?;
    let label = "told-to-watchers";
    let watchers: Vec<_> = opened.into_iter().map(|stream| tokio::spawn(wait_for(stream, label))).collect();
    let body = serde_json::json!({"labels": {"version": label}});
    client.ask(Method::PATCH, &format!("{}/v1/nodes/d0", ours.urls[0]), Some(&body)).await?;
    let acknowledged = Instant::now();
    let mut told = Vec::new();
    for watcher in watchers {
        let at = tokio::time::timeout(PATIENCE, watcher).await.context("a watcher is not told")???;
        told.push(at.saturating_duration_since(acknowledged));
    }
    Ok(told)
}

async fn wait_for(mut stream: reqwest::Response, what: &str) -> Result<Instant> {
    let mut seen = Vec::new();
    while let Some(bytes) = stream.chunk().await? {
        seen.extend_from_slice(&bytes);
        if String::from_utf8_lossy(&seen).contains(what) {
            return Ok(Instant::now());
        }
    }
    anyhow::bail!("the stream ended")
}
