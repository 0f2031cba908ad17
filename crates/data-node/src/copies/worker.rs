//! Runs the two tasks that access a copy's storage. The copy's replication state machine requests storage operations (*actions*),
//! and one task executes them in order. The other task runs the storage's background maintenance.
//!
//! Queued actions go to the storage as a batch, so that they can share an fsync. An action that fails temporarily is retried with
//! backoff.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::clock::Clock;
use tokio::sync::{mpsc, watch};

use super::health::{Health, Waits};
use super::store::{Carried, CopyStore, Idle, PutOff};
use super::task::Input;
use crate::replica::OpId;
use crate::replica::store::{StoreAction, StoreResult};

/// The maximum number of actions taken from the queue at a time.
const MAX_TAKEN: usize = 256;
/// A copy without actions for this time counts as idle.
const IDLE: Duration = Duration::from_millis(500);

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
    is_unread: bool,
    mut actions: mpsc::UnboundedReceiver<(OpId, StoreAction)>,
    done: mpsc::UnboundedSender<Input>,
    changes: watch::Sender<()>,
) {
    if is_unread && !open(&*store, &health, &done).await {
        return;
    }
    let (mut waiting, mut waits) = (Waiting::default(), Waits::default());
    loop {
        if waiting.actions.is_empty() {
            let mut taken = Vec::new();
            if actions.recv_many(&mut taken, MAX_TAKEN).await == 0 {
                return;
            }
            taken.into_iter().for_each(|action| waiting.add(action));
        }
        let count = waiting.actions.len();
        let Carried { results, left } = store.carry_out(std::mem::take(&mut waiting.actions)).await;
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
                if done.send(Input::Stored(op, StoreResult::Done)).is_err() {
                    return;
                }
            }
            continue;
        }
        waits = Waits::default();
        health.set_working(store.failing());
        for (op, result) in waiting.ops.drain(..results.len()).zip(results) {
            if done.send(Input::Stored(op, result)).is_err() {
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
async fn open<S: CopyStore>(store: &S, health: &Health, done: &mpsc::UnboundedSender<Input>) -> bool {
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
        let is_taken = done.send(Input::Found(found)).is_ok();
        health.set_working(None);
        return is_taken;
    }
}

/// Runs the store's maintenance concurrently with actions: after some were executed, and while the copy is idle. Each step is
/// followed by a pause of the same length, up to [`MAX_PAUSE_MS`], since actions need the disk and CPU too.
pub(super) async fn maintain<S: CopyStore>(
    MonitoredStore { store, health }: MonitoredStore<S>,
    clock: Arc<dyn Clock>,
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
        let next = changes.changed();
        let changed = match left {
            PutOff::Nothing => Ok(next.await),
            PutOff::Some => tokio::time::timeout(wait, next).await,
            PutOff::Stuck => tokio::time::timeout(Duration::ZERO, next).await,
        };
        let begun_ms = clock.boot_ms();
        (left, wait) = match changed {
            Ok(Err(_)) => return,
            Ok(Ok(())) if left != PutOff::Stuck => (store.tend(Idle::No).await, IDLE),
            Ok(Ok(())) | Err(_) => (store.tend(Idle::Yes).await, Duration::ZERO),
        };
        health.set_store_failing(store.failing());
        let took_ms = clock.boot_ms().saturating_sub(begun_ms);
        tokio::time::sleep(Duration::from_millis(took_ms.min(MAX_PAUSE_MS))).await;
    }
}
