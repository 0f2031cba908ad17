//! Remembers the latest state of the control nodes that this data node has acted on, and adds it to each
//! registration. Control nodes that lack that state were rolled back, and refuse the registration. So the
//! node never gets their outdated assignments, which could discard its copies.
//!
//! Caveat: the state's id is persisted in the background, so that no failover waits for another fsync. After
//! a crash, the node may remember a slightly older state.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ruvector_cluster_protocol::control::{Call, ControlClient, ControlError};
use ruvector_cluster_protocol::wire::{FullRegistration, SeenState};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Agent;
use crate::files::{read_json, write_json};

const FILE: &str = "seen.json";

/// The delay before each write. It lets the copies persist their new epochs first, and bounds the fsyncs.
const WRITE_DELAY: Duration = Duration::from_millis(100);

/// The pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Timeout of an attempt to register with one control node, in milliseconds.
const ATTEMPT_MS: u64 = 2_000;

/// Timeout of a registration with all its attempts, in milliseconds. Each failure is logged.
const REGISTERING_MS: u64 = 3_000;

/// The content of the file.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stored {
    state_id: Option<String>,
}

/// The id of the latest state. Without a directory, it lasts only as long as the process.
#[derive(Default)]
pub(super) struct Seen {
    file: Option<PathBuf>,
    latest: watch::Sender<Stored>,
}

impl Seen {
    /// Reads the file in `dir`. Blocks.
    pub(super) fn open(dir: &Path) -> Self {
        let file = dir.join(FILE);
        let stored = read_json(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "cannot read a file; it will be overwritten");
            }
            Stored::default()
        });
        Self { file: Some(file), latest: watch::Sender::new(stored) }
    }

    /// Records the state of assignments that are about to be installed.
    pub(super) fn note(&self, state_id: String) {
        self.latest.send_replace(Stored { state_id: Some(state_id) });
    }

    /// Persists each state that is recorded after this call. Never returns.
    pub(super) fn persist(&self) -> impl Future<Output = Infallible> + use<> {
        let (file, mut latest) = (self.file.clone(), self.latest.subscribe());
        async move {
            while let (Some(file), Ok(())) = (file.clone(), latest.changed().await) {
                tokio::time::sleep(WRITE_DELAY).await;
                let stored = latest.borrow_and_update().clone();
                let written = tokio::task::spawn_blocking(move || write_json(&file, &stored)).await;
                if let Ok(Err(error)) = written {
                    // The copies report a full or failing disk.
                    tracing::debug!(file = FILE, %error, "cannot write a file, retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                    latest.mark_changed();
                }
            }
            std::future::pending().await
        }
    }
}

impl Agent {
    /// Builds a registration with a new idempotency key.
    pub(super) fn registration(&self) -> Result<Call, ControlError> {
        let mut request = FullRegistration::from(self.config.registration.clone());
        let (splits, mut seen) = (self.host.split_report(), SeenState::default());
        request.splits = splits.is_some();
        seen.state_id = self.seen.latest.borrow().state_id.clone();
        seen.last_split_off = splits.and_then(|splits| splits.last_split_off());
        if seen != SeenState::default() {
            seen.cluster_id = self.host.cluster_id();
            request.seen = Some(seen);
        }
        Ok(ControlClient::full_registration(&self.config.node, &request)?.within(ATTEMPT_MS, REGISTERING_MS))
    }
}
