//! Runs the two tasks that access a copy's storage. The copy's replication state machine requests storage operations (*actions*),
//! and one task executes them in order. The other task runs the storage's background maintenance.
//!
//! Queued actions go to the storage as a batch, so that they can share an fsync. An action that fails temporarily is retried with
//! backoff.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::ids::ShardId;
use tokio::sync::{Semaphore, mpsc, watch};

use super::deletions::{Deletions, Reason};
use super::health::{Health, Waits};
use super::pacing::Pacer;
use super::store::{Carried, CopyStore, Idle, PutOff};
use super::task_input::TaskInput;
use crate::replica::OpId;
use crate::replica::input::Input;
use crate::replica::store::{StoreAction, StoreResult};

/// The maximum number of actions taken from the queue at a time.
const MAX_TAKEN: usize = 256;
/// A copy without actions for this time counts as idle.
const IDLE: Duration = Duration::from_millis(500);
/// The maximum number of idle copies that a node maintains at a time. After a write to all shards, all copies become idle at once,
/// and their maintenance would starve searches.
pub(super) const MAX_IDLE_MAINTENANCE: usize = 2;
/// The longest pause between two maintenance steps, in milliseconds. A longer step means a backlog, and actions would have to wait
/// for the store if the backlog grew.
const MAX_PAUSE_MS: u64 = 20;

/// What the two tasks share.
pub(super) struct MonitoredStore<S> {
    pub(super) store: Arc<S>,
    pub(super) health: Arc<Health>,
}

impl<S> Clone for MonitoredStore<S> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), health: self.health.clone() }
    }
}

/// Pending actions with their ids, oldest first.
#[derive(Default)]
struct Waiting {
    ops: Vec<OpId>,
    actions: Vec<StoreAction>,
}

impl Waiting {
    fn add(&mut self, (op, action): (OpId, StoreAction)) {
        self.ops.push(op);
        self.actions.push(action);
    }

    /// Removes the actions before the last deletion, which makes them obsolete. The deletion can then run first and free space.
    fn take_obsolete(&mut self) -> Vec<OpId> {
        let last = self.actions.iter().rposition(|action| *action == StoreAction::Delete).unwrap_or(0);
        self.actions.drain(..last);
        self.ops.drain(..last).collect()
    }
}

/// Executes actions until the copy's task has exited. The replica bounds their number: its window, one fill, one hand-over.
pub(super) async fn run<S: CopyStore>(
    MonitoredStore { store, health }: MonitoredStore<S>,
    (deletions, pacer, shard): (Arc<Deletions>, Arc<Pacer>, ShardId),
    is_unread: bool,
    mut actions: mpsc::UnboundedReceiver<(OpId, StoreAction)>,
    done: mpsc::UnboundedSender<TaskInput>,
    changes: watch::Sender<()>,
) {
    if is_unread && !open(&*store, &health, &done).await {
        return;
    }
    let (mut waiting, mut waits) = (Waiting::default(), Waits::default());
    loop {
        let is_retry = !waiting.actions.is_empty();
        if !is_retry {
            let mut taken = Vec::new();
            if actions.recv_many(&mut taken, MAX_TAKEN).await == 0 {
                return;
            }
            taken.into_iter().for_each(|action| waiting.add(action));
        }
        if waiting.actions.contains(&StoreAction::Create)
            && let Some(approval) = deletions.request(shard, Reason::Replaced)
            && approval.await.is_err()
        {
            // The node is stopping.
            std::future::pending::<()>().await;
        }
        // A retry has its own backoff. On a full disk, retries would otherwise keep the permits from the deletions that free space.
        let turn = if is_retry { None } else { pacer.admit(&waiting.actions).await };
        let count = waiting.actions.len();
        let Carried { results, left } = store.carry_out(std::mem::take(&mut waiting.actions)).await;
        drop(turn);
        assert_eq!(results.len() + left.len(), count, "the store must execute or return each action");
        waiting.actions = left;
        if results.is_empty() {
            health.set_stuck(store.failing());
            let mut moot = waiting.take_obsolete();
            if moot.is_empty() {
                if !wait_to_retry(&mut actions, &mut waiting, waits.next()).await {
                    return;
                }
                moot = waiting.take_obsolete();
            }
            for op in moot {
                if done.send(TaskInput::Replica(Input::Stored { op, result: StoreResult::Done })).is_err() {
                    return;
                }
            }
            continue;
        }
        waits = Waits::default();
        health.set_working(store.failing());
        for (op, result) in waiting.ops.drain(..results.len()).zip(results) {
            if done.send(TaskInput::Replica(Input::Stored { op, result })).is_err() {
                return;
            }
        }
        changes.send_replace(());
    }
}

/// Waits before the next attempt, queueing further actions meanwhile. Returns early for a deletion, which may free space. Returns
/// false if the copy's task has exited.
async fn wait_to_retry(
    actions: &mut mpsc::UnboundedReceiver<(OpId, StoreAction)>,
    waiting: &mut Waiting,
    wait: Duration,
) -> bool {
    let until = tokio::time::sleep(wait);
    tokio::pin!(until);
    loop {
        tokio::select! {
            () = &mut until => return true,
            taken = actions.recv() => {
                let Some(action) = taken else { return false };
                let frees_space = action.1 == StoreAction::Delete;
                waiting.add(action);
                if frees_space {
                    return true;
                }
            }
        }
    }
}

/// Retries opening a copy until its state is known, and sends that to the copy's task. Returns false if the task has exited.
async fn open<S: CopyStore>(store: &S, health: &Health, done: &mpsc::UnboundedSender<TaskInput>) -> bool {
    let mut waits = Waits::default();
    loop {
        tokio::time::sleep(waits.next()).await;
        if done.is_closed() {
            return false;
        }
        let found = store.found().await;
        if found.is_err() && store.failing().is_some() {
            health.set_stuck(store.failing());
            continue;
        }
        let found = found
            .inspect_err(|error| tracing::error!(%error, "cannot open the copy, treating it as lost"))
            .ok()
            .flatten();
        let is_taken = done.send(TaskInput::Found(found)).is_ok();
        health.set_working(None);
        return is_taken;
    }
}

/// Runs the store's maintenance concurrently with actions: after some were executed, and while the copy is idle. Each step is
/// followed by a pause of the same length, up to [`MAX_PAUSE_MS`], since actions need the disk and CPU too.
///
/// An idle copy waits for one of the node's `idle_permits`. A busy or failing copy does not, since writes may depend on its
/// maintenance.
pub(super) async fn maintain<S: CopyStore>(
    MonitoredStore { store, health }: MonitoredStore<S>,
    clock: Arc<dyn Clock>,
    idle_permits: Arc<Semaphore>,
    mut changes: watch::Receiver<()>,
) {
    let (mut left, mut wait, mut waits) = (PutOff::Some, IDLE, Waits::default());
    loop {
        if left == PutOff::Stuck {
            // Back off, even if actions succeed in the meantime.
            tokio::time::sleep(waits.next()).await;
        } else {
            waits = Waits::default();
        }
        let until_idle = async {
            match left {
                // The compaction waits for an idle copy, for free space, or for the end of a backoff.
                PutOff::Nothing if store.compaction_bytes().is_some() => {
                    tokio::time::sleep(2 * IDLE).await;
                    idle_permits.acquire().await.ok()
                }
                PutOff::Nothing => std::future::pending().await,
                PutOff::Some => {
                    tokio::time::sleep(wait).await;
                    idle_permits.acquire().await.ok()
                }
                PutOff::Stuck => None,
            }
        };
        let (idle, permit) = tokio::select! {
            biased;
            changed = changes.changed() => match changed {
                Err(_) => return,
                Ok(()) => (if left == PutOff::Stuck { Idle::Yes } else { Idle::No }, None),
            },
            permit = until_idle => (Idle::Yes, permit),
        };
        let begun_ms = clock.boot_ms();
        left = store.tend(idle).await;
        drop(permit);
        wait = if idle == Idle::Yes { Duration::ZERO } else { IDLE };
        health.set_store_failing(store.failing());
        let took_ms = clock.boot_ms().saturating_sub(begun_ms);
        tokio::time::sleep(Duration::from_millis(took_ms.min(MAX_PAUSE_MS))).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;
    use ruvector_cluster_protocol::clock::SystemClock;

    use super::*;
    use crate::agent::LeaseWatch;
    use crate::copies::CopySize;
    use crate::replica::store::{StoreError, StoreState};

    /// A store that always has pending work, and whose idle maintenance never ends.
    #[derive(Default)]
    struct Hanging {
        idle_calls: AtomicUsize,
        busy_calls: AtomicUsize,
    }

    #[async_trait]
    impl CopyStore for Hanging {
        async fn found(&self) -> Result<Option<StoreState>, StoreError> {
            Ok(None)
        }
        async fn carry_out(&self, left: Vec<StoreAction>) -> Carried {
            Carried { results: Vec::new(), left }
        }
        async fn tend(&self, idle: Idle) -> PutOff {
            if idle == Idle::Yes {
                self.idle_calls.fetch_add(1, Ordering::SeqCst);
                std::future::pending::<()>().await;
            }
            self.busy_calls.fetch_add(1, Ordering::SeqCst);
            PutOff::Some
        }
        fn size(&self) -> Option<CopySize> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_copies_wait_for_a_permit_but_busy_ones_do_not() {
        let (store, permits) = (Arc::new(Hanging::default()), Arc::new(Semaphore::new(MAX_IDLE_MAINTENANCE)));
        let (changes, changed) = watch::channel(());
        for shard in 0..10 {
            let lease = LeaseWatch::new(Arc::new(SystemClock));
            let health = Health::new(ShardId(shard), lease, mpsc::unbounded_channel().0);
            let monitored = MonitoredStore { store: store.clone(), health };
            tokio::spawn(maintain(monitored, Arc::new(SystemClock), permits.clone(), changed.clone()));
        }
        tokio::time::sleep(2 * IDLE).await;
        assert_eq!(store.idle_calls.load(Ordering::SeqCst), MAX_IDLE_MAINTENANCE);

        changes.send_replace(());
        tokio::time::sleep(IDLE / 2).await;
        assert_eq!(store.busy_calls.load(Ordering::SeqCst), 10 - MAX_IDLE_MAINTENANCE);
    }
}
