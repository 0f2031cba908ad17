//! Follows `GET /v1/watch`, and checks every change of placement against the rack rule.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use ruvector_cluster_check::racks::RackWatch;
use ruvector_cluster_protocol::control::{Answered, Call, ControlClient};
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::watch::{Event, EventReader};
use ruvector_cluster_protocol::wire::WatchBookmark;
use tokio::task::JoinSet;

/// The delay before a broken stream is resumed.
const PAUSE: Duration = Duration::from_millis(50);

/// The follower; it ends when dropped.
pub(crate) struct RackFollower {
    seen: Arc<Mutex<RackWatch>>,
    _tasks: JoinSet<()>,
}

impl RackFollower {
    pub(crate) fn start(control: ControlClient) -> Self {
        let seen = Arc::new(Mutex::new(RackWatch::default()));
        let mut tasks = JoinSet::new();
        tasks.spawn(follow(control, Arc::clone(&seen)));
        Self { seen, _tasks: tasks }
    }

    fn lock(&self) -> MutexGuard<'_, RackWatch> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the last revision seen.
    pub(crate) fn revision(&self) -> Revision {
        self.lock().revision
    }

    /// Returns the number of revisions checked, and the violations at those revisions and in the final placement.
    pub(crate) fn result(&self) -> (usize, Vec<String>) {
        let mut seen = self.lock().clone();
        seen.check_final_placement();
        (seen.revisions, seen.violations.into_iter().map(|violation| violation.detail).collect())
    }
}

async fn follow(control: ControlClient, seen: Arc<Mutex<RackWatch>>) {
    for turn in 0.. {
        // If the control node died, the next one resumes the stream where it broke off.
        read_stream(&control, turn, &seen).await.ok();
        tokio::time::sleep(PAUSE).await;
    }
}

async fn read_stream(control: &ControlClient, turn: usize, seen: &Mutex<RackWatch>) -> Result<()> {
    let lock = || seen.lock().unwrap_or_else(PoisonError::into_inner);
    let call = Call::get("/v1/watch").at(turn);
    let from = lock().revision;
    let resumed = if from == Revision(0) { call.clone() } else { call.clone().query("from", from) };
    let Answered { body: mut bytes, .. } = match control.open_stream(&resumed).await {
        // After all control nodes have restarted, none may have the changes since `from`. Continue from a snapshot.
        Err(error) if error.status() == Some(410) => control.open_stream(&call).await?,
        opened => opened?,
    };
    let mut reader = EventReader::default();
    while let Some(chunk) = bytes.next().await {
        for event in reader.push(&chunk?)? {
            take(&event, &mut lock()).with_context(|| event.name.clone())?;
        }
    }
    Ok(())
}

fn take(event: &Event, seen: &mut RackWatch) -> Result<()> {
    match event.name.as_str() {
        "snapshot" => seen.begin_full(&serde_json::from_str(&event.data)?),
        "change" => seen.take(&serde_json::from_str(&event.data)?),
        "bookmark" => {
            let bookmark: WatchBookmark = serde_json::from_str(&event.data)?;
            seen.revision = seen.revision.max(bookmark.revision);
        }
        _ => {}
    }
    Ok(())
}
