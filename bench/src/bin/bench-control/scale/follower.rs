//! Measures how long a restarted follower, and a new one, take to serve their first up-to-date read from their own state.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reqwest::Method;
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use crate::client::Client;
use crate::clusters::{self, Cluster};

/// The name of the new follower.
pub(super) const NEW: &str = "n4";
/// How long a follower may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// The cost of bringing a new follower up to date.
pub(super) struct Installed {
    /// The time from its start until it serves an up-to-date read.
    pub(super) took: Duration,
    /// The size of the snapshot that it received.
    pub(super) snapshot_bytes: u64,
}

/// Kills and restarts a follower. Returns the time it takes to catch up, and its resident memory in bytes afterwards.
pub(super) async fn restart(
    client: &Client,
    processes: &mut Processes,
    control: &Cluster,
) -> Result<(Duration, u64)> {
    processes.kill(&control.names[2])?;
    let began = Instant::now();
    processes.restart(&control.names[2])?;
    let revision = clusters::revision(client, control).await?;
    wait_for_revision(client, processes, &control.urls[2], revision).await?;
    Ok((began.elapsed(), machine::resident_bytes(processes.pid(&control.names[2])?)?))
}

/// Starts a fourth control node on an empty directory. The other nodes have compacted their logs, so the leader sends it a
/// snapshot.
pub(super) async fn install(
    client: &Client,
    processes: &mut Processes,
    control: &Cluster,
) -> Result<Installed> {
    let folder = processes.folder(NEW);
    if Path::new(&folder).exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {folder}"))?;
    }
    let revision = clusters::revision(client, control).await?;
    let began = Instant::now();
    processes.start_control(4)?;
    let url = format!("http://{}", processes.control_addr(4));
    wait_for_revision(client, processes, &url, revision).await?;
    let took = began.elapsed();
    let snapshot = super::snapshots::newest(Path::new(&folder))?;
    let snapshot = snapshot.context("the new follower was not sent a snapshot")?;
    Ok(Installed { took, snapshot_bytes: fs::metadata(snapshot)?.len() })
}

/// Waits until the control node at `url` serves a linearizable read at `revision` or later.
async fn wait_for_revision(
    client: &Client,
    processes: &mut Processes,
    url: &str,
    revision: u64,
) -> Result<()> {
    let began = Instant::now();
    let route = format!("{url}/v1/route?key=k");
    loop {
        match client.call(Method::GET, &route, None).await {
            Ok(response) if response["revision"].as_u64() >= Some(revision) => return Ok(()),
            Ok(response) => bail!(
                "a linearizable read returned revision {}, expected at least {revision}",
                response["revision"]
            ),
            Err(error) => ensure!(
                began.elapsed() < CATCH_UP_TIMEOUT,
                "timed out waiting for the follower to catch up: {error:#}"
            ),
        }
        processes.check()?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
