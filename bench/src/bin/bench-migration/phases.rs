//! Records when each migration entered each phase, by following the control nodes' watch. Times are on this process's clock, a
//! few milliseconds after the commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{MigrationId, Revision};
use ruvector_cluster_protocol::wire::{Phase, WatchChange, WatchEvent};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::Cluster;

/// The interval between checks for a migration's end.
const PAUSE: Duration = Duration::from_millis(20);

/// A phase that was entered.
#[derive(Clone, Debug)]
pub(crate) struct Entered {
    pub(crate) phase: Phase,
    /// When the watch reported it.
    pub(crate) observed_at: Instant,
}

type Seen = BTreeMap<MigrationId, Vec<Entered>>;

/// Follows the watch until it is dropped.
pub(crate) struct PhaseWatch {
    seen: Arc<Mutex<Seen>>,
    _task: AbortOnDropHandle<()>,
}

impl PhaseWatch {
    /// Starts following the watch.
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let seen: Arc<Mutex<Seen>> = Arc::default();
        let shared = seen.clone();
        let on_event = move |event| record(&mut lock(&shared), event, Instant::now());
        let task = cluster.follow_changes(Revision(0), on_event);
        Self { seen, _task: task }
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

fn record(seen: &mut Seen, event: WatchEvent, observed_at: Instant) {
    for change in event.changes {
        if let WatchChange::Migration(row) = change {
            let entered = seen.entry(row.id).or_default();
            if entered.last().is_none_or(|last| last.phase != row.phase) {
                entered.push(Entered { phase: row.phase, observed_at });
            }
        }
    }
}
