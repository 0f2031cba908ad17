//! Writes the state machine's changed key-value pairs (*rows*) to disk in the background. A starting node loads its state
//! from those rows.
//!
//! After applying entries, the node queues three things: the changed keys, the last applied log index, and the state at that
//! index. The node doesn't wait for the write. One background task takes all queued keys, and waits until the log is synced up to
//! the latest queued index. The task then reads the rows for those keys from the latest queued state, and writes them as one
//! batch. So if a row changed several times, only its last value is encoded.
//!
//! Invariants:
//! - The rows on disk are never ahead of the durable log.
//! - Installing a snapshot discards any batch that was collected earlier and is not yet written.
//! - Each key is queued at most once, so the number of rows bounds the queue.
//!
//! Caveat: if the disk is full or the rows' files are damaged, the node keeps running, but the task writes no further changes.
//! The snapshot and the log still hold the state, and the next start recovers from them.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_storage::RowsIter;
use ruvector_cluster_storage::{Rows, RowsBatch, RowsError, Wal, WalError};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::codec::CodecError;
use crate::machine::StoredState;
use crate::position::Position;
use crate::runtime::blocking;

/// The minimum pause between batches, which coalesces frequent changes to a row. A restart replays that much more of the log.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a batch is this multiple of its write time, but at least [`MIN_PAUSE`].
const PAUSE_FACTOR: u32 = 40;
/// The maximum pause between batches.
const MAX_PAUSE: Duration = Duration::from_secs(4);
const UNUSABLE: &str =
    "cannot update the stored state; running without it until the next start; check the disk";

/// Why rows were not stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Rows(#[from] RowsError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("cannot encode the changes to the stored state")]
    Encode(#[source] std::io::Error),
}

/// The newest state, and its position.
struct Newest {
    position: Position,
    state: Arc<dyn StoredState>,
}

#[derive(Default)]
struct Pending {
    keys: HashSet<Vec<u8>>,
    newest: Option<Newest>,
    /// The highest queued index.
    pushed: u64,
    /// Incremented whenever all rows are replaced. A batch with an older value is not written.
    replacement: u64,
    /// Set once the rows are closed or a batch was lost. Later batches would be inconsistent with the rows on disk.
    is_disabled: bool,
}

enum Stored {
    Yes,
    /// The disk is full, or the files are damaged.
    Lost,
}

/// A handle to the background writer. Clones share the writer.
#[derive(Clone)]
pub(crate) struct RowsWriter {
    shared: Arc<Shared>,
}

struct Shared {
    pending: Mutex<Pending>,
    changed: Notify,
    /// Ends the pause between two batches.
    flush: Notify,
    /// Serializes calls to `Rows`.
    rows: tokio::sync::Mutex<Arc<dyn Rows>>,
    /// The applied index of the rows on disk.
    stored: watch::Sender<u64>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RowsWriter {
    pub(crate) fn new(rows: Arc<dyn Rows>, stored: u64) -> Self {
        let shared = Shared {
            pending: Mutex::default(),
            changed: Notify::new(),
            flush: Notify::new(),
            rows: tokio::sync::Mutex::new(rows),
            stored: watch::Sender::new(stored),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Queues the rows that a batch of entries changed, with the state after it.
    pub(crate) fn push(&self, keys: Vec<Vec<u8>>, position: Position, state: Arc<dyn StoredState>) {
        let mut pending = self.shared.lock();
        pending.keys.extend(keys);
        pending.pushed = position.index();
        let older = pending.newest.replace(Newest { position, state });
        drop(pending);
        drop(older);
        self.shared.changed.notify_one();
    }

    /// Replaces all rows with those of an installed snapshot. Marks the rows invalid before `install` replaces the state, and
    /// valid once all are written. On a full disk, replaces only the state in memory.
    pub(crate) async fn replace<E: From<StoreError>>(
        &self,
        position: &Position,
        install: impl FnOnce() -> Result<RowsIter, E>,
    ) -> Result<(), E> {
        let rows = self.shared.rows.lock().await;
        {
            let mut pending = self.shared.lock();
            pending.keys.clear();
            pending.newest = None;
            pending.pushed = position.index();
            pending.replacement += 1;
        }
        match rows.invalidate().await {
            // If this fails, the old rows stay valid. A restart ignores them, since they are older than the snapshot.
            Ok(()) | Err(RowsError::Full { .. } | RowsError::Failed { .. }) => {}
            Err(error) => return Err(StoreError::from(error).into()),
        }
        let content = install()?;
        let encoded = position.encode().map_err(StoreError::from)?;
        match rows.replace_all(content, position.index(), encoded).await {
            Ok(()) if self.shared.lock().is_disabled => {}
            Ok(()) => {
                self.shared.stored.send_replace(position.index());
            }
            Err(RowsError::Full { dir }) => {
                tracing::warn!(
                    dir,
                    "the disk is full; running without the stored state until the next start"
                );
                self.disable();
            }
            Err(RowsError::Failed { dir, source }) => {
                tracing::warn!(dir, error = %source, "{UNUSABLE}");
                self.disable();
            }
            Err(error) => return Err(StoreError::from(error).into()),
        }
        Ok(())
    }

    /// Writes batches until an error occurs.
    pub(crate) async fn run(&self, wal: Wal) -> StoreError {
        loop {
            self.shared.changed.notified().await;
            let begun = Instant::now();
            match self.write_pending(&wal).await {
                Ok(Stored::Yes) => {
                    let pause = begun.elapsed().saturating_mul(PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
                    drop(tokio::time::timeout(pause, self.shared.flush.notified()).await);
                }
                // sled accepts no writes after an error. What it holds is a consistent state, and the log has the rest.
                Ok(Stored::Lost) => self.discard().await,
                Err(error) => return error,
            }
        }
    }

    /// Waits until everything queued so far is on disk.
    pub(crate) async fn flush(&self) {
        self.shared.flush.notify_one();
        let target = self.shared.lock().pushed;
        let mut stored = self.shared.stored.subscribe();
        // The sender lives in `self`, so that the wait cannot fail.
        drop(stored.wait_for(|stored| *stored >= target).await);
    }

    /// Closes the rows, so that the next start can trust them. Waits at most `timeout` for a batch that is being written.
    pub(crate) async fn close(&self, timeout: Duration) {
        let Ok(rows) = tokio::time::timeout(timeout, self.shared.rows.lock()).await else {
            return tracing::warn!("timed out closing the stored state; the next start may rebuild it");
        };
        let has_failed = self.shared.lock().is_disabled;
        self.disable();
        if !has_failed && let Err(error) = rows.close().await {
            let error: &dyn std::error::Error = &error;
            tracing::warn!(error, "cannot close the stored state; the next start may rebuild it");
        }
    }

    fn disable(&self) {
        self.shared.lock().is_disabled = true;
        // Otherwise a flush would wait forever.
        self.shared.stored.send_replace(u64::MAX);
    }

    /// Discards everything that is queued from now on. Never returns.
    async fn discard(&self) {
        self.disable();
        loop {
            {
                let mut pending = self.shared.lock();
                pending.keys.clear();
                pending.newest = None;
            }
            self.shared.changed.notified().await;
        }
    }

    async fn write_pending(&self, wal: &Wal) -> Result<Stored, StoreError> {
        let (keys, Newest { position, state }, replacement) = {
            let mut pending = self.shared.lock();
            let Some(newest) = pending.newest.take() else { return Ok(Stored::Yes) };
            (std::mem::take(&mut pending.keys), newest, pending.replacement)
        };
        if !mutants::is_on(mutants::Mutant::RowsAheadOfLog) {
            wal.wait_durable(position.index()).await?;
        }
        let on_disk = self.shared.rows.lock().await;
        {
            let pending = self.shared.lock();
            if pending.is_disabled {
                return Ok(Stored::Lost);
            }
            if pending.replacement != replacement {
                return Ok(Stored::Yes);
            }
        }
        let rows = blocking(move || {
            // Sorted, so that a simulation repeats exactly.
            let mut keys = Vec::from_iter(keys);
            keys.sort_unstable();
            keys.into_iter()
                .map(|key| {
                    let row = state.row(&key);
                    (key, row)
                })
                .collect()
        });
        let batch = RowsBatch {
            rows: rows.await.map_err(StoreError::Encode)?,
            applied: position.index(),
            position: position.encode()?,
        };
        match on_disk.write(batch).await {
            Ok(()) => {
                self.shared.stored.send_replace(position.index());
                Ok(Stored::Yes)
            }
            Err(RowsError::Full { dir }) => {
                tracing::warn!(
                    dir,
                    "the disk is full; the stored state will not be updated until the next start"
                );
                Ok(Stored::Lost)
            }
            Err(RowsError::Failed { dir, source }) => {
                tracing::warn!(dir, error = %source, "{UNUSABLE}");
                Ok(Stored::Lost)
            }
            Err(error) => Err(error.into()),
        }
    }
}
