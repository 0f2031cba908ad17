//! Adapts [`StateMachine`] to openraft. The adapter applies committed entries, and builds and installs snapshots.
//!
//! The state is in memory, and the log is the source of truth. The state is persisted as key-value pairs, called *rows*, which
//! lag behind the log.
//!
//! Invariants:
//! - After a batch of entries is applied, the state becomes visible to readers before any command in that batch gets its
//!   response.
//! - The timestamps passed to the state machine (*log time*) never decrease.
//! - Applying never waits for the disk, except while a damaged snapshot is replaced.
//! - On a multi-threaded runtime, neither a slow command nor restoring the state from a snapshot blocks Raft's heartbeats.
//! - A snapshot is built from a clone of the rows, so building it doesn't block applying.
//! - A new snapshot is built only after the log has grown by at least the previous snapshot's size in bytes. Otherwise a large
//!   state would be rewritten repeatedly, each time to purge only a few entries.
//!
//! Caveat: openraft may apply entries that this node has appended to its log but not yet synced to disk. [`crate::rows_writer`]
//! waits for the sync before it stores the effects of those entries.

use std::io;
use std::sync::{Mutex, PoisonError};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{RaftSnapshotBuilder, Snapshot};
use ruvector_cluster_storage::RowsIter;
use ruvector_cluster_storage::{SnapshotFile, SnapshotStore, Wal};
use tokio::sync::watch;

use crate::codec;
use crate::machine::StateMachine;
use crate::position::Position;
use crate::rows_writer::{RowsWriter, StoreError};
use crate::runtime::{block_in_place, blocking};
use crate::types::{
    CommittedLeaderId, Entry, LogId, Membership, Outcome, Payload, SnapshotMeta, StoredMembership, TypeConfig,
};

/// The maximum number of entries applied before the state is published and their proposers get responses.
const BATCH_ENTRIES: usize = 512;
/// Rows are written to a snapshot file in chunks of this size.
const CHUNK_BYTES: usize = 256 << 10;

type MachineSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotFile>;

fn term(position: &Position) -> u64 {
    position.applied.map_or(0, |applied| applied.committed_leader_id().term)
}

/// Applied entries whose rows are not queued yet, and whose responses are not sent yet.
#[derive(Default)]
struct Batch {
    entries: usize,
    rows: Vec<Vec<u8>>,
    responses: Vec<(ApplyResponder<TypeConfig>, Outcome)>,
}

/// Drives the state machine.
pub(crate) struct MachineStore {
    machine: Box<dyn StateMachine>,
    position: Position,
    snapshots: SnapshotStore,
    wal: Wal,
    rows_writer: RowsWriter,
    /// The term of the newest published entry. Receivers are notified only when it changes.
    published_term: watch::Sender<u64>,
    applied: watch::Sender<u64>,
}

impl MachineStore {
    /// Wraps a state machine that is at `position` and has published it.
    pub(crate) fn new(
        machine: Box<dyn StateMachine>,
        position: Position,
        snapshots: SnapshotStore,
        wal: Wal,
        rows_writer: RowsWriter,
    ) -> Self {
        let published_term = watch::Sender::new(term(&position));
        let applied = watch::Sender::new(position.index());
        Self { machine, position, snapshots, wal, rows_writer, published_term, applied }
    }

    pub(crate) fn published_term(&self) -> watch::Receiver<u64> {
        self.published_term.subscribe()
    }

    /// Subscribes to the published index.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn apply_entry(&mut self, entry: &Entry, is_awaited: bool, rows: &mut Vec<Vec<u8>>) -> Outcome {
        self.position.applied = Some(entry.log_id);
        match &entry.payload {
            Payload::Blank => Outcome::default(),
            Payload::Membership(membership) => {
                self.position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                Outcome::default()
            }
            Payload::Normal(command) => {
                let time_ms = self.position.time_ms.max(command.stamp_ms);
                self.position.time_ms = time_ms;
                let is_quick = self.machine.is_quick(&command.body);
                let mut apply =
                    || self.machine.apply(entry.log_id.index(), time_ms, &command.body, is_awaited);
                let applied = if is_quick { apply() } else { block_in_place(apply) };
                rows.extend(applied.rows);
                Outcome { time_ms, body: applied.outcome }
            }
        }
    }

    /// Copies a snapshot into this node's store. A snapshot received from a peer is already there.
    async fn import(&self, snapshot: &SnapshotFile) -> Result<(), io::Error> {
        if self.snapshots.latest().is_some_and(|latest| latest.meta == snapshot.meta) {
            return Ok(());
        }
        let mut receiver = self.snapshots.receiver().await.map_err(io::Error::other)?;
        let mut at = 0;
        while at < snapshot.len {
            let chunk = snapshot.raw(at, CHUNK_BYTES).await.map_err(io::Error::other)?;
            if chunk.is_empty() {
                break;
            }
            at += chunk.len() as u64;
            receiver.write(chunk).await.map_err(io::Error::other)?;
        }
        receiver.finish().await.map(drop).map_err(io::Error::other)
    }

    fn apply_to(&mut self, (entry, responder): EntryResponder<TypeConfig>, batch: &mut Batch) {
        let outcome = self.apply_entry(&entry, responder.is_some(), &mut batch.rows);
        batch.entries += 1;
        batch.responses.extend(responder.map(|responder| (responder, outcome)));
    }

    fn finish(&mut self, batch: Batch) {
        self.publish();
        self.rows_writer.push(batch.rows, self.position.clone(), self.machine.stored());
        for (responder, outcome) in batch.responses {
            responder.send(outcome);
        }
    }

    fn publish(&mut self) {
        self.machine.publish(self.position.index(), self.position.time_ms);
        let term = term(&self.position);
        self.published_term.send_if_modified(|published| std::mem::replace(published, term) != term);
        self.applied.send_replace(self.position.index());
    }
}

impl RaftStateMachine<TypeConfig> for MachineStore {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.position.applied, self.position.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            let mut batch = Batch::default();
            self.apply_to(first?, &mut batch);
            while batch.entries < BATCH_ENTRIES {
                match entries.next().now_or_never() {
                    Some(Some(entry)) => self.apply_to(entry?, &mut batch),
                    Some(None) | None => break,
                }
            }
            self.finish(batch);
        }
        Ok(())
    }

    /// Called without `force` after each [`snapshot_every_entries`](crate::config::Compaction::snapshot_every_entries).
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let is_due = |last: SnapshotFile| self.wal.bytes_above(last.index) >= last.len;
        if force || self.snapshots.latest().is_none_or(is_due) {
            Some(self.get_snapshot_builder().await)
        } else {
            None
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            position: self.position.clone(),
            rows: Mutex::new(Some(self.machine.rows())),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        let position = Position::decode(&snapshot.meta)?;
        self.import(&snapshot).await?;
        let rows = read_rows(&snapshot).await?;
        let machine = &mut self.machine;
        self.rows_writer
            .replace(&position, || {
                block_in_place(|| machine.restore(position.index(), position.time_ms, rows))
                    .map_err(io::Error::other)?;
                Ok::<RowsIter, InstallError>(machine.stored().rows())
            })
            .await?;
        self.position = position;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<MachineSnapshot>, io::Error> {
        match self.snapshots.latest() {
            // Entries wait for this build. But no follower can use the damaged file, and the next snapshot may be days away.
            Some(latest) if latest.is_damaged() => {
                self.get_snapshot_builder().await.build_snapshot().await.map(Some)
            }
            latest => latest.map(describe).transpose(),
        }
    }
}

struct InstallError(io::Error);

impl From<io::Error> for InstallError {
    fn from(error: io::Error) -> Self {
        Self(error)
    }
}

impl From<StoreError> for InstallError {
    fn from(error: StoreError) -> Self {
        Self(io::Error::other(error))
    }
}

impl From<InstallError> for io::Error {
    fn from(error: InstallError) -> Self {
        error.0
    }
}

/// Converts a snapshot file to openraft's snapshot type.
pub(crate) fn describe(file: SnapshotFile) -> Result<MachineSnapshot, io::Error> {
    let position = Position::decode(&file.meta)?;
    let meta = SnapshotMeta { last_log_id: position.applied, last_membership: position.membership };
    Ok(Snapshot { meta, snapshot: file })
}

/// Reads all rows of a snapshot.
pub(crate) async fn read_rows(snapshot: &SnapshotFile) -> Result<Vec<(Vec<u8>, Bytes)>, io::Error> {
    const WHAT: &str = "snapshot row";
    let mut content = snapshot.reader().read_to_end().await.map_err(io::Error::other)?;
    let mut rows = Vec::new();
    while !content.is_empty() {
        let key = codec::take_part(&mut content, WHAT)?;
        rows.push((key.to_vec(), codec::take_part(&mut content, WHAT)?));
    }
    Ok(rows)
}

/// Writes a snapshot from a copy of the rows.
pub(crate) struct Builder {
    position: Position,
    /// The mutex exists only because openraft requires builders to be `Sync`.
    rows: Mutex<Option<RowsIter>>,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<MachineSnapshot, io::Error> {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner).take();
        let mut rows = rows.ok_or_else(|| io::Error::other("a snapshot builder can be used only once"))?;
        let meta = self.position.encode()?;
        let mut writer =
            self.snapshots.writer(self.position.index(), meta).await.map_err(io::Error::other)?;
        loop {
            // Encode the rows chunk by chunk on a blocking thread, so that no worker thread is blocked for long.
            let (chunk, rest) = blocking(move || next_chunk(rows)).await??;
            if chunk.is_empty() {
                break;
            }
            writer.write(&chunk).await.map_err(io::Error::other)?;
            rows = rest;
        }
        describe(writer.finish().await.map_err(io::Error::other)?)
    }
}

/// Encodes the next chunk of a snapshot. Returns it with the remaining rows.
pub(crate) fn next_chunk(mut rows: RowsIter) -> Result<(BytesMut, RowsIter), io::Error> {
    let mut chunk = BytesMut::new();
    while chunk.len() < CHUNK_BYTES {
        let Some((key, value)) = rows.next() else { break };
        codec::put_part(&mut chunk, &key, "snapshot row")?;
        codec::put_part(&mut chunk, &value, "snapshot row")?;
    }
    Ok((chunk, rows))
}
