//! Adds the control plane's snapshot to a backup. The collections can be restored without it, so only the store can fail this.

use anyhow::Context;
use bytes::Bytes;
use futures::TryStreamExt;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlError};
use tokio::time::{Duration, sleep, timeout};

use crate::folder::Folder;
use crate::manifest::{FileSum, SNAPSHOT, SNAPSHOT_SUM, encode};
use crate::progress::print_line;
use crate::store::Store;

/// A control node validates its whole state before the first byte.
const IDLE_TIMEOUT_MS: u64 = 60_000;
/// Enough to outlast an election, or another client's download of a small state.
const ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Does nothing if the folder already has one.
pub(super) async fn save(control: &ControlClient, store: &Store, folder: &mut Folder) -> anyhow::Result<()> {
    if folder.has_snapshot {
        return Ok(());
    }
    let Some(mut bytes) = fetch(control).await else { return Ok(()) };
    let name = folder.path(SNAPSHOT);
    if store.is_directory() {
        store.put_private(&name, bytes.clone()).await?;
    } else if !store.create(&name, bytes.clone()).await? {
        // A concurrent run may be about to record the checksum of this one.
        bytes = store.get(&name).await?.context("another backup has removed the snapshot")?;
    }
    store.put(&folder.path(SNAPSHOT_SUM), encode(&FileSum::of(&bytes))?).await?;
    folder.has_snapshot = true;
    Ok(())
}

async fn fetch(control: &ControlClient) -> Option<Bytes> {
    for attempt in 0..ATTEMPTS {
        let error = match download(control, control.preferred() + attempt).await {
            Ok(bytes) => return Some(bytes),
            Err(error) => error,
        };
        if matches!(error.downcast_ref().and_then(ControlError::status), Some(401 | 403)) {
            print_line("note: the control plane's snapshot is left out, since it needs the role `admin`");
            break;
        }
        if attempt + 1 < ATTEMPTS {
            sleep(RETRY_DELAY).await;
        } else {
            print_line(&format!("warning: the control plane's snapshot is left out: {error:#}"));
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
