//! Adds the control plane's snapshot to a backup. The collections can be restored without it, so only the store can fail this.

use anyhow::Context;
use bytes::Bytes;
use futures::TryStreamExt;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlError};
use tokio::time::{Duration, Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::folder::Folder;
use crate::manifest::{FileSum, SNAPSHOT, SNAPSHOT_SUM, encode};
use crate::progress::print_line;
use crate::store::{Store, StoreError};

/// A control node validates its whole state before the first byte.
const IDLE_TIMEOUT_MS: u64 = 60_000;
/// Enough to outlast an election, or another client's download of a small state. An outage is awaited for `--retry-for`.
const ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Does nothing if the folder already has one.
pub(super) async fn save(cluster: &Cluster, store: &Store, folder: &mut Folder) -> anyhow::Result<()> {
    if folder.has_snapshot {
        return Ok(());
    }
    let Some(mut bytes) = fetch(&cluster.control, cluster.wait_limit).await else { return Ok(()) };
    let name = folder.path(SNAPSHOT);
    if store.is_directory() {
        store.put(&name, bytes.clone()).await?;
    } else if !store.create(&name, bytes.clone()).await? {
        // A concurrent run may be about to record the checksum of this one.
        let Some(existing) = read_existing(store, &name).await? else { return Ok(()) };
        bytes = existing;
    }
    store.put(&folder.path(SNAPSHOT_SUM), encode(&FileSum::of(&bytes))?).await?;
    folder.has_snapshot = true;
    Ok(())
}

/// Reads the snapshot that another run has written. Warns and returns `None` if it is missing, or the store refuses it.
pub(super) async fn read_existing(store: &Store, name: &str) -> Result<Option<Bytes>, StoreError> {
    let cause = match store.get(name).await {
        Ok(None) => "another backup has removed it".to_owned(),
        Err(error) if error.is_refusal() => error.to_string(),
        other => return other,
    };
    print_line(&format!("warning: the control plane's snapshot is left out: {cause}"));
    Ok(None)
}

async fn fetch(control: &ControlClient, wait_limit: Duration) -> Option<Bytes> {
    let started = Instant::now();
    for attempt in 0_usize.. {
        let error = match download(control, control.preferred() + attempt).await {
            Ok(bytes) => return Some(bytes),
            Err(error) => error,
        };
        let status = error.downcast_ref().and_then(ControlError::status);
        if matches!(status, Some(401 | 403)) {
            print_line("note: the control plane's snapshot is left out, since it needs the role `admin`");
            break;
        }
        let is_outage = matches!(status, None | Some(502..=504));
        if attempt + 1 < ATTEMPTS || (is_outage && started.elapsed() < wait_limit) {
            sleep(RETRY_DELAY).await;
        } else {
            print_line(&format!("warning: the control plane's snapshot is left out: {error:#}"));
            break;
        }
    }
    None
}

async fn download(control: &ControlClient, node: usize) -> anyhow::Result<Bytes> {
    let call = Call::get("/v1/snapshot").query("consistency", "linearizable");
    let mut body = control.open_stream(&call.at(node).within(IDLE_TIMEOUT_MS, IDLE_TIMEOUT_MS)).await?.body;
    let (mut bytes, idle) = (Vec::new(), Duration::from_millis(IDLE_TIMEOUT_MS));
    while let Some(chunk) =
        timeout(idle, body.try_next()).await.context("the control node stopped sending")??
    {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes.into())
}
