//! Records when each migration entered each phase, by following the control nodes' watch. Times are on this process's clock, a
//! few milliseconds after the commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::ids::{MigrationId, Revision};
use ruvector_cluster_protocol::watch::EventReader;
use ruvector_cluster_protocol::wire::{Phase, WatchChange, WatchEvent};
use tokio_util::task::AbortOnDropHandle;

use crate::record::{Micros, Records};

/// The delay before a broken stream is reopened.
const PAUSE: Duration = Duration::from_millis(20);

/// A phase that was entered.
#[derive(Clone, Debug)]
pub(crate) struct Entered {
    pub(crate) phase: Phase,
    /// When the watch reported it.
    pub(crate) observed_at: Micros,
}

type Seen = BTreeMap<MigrationId, Vec<Entered>>;

/// Follows the watch until it is dropped.
pub(crate) struct PhaseWatch {
    seen: Arc<Mutex<Seen>>,
    _task: AbortOnDropHandle<()>,
}

impl PhaseWatch {
    /// Starts following the watch.
    pub(crate) fn start(control: ControlClient, records: Records) -> Self {
        let seen: Arc<Mutex<Seen>> = Arc::default();
        let task = tokio::spawn(follow(control, records, seen.clone()));
        Self { seen, _task: AbortOnDropHandle::new(task) }
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        lock(&self.seen)
    }

    /// Waits until the watch reports the migration's end, and returns its phases in order.
    pub(crate) async fn of(&self, migration: MigrationId) -> Vec<Entered> {
        // The stream resumes without a gap, so the end always arrives. The limit is for a watch that can't be reopened.
        for _ in 0..500 {
            if let Some(entered) = self.lock().get(&migration)
                && entered.last().is_some_and(|last| last.phase.is_ended())
            {
                return entered.clone();
            }
            tokio::time::sleep(PAUSE).await;
        }
        self.lock().get(&migration).cloned().unwrap_or_default()
    }
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn follow(control: ControlClient, records: Records, seen: Arc<Mutex<Seen>>) {
    let mut from = Revision(0);
    for turn in 0_usize.. {
        let call = Call::get("/v1/watch").at(turn);
        let call = if from > Revision(0) { call.query("from", from) } else { call };
        if let Ok(mut response) = control.open_stream(&call).await {
            let mut reader = EventReader::default();
            while let Some(Ok(chunk)) = response.body.next().await {
                let observed_at = records.now();
                for event in reader.push(&chunk).unwrap_or_default() {
                    if event.name == "change"
                        && let Ok(event) = serde_json::from_str::<WatchEvent>(&event.data)
                    {
                        from = event.revision;
                        note(&mut lock(&seen), event, observed_at);
                    }
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn note(seen: &mut Seen, event: WatchEvent, observed_at: Micros) {
    for change in event.changes {
        if let WatchChange::Migration(row) = change {
            let entered = seen.entry(row.id).or_default();
            if entered.last().is_none_or(|last| last.phase != row.phase) {
                entered.push(Entered { phase: row.phase, observed_at });
            }
        }
    }
}
