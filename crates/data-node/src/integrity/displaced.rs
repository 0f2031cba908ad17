//! Restores or discards a node's files of displaced rows, at an operator's request.
//!
//! A restore writes through the gateway, like a client. So it also works after a split, and on a node that no longer has the shard.
//! Each write is conditional, and never replaces a write from after the fork. Repeating a restore is therefore harmless.
//!
//! Caveat: a delete leaves no trace, so a row returns even if a client has deleted its key since the fork.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{DisplacedAction, DisplacedRows};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Integrity;
use crate::gateway::fence::Scope;
use crate::gateway::request_error::RequestError;
use crate::gateway::{Gateway, PointRead};
use crate::replica::Key;
use crate::replica::fork::Fork;
use crate::replica::input::ClientWrite;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::storage::journaled::displaced::{DisplacedFiles, Reader};
use crate::store::ShardStore;

/// How often the node looks whether the files still exist.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The number of concurrent reads of a restore.
const READS_AT_A_TIME: usize = 16;
/// How often a row is tried whose key changes between its read and its write, or whose write has an unknown outcome. The next read
/// finds out what happened.
const ATTEMPTS: usize = 3;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    File(#[from] StoreError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("this node's map lacks the shard")]
    UnknownShard,
}

/// What a restore does with one row.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The collection has the row already.
    Done,
    /// A client has written the key since the fork.
    Superseded(Key),
    Write(ClientWrite),
}

fn plan_row(row: Write, current: PointRead, fork: Fork) -> Step {
    let Write { key, value, .. } = row;
    if current.value == value {
        Step::Done
    } else if current.value.is_none() {
        Step::Write(ClientWrite { if_missing: true, ..ClientWrite::new(key, value) })
    } else if current.stamp.epoch < fork.epoch {
        Step::Write(ClientWrite { if_stamp: Some(current.stamp), ..ClientWrite::new(key, value) })
    } else {
        Step::Superseded(key)
    }
}

/// Writes `rows` again, and returns the keys of those that stay displaced.
async fn restore_rows<S: ShardStore>(
    gateway: &Gateway<S>,
    scope: &Scope,
    mut rows: Vec<Write>,
    fork: Fork,
) -> Result<Vec<Key>, RequestError> {
    let mut superseded = Vec::new();
    for attempt in 1..=ATTEMPTS {
        let plan = |row: Write| async move {
            let current = gateway.read(scope, &row.key, None).await?;
            Ok::<_, RequestError>(plan_row(row, current, fork))
        };
        let steps: Vec<Step> =
            stream::iter(rows.clone()).map(plan).buffered(READS_AT_A_TIME).try_collect().await?;
        // One call has only one kind of condition.
        let mut absent = Vec::new();
        let mut outdated = Vec::new();
        for step in steps {
            match step {
                Step::Done => {}
                Step::Superseded(key) => superseded.push(key),
                Step::Write(write) if write.if_missing => absent.push(write),
                Step::Write(write) => outdated.push(write),
            }
        }
        let mut changed = BTreeSet::new();
        for writes in [absent, outdated] {
            let keys: Vec<Key> = writes.iter().map(|write| write.key.clone()).collect();
            match gateway.write(scope, writes, None).await.map_err(|failed| failed.error) {
                Ok(written) => changed.extend(written.skipped),
                Err(RequestError::Failed(_)) if attempt < ATTEMPTS => changed.extend(keys),
                Err(error) => return Err(error),
            }
        }
        rows.retain(|row| changed.contains(&row.key));
    }
    superseded.extend(rows.into_iter().map(|row| row.key));
    Ok(superseded)
}

impl<S: ShardStore> Integrity<S> {
    pub(super) fn displaced_files(&self) -> Vec<(PathBuf, DisplacedRows)> {
        self.copies.node_store().repairs.displaced.list()
    }

    /// Runs a blocking call on the node's files.
    async fn with_files<T: Send + 'static>(
        &self,
        call: impl FnOnce(&DisplacedFiles) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = self.copies.node_store().repairs.clone();
        spawn_blocking(move || call(&shared.displaced)).await.map_err(io::Error::other)?
    }

    /// Keeps the list of files up to date. Never returns.
    pub(super) async fn watch_displaced(&self) {
        let mut is_scanned = false;
        loop {
            let dir = self.copies.node_store().dir.clone();
            if !is_scanned {
                is_scanned = self.with_files(move |files| Ok(files.scan(dir.path())?)).await.is_ok();
            } else if !self.displaced_files().is_empty() {
                let forget = |files: &DisplacedFiles| {
                    files.forget_removed();
                    Ok(())
                };
                self.with_files(forget).await.ok();
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Applies `action` to the files of `shard`. Returns whether it succeeded for all.
    pub(super) async fn resolve_displaced(
        &self,
        gateway: &Gateway<S>,
        shard: ShardId,
        action: DisplacedAction,
    ) -> bool {
        let mut is_complete = true;
        let mut files = self.displaced_files();
        files.retain(|(_, rows)| rows.shard == shard);
        for (path, DisplacedRows { file, rows, .. }) in files {
            let resolved = if action == DisplacedAction::Discard {
                self.with_files(move |files| Ok(files.remove(&path)?)).await.map_err(Failure::from)
            } else {
                self.restore(gateway, shard, &path).await
            };
            match &resolved {
                Ok(()) => tracing::info!(file, rows, %action, "handled displaced rows"),
                Err(error) => {
                    tracing::warn!(file, %action, error = with_causes(error), "cannot handle displaced rows")
                }
            }
            is_complete &= resolved.is_ok();
        }
        is_complete
    }

    async fn restore(&self, gateway: &Gateway<S>, shard: ShardId, path: &Path) -> Result<(), Failure> {
        let scope = self.scope_of(shard).ok_or(Failure::UnknownShard)?;
        let opened = path.to_owned();
        let mut reader = self.with_files(move |_| Ok(Reader::open(&opened)?)).await?;
        let fork = reader.header.fork;
        let mut superseded = BTreeSet::new();
        loop {
            let rows;
            (rows, reader) = self.with_files(move |_| Ok((reader.next_rows()?, reader))).await?;
            if rows.is_empty() {
                break;
            }
            superseded.extend(restore_rows(gateway, &scope, rows, fork).await?);
        }
        if !superseded.is_empty() {
            tracing::warn!(file = %path.display(), rows = superseded.len(), "displaced rows stay in their file, since their keys have been written again");
        }
        let path = path.to_owned();
        Ok(self.with_files(move |files| files.retain(&path, &superseded)).await?)
    }

    fn scope_of(&self, shard: ShardId) -> Option<Scope> {
        let map = self.map.get()?;
        let view = map.collection_by_id(map.collection_of(shard)?)?;
        match view.record {
            Some(record) if !view.id.is_default() => Some(Scope::of(record, &record.name)),
            Some(_) | None => Some(Scope::default()),
        }
    }
}
