//! Opens a node's copies, and reports the progress to the control nodes so that they rebuild none of them meanwhile.
//!
//! The response to the first report names the purged collections. They are deleted unopened, so that a purge rescues a node
//! that lacks the memory for them.
//!
//! Invariant: the start does not depend on the control nodes. It waits for them once, for at most [`REPORT_DEADLINE_MS`].
//!
//! Caveat: within a copy, only I/O through [`crate::disk`] counts as progress.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ruvector_cluster_protocol::control::{ControlClient, ControlError};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::{StartReport, StartResponse, StoredCollection};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{DataDir, ShardStore};
use crate::agent::{HostError, recall_control_nodes, remember_purges};
use crate::copies::{Copies, NodeStore, Parts};
use crate::storage::collections::Collections;
use crate::storage::node_store::{Directory, NodeCopies};

/// The pause between reports. Each costs the control nodes a commit.
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// After this long, a report goes to the next control node too.
const REPORT_ATTEMPT_MS: u64 = 1_000;
/// Enough to get past two silent control nodes, or an election.
const REPORT_DEADLINE_MS: u64 = 4_000;
/// The progress is logged once in this many reports.
const REPORTS_PER_LOG: u64 = 15;

/// Opens all copies in `directory`, except those of purged collections.
pub(super) async fn open_copies<S: ShardStore>(
    parts: Parts,
    directory: Directory<S>,
    control: &ControlClient,
) -> Result<Arc<NodeCopies<S>>, HostError> {
    let (copies_total, stored) = (directory.shards().await?.len() as u64, directory.collections.stored());
    // A node that doesn't know its cluster could be talking to another one.
    if copies_total == 0 || directory.cluster_id().is_none() {
        return Copies::open(parts, directory).await;
    }
    control.introduce(&parts.node);
    recall_control_nodes(directory.dir.path(), control);
    let start = Start {
        node: parts.node.clone(),
        id: parts.clock.wall_ms(),
        control,
        dir: directory.dir.clone(),
        copies_opened: AtomicU64::new(0),
        copies_total: AtomicU64::new(copies_total),
    };
    let purged = start.announce(stored).await;
    let opening = async {
        if !purged.is_empty() {
            let (dir, collections) = (directory.dir.clone(), directory.collections.clone());
            let deleted = spawn_blocking(move || purge(&dir, &collections, &purged)).await;
            deleted.map_err(|error| HostError(error.to_string()))?;
            start.copies_total.store(directory.shards().await?.len() as u64, Ordering::Relaxed);
        }
        Copies::open_counting(parts, directory, &start.copies_opened).await
    };
    tokio::select! {
        opened = opening => opened,
        never = start.keep_reporting() => match never {},
    }
}

/// Records the purges for a restore, and deletes the files. Blocks.
fn purge<S: ShardStore>(dir: &DataDir, collections: &Collections<S>, purged: &[CollectionId]) {
    let held = collections.stored();
    let remember = || remember_purges(dir.path(), &held, purged);
    let remembered = remember();
    collections.delete_unopened(purged);
    // A full disk may have space now.
    if let Err(error) = remembered.or_else(|_| remember()) {
        tracing::warn!(%error, "cannot record a purge, so this node can't report it after a restore");
    }
}

struct Start<'a> {
    node: NodeId,
    id: u64,
    control: &'a ControlClient,
    dir: Arc<DataDir>,
    copies_opened: AtomicU64,
    copies_total: AtomicU64,
}

impl Start<'_> {
    fn report(&self) -> StartReport {
        let mut report = StartReport::default();
        report.store_id = self.dir.identity().store_id;
        report.start_id = self.id;
        report.copies_opened = self.copies_opened.load(Ordering::Relaxed);
        report.copies_total = self.copies_total.load(Ordering::Relaxed).max(report.copies_opened);
        report.bytes_processed = self.dir.volume.bytes_processed();
        report
    }

    async fn send(&self, report: &StartReport, deadline_ms: u64) -> Result<StartResponse, ControlError> {
        self.control.send_start_report(&self.node, report, REPORT_ATTEMPT_MS, deadline_ms).await
    }

    /// Sends the first report, and returns the purged collections.
    async fn announce(&self, stored: Vec<StoredCollection>) -> Vec<CollectionId> {
        let mut report = self.report();
        // Without named collections, the node needs nothing from the response.
        let deadline_ms = if stored.is_empty() { REPORT_ATTEMPT_MS } else { REPORT_DEADLINE_MS };
        report.collections = stored;
        match self.send(&report, deadline_ms).await {
            Ok(response) if response.generation >= self.dir.identity().generation => response.purged,
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::info!(%error, "cannot report the start yet, opening all copies");
                Vec::new()
            }
        }
    }

    /// Continues even if the control nodes don't know the route, since they may be upgraded meanwhile.
    async fn keep_reporting(&self) -> Infallible {
        let mut count = 0_u64;
        loop {
            sleep(REPORT_EVERY).await;
            let report = self.report();
            let sent = self.send(&report, REPORT_DEADLINE_MS).await;
            count += 1;
            if count.is_multiple_of(REPORTS_PER_LOG) {
                let StartReport { copies_opened, copies_total, bytes_processed, .. } = report;
                tracing::info!(copies_opened, copies_total, bytes_processed, "opening the copies");
                if let Err(error) = sent {
                    tracing::warn!(%error, "cannot report the start, so this node's copies may be rebuilt elsewhere");
                }
            }
        }
    }
}
