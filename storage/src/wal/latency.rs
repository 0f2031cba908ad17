//! Measures how long the log's disk takes, so that a slow or hung disk is known before a write depends on it.
//!
//! A busy log is measured by its own syncs. An idle log is measured by a *probe*: the writer overwrites one zero behind
//! the last frame, and syncs it. That reaches the device like an append, but changes no byte of the log.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::active::Active;
use super::recover::failed;
use super::{Shared, Wal, WalError};
use crate::disk::{WriteSyncError, is_full};

/// The timing of the writer's disk operations.
#[derive(Default)]
pub(super) struct Latency {
    /// When the operation in flight began.
    busy_since: Option<Instant>,
    last_sync: Duration,
    last_sync_ended: Option<Instant>,
    pub(super) is_probe_due: bool,
}

impl Latency {
    pub(super) fn begin(&mut self) {
        self.busy_since = Some(Instant::now());
    }

    /// Ends a sync, and returns its duration.
    fn end_sync(&mut self) -> Duration {
        let now = Instant::now();
        let last_sync = self.busy_since.map_or(Duration::ZERO, |since| now - since);
        *self = Self { busy_since: None, last_sync, last_sync_ended: Some(now), is_probe_due: false };
        last_sync
    }

    /// Ends any other operation. Its duration doesn't predict that of a sync.
    pub(super) fn end(&mut self) {
        self.busy_since = None;
    }
}

impl Shared {
    /// Ends the sync of a frame, and notifies the observer.
    pub(super) fn end_sync(&self) {
        let took = self.lock().latency.end_sync();
        if let Some(observer) = self.sync_observer.get() {
            observer(took);
        }
    }
}

impl Active {
    /// Probes the disk. An error is as fatal as in an append, since the page may hold the last frame.
    pub(super) async fn probe(&self, shared: &Shared) -> Result<(), WalError> {
        // A full segment has no zero left, and is only synced.
        let zero: &[u8] = if self.offset < shared.options.segment_bytes { &[0] } else { &[] };
        shared.lock().latency.begin();
        let written = self.segment.file.write_synced(self.offset, Bytes::from_static(zero)).await;
        shared.lock().latency.end_sync();
        match written {
            // A copy-on-write file system needs space even to overwrite. The next append reports that.
            Err(WriteSyncError::Write(error)) if is_full(&error) => Ok(()),
            Err(WriteSyncError::Write(error)) => {
                Err(failed(format!("cannot write {}", self.segment.name))(error))
            }
            Err(WriteSyncError::Sync(error)) => {
                Err(failed(format!("cannot sync {}", self.segment.name))(error))
            }
            Ok(()) => Ok(()),
        }
    }
}

impl Wal {
    /// Returns how long the last sync took, or the age of the disk operation in flight if that is longer.
    pub fn disk_latency(&self) -> Duration {
        let latency = &self.shared().lock().latency;
        latency.busy_since.map_or(Duration::ZERO, |since| since.elapsed()).max(latency.last_sync)
    }

    /// Starts a probe, unless a sync has ended within `max_age`. Doesn't wait for it.
    ///
    /// # Errors
    /// If the log is closed or has failed, for example in an earlier probe.
    pub fn probe_disk(&self, max_age: Duration) -> Result<(), WalError> {
        let mut state = self.shared().lock();
        state.check()?;
        if state.latency.last_sync_ended.is_none_or(|ended| ended.elapsed() >= max_age) {
            state.latency.is_probe_due = true;
            self.shared().wake.notify_one();
        }
        Ok(())
    }
}
