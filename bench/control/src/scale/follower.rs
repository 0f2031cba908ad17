//! Measures how long a restarted follower, and a new one, take to serve their first up-to-date read from their own state.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reqwest::Method;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use crate::client::Client;
use crate::machine;
use crate::peers::{self, Peer};

/// The new one.
pub(super) const NEW: &str = "n4";
/// How long it may take.
const PATIENCE: Duration = Duration::from_secs(600);

/// How a new follower came to its state.
pub(super) struct Installed {
    /// From its start.
    pub(super) took: Duration,
    /// Of the snapshot that it was sent.
    pub(super) snapshot_bytes: u64,
}

/// Kills a follower and starts it again; its memory then, too.
pub(super) async fn restart(client: &Client, all: &mut Processes, ours: &Peer) -> Result<(Duration, u64)> {
    all.kill(&ours.names[2])?;
    let began = Instant::now();
    all.restart(&ours.names[2])?;
    let revision = peers::revision(client, ours).await?;
    answers_at(client, all, &ours.urls[2], revision).await?;
    Ok((began.elapsed(), machine::resident_bytes(all.pid(&ours.names[2])?)?))
}

/// Starts a fourth control node on an empty folder. The log that the others have does not reach back to its beginning, so that it
/// is sent a snapshot.
pub(super) async fn install(client: &Client, all: &mut Processes, ours: &Peer) -> Result<Installed> {
    let folder = all.folder(NEW);
    if Path::new(&folder).exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("can't empty {folder}"))?;
    }
    let revision = peers::revision(client, ours).await?;
    let began = Instant::now();
    all.start_control(4)?;
    let url = format!("http://{}", all.control_addr(4));
    answers_at(client, all, &url, revision).await?;
    let took = began.elapsed();
    let snapshot = super::snapshots::newest(Path::new(&folder))?;
    let snapshot = snapshot.context("the new follower was not sent a snapshot")?;
    Ok(Installed { took, snapshot_bytes: fs::metadata(snapshot)?.len() })
}

/// Waits until a control node answers a linearizable read of its own at `revision` or above.
async fn answers_at(client: &Client, all: &mut Processes, url: &str, revision: u64) -> Result<()> {
    let began = Instant::now();
    let route = format!("{url}/v1/route?key=k");
    loop {
        match client.ask(Method::GET, &route, None).await {
            Ok(answer) if answer["revision"].as_u64() >= Some(revision) => return Ok(()),
            Ok(answer) => bail!("a linearizable answer at {}, older than {revision}", answer["revision"]),
            Err(error) => ensure!(began.elapsed() < PATIENCE, "{error:#}"),
        }
        all.check()?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
