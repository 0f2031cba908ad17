//! The task that writes the write-ahead log. It encodes all queued records as one batch (a *frame*), writes and syncs the frame,
//! and then runs the records' completion callbacks.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;

use super::active::Active;
use super::end_mark::EndMark;
use super::frame::{self, Record, SEGMENT_HEADER_BYTES};
use super::index::{Extent, Location};
use super::progress::Progress;
use super::recover::{Recovered, failed, segment_name};
use super::{AppendDone, Op, Segment, Shared, Space, State, WalError, WalOptions};
use crate::disk::{Disk, OpenMode, WriteSyncError, ignore_not_found, is_full};

/// A frame takes no further appends once its entries reach this size, which bounds the duration of a sync.
const FRAME_LIMIT_BYTES: u64 = 8 << 20;
/// How long the log must be idle before the commit index is written in its own frame.
const COMMITTED_IDLE: Duration = Duration::from_millis(200);
/// The retry interval on a full disk.
const FULL_RETRY: Duration = Duration::from_millis(500);

pub(super) struct Writer {
    disk: Arc<dyn Disk>,
    salt: u64,
    segment_bytes: u64,
    sequence: u64,
    /// The extent of the log on disk. The shared index may be ahead of it.
    written: Extent,
    active: Active,
    next_number: u64,
    /// The preallocated next segment.
    spare: Option<(u64, Segment)>,
    end_mark: EndMark,
    progress: Progress,
}

/// One frame's worth of work.
#[derive(Default)]
struct Batch {
    records: Vec<Record>,
    /// The serial of each entry, and its position in `records`.
    entries: Vec<(u64, usize)>,
    appends: Vec<AppendDone>,
    changes: Vec<oneshot::Sender<Result<(), WalError>>>,
    bytes: u64,
}

enum Work {
    Batch(Batch),
    /// There is nothing to write, and it is time to check whether the disk is still full.
    CheckSpace,
    /// There is nothing to write, and the disk is to be measured.
    Probe,
    Closed,
}

impl Writer {
    /// Prepares for the first append, in the last recovered segment or a new one.
    pub(super) async fn start(
        disk: Arc<dyn Disk>,
        options: &WalOptions,
        recovered: &Recovered,
        end_mark: EndMark,
    ) -> Result<Self, WalError> {
        let mut next_number = recovered.next_number;
        let (active, fresh) =
            match recovered.end.and_then(|(n, at)| recovered.segments.get(&n).map(|s| (n, at, s))) {
                Some((number, offset, segment)) => (Active::new(number, segment.clone(), offset), false),
                None => {
                    let segment = create(&disk, next_number, options.segment_bytes).await?;
                    next_number += 1;
                    (Active::new(next_number - 1, segment, 0), true)
                }
            };
        let mut writer = Self {
            progress: Progress::open(disk.as_ref(), options.salt).await,
            disk,
            salt: options.salt,
            segment_bytes: options.segment_bytes,
            sequence: recovered.sequence,
            written: recovered.index.extent.clone(),
            active,
            next_number,
            spare: None,
            end_mark,
        };
        if fresh {
            let begin = writer.encode_segment_start();
            let file = Arc::clone(&writer.active.segment.file);
            let what = failed(format!("cannot write {}", writer.active.segment.name));
            file.write_synced(0, begin.clone()).await.map_err(|e| what(e.into()))?;
            writer.active.offset = begin.len() as u64;
        }
        Ok(writer)
    }

    pub(super) fn active_number(&self) -> u64 {
        self.active.number
    }

    pub(super) fn active_segment(&self) -> Segment {
        self.active.segment.clone()
    }

    /// Encodes the active segment's header and first frame. The frame repeats the log's state, so that older segments can be
    /// deleted.
    fn encode_segment_start(&mut self) -> Bytes {
        let extent = &self.written;
        let mut records = vec![Record::State { first: extent.first, next: extent.next }];
        records.extend(extent.purged.clone().map(|(upto, meta)| Record::Purge { upto, meta }));
        records.extend(extent.committed.clone().map(|(index, meta)| Record::Committed { index, meta }));
        let (first, _) = frame::encode_frame(self.salt, self.sequence, &records);
        self.sequence += 1;
        let mut bytes = BytesMut::with_capacity(SEGMENT_HEADER_BYTES + first.len());
        bytes.extend_from_slice(&frame::encode_header(self.salt, self.active.number));
        bytes.extend_from_slice(&first);
        bytes.freeze()
    }

    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        let mut end = EndGuard { shared, result: None };
        let shared = Arc::clone(&end.shared);
        end.result = Some(self.serve(&shared).await);
        // Release the disk and its lock first, because a task waiting for the end may reopen the directory.
        drop(self);
        drop(end);
    }

    async fn serve(&mut self, shared: &Shared) -> Result<(), WalError> {
        self.prepare_spare(shared).await?;
        loop {
            let batch = match self.next_work(shared).await {
                Work::Batch(batch) => batch,
                Work::CheckSpace => {
                    self.prepare_spare(shared).await?;
                    continue;
                }
                Work::Probe => {
                    self.active.probe(shared).await?;
                    continue;
                }
                Work::Closed => {
                    self.end_mark.save(self.sequence).await?;
                    self.progress.remove(self.disk.as_ref()).await;
                    return Ok(());
                }
            };
            match self.write(shared, &batch.records).await {
                Ok(frame) => self.finish(shared, batch, &frame).await?,
                // The batch was blocked on a full disk until the close. It was never acknowledged, and the end mark must not
                // count it.
                Err(WalError::Closed) => {
                    tracing::warn!("closing the log on a full disk; dropping unacknowledged writes");
                    batch.fail(&WalError::Closed);
                    return Ok(());
                }
                Err(error) => {
                    // Set the state first, so that the callbacks see the log as failed.
                    shared.lock().failed = Some(error.clone());
                    batch.fail(&error);
                    return Err(error);
                }
            }
        }
    }

    async fn next_work(&self, shared: &Shared) -> Work {
        let mut idle = false;
        loop {
            let wait_idle = {
                let mut state = shared.lock();
                state.latency.end();
                let mut batch = Batch::take(&mut state);
                let flush = state.closing || idle;
                if let Some(committed) = self.committed_to_write(&state, &batch)
                    && (flush || !batch.records.is_empty())
                {
                    state.committed_unsaved = false;
                    batch.records.push(committed);
                }
                if !batch.is_empty() {
                    return Work::Batch(batch);
                }
                if state.closing {
                    return Work::Closed;
                }
                if state.latency.is_probe_due {
                    return Work::Probe;
                }
                state.committed_unsaved && !idle
            };
            if wait_idle {
                idle = tokio::time::timeout(COMMITTED_IDLE, shared.wake.notified()).await.is_err();
            } else if self.spare.is_none() {
                // Poll for free space. Writes are rejected while the disk counts as full, so no append would wake this task.
                if tokio::time::timeout(FULL_RETRY, shared.wake.notified()).await.is_err() {
                    return Work::CheckSpace;
                }
                idle = false;
            } else {
                shared.wake.notified().await;
                idle = false;
            }
        }
    }

    /// Returns the unsaved commit index as a record, if its entry is on disk or in this batch.
    fn committed_to_write(&self, state: &State, batch: &Batch) -> Option<Record> {
        let (index, meta) = state.index.extent.committed.clone().filter(|_| state.committed_unsaved)?;
        let mut after = self.written.clone();
        let fits = batch.records.iter().all(|r| after.apply(r));
        (fits && after.end().is_some_and(|end| end >= index)).then_some(Record::Committed { index, meta })
    }

    /// Writes and syncs one frame, and returns each record's offset. Waits while the disk is full, unless the log is closing.
    async fn write(&mut self, shared: &Shared, records: &[Record]) -> Result<Vec<u64>, WalError> {
        let (mut bytes, mut offsets) = frame::encode_frame(self.salt, self.sequence, records);
        let used = self.active.offset > SEGMENT_HEADER_BYTES as u64;
        if used && self.active.offset + bytes.len() as u64 > self.segment_bytes && !records.is_empty() {
            self.roll(shared).await?;
            // The new segment's first frame took the sequence number.
            (bytes, offsets) = frame::encode_frame(self.salt, self.sequence, records);
        }
        let (start, len) = (self.active.offset, bytes.len() as u64);
        let padded = self.active.zeros.pad(bytes, start, self.segment_bytes);
        self.write_waiting_for_space(shared, start, padded, self.sequence + 1).await?;
        self.sequence += 1;
        self.active.offset += len;
        for record in records {
            if !self.written.apply(record) {
                tracing::error!(
                    ?record,
                    "a record is inconsistent with the log on disk, although the in-memory index accepted the record"
                );
            }
        }
        Ok(offsets.into_iter().map(|o| start + u64::from(o)).collect())
    }

    /// `frames` is the log's frame count after this write.
    async fn write_waiting_for_space(
        &self,
        shared: &Shared,
        offset: u64,
        bytes: Bytes,
        frames: u64,
    ) -> Result<(), WalError> {
        let segment = &self.active.segment;
        loop {
            shared.lock().latency.begin();
            let written = if mutants::is_on(mutants::Mutant::AckBeforeFsync) {
                segment.file.write_at(offset, bytes.clone()).await.map_err(WriteSyncError::Write)
            } else {
                segment.file.write_synced_then(offset, bytes.clone(), self.progress.update(frames)).await
            };
            shared.end_sync();
            match written {
                Ok(()) => return Ok(()),
                Err(WriteSyncError::Write(e)) if is_full(&e) => wait_for_space(shared, &segment.name).await?,
                Err(WriteSyncError::Write(e)) => {
                    return Err(failed(format!("cannot write {}", segment.name))(e));
                }
                Err(WriteSyncError::Sync(e)) => {
                    return Err(failed(format!("cannot sync {}", segment.name))(e));
                }
            }
        }
    }

    /// Rolls over to the next segment.
    async fn roll(&mut self, shared: &Shared) -> Result<(), WalError> {
        while self.spare.is_none() {
            self.prepare_spare(shared).await?;
            if self.spare.is_none() {
                wait_for_space(shared, &segment_name(self.next_number)).await?;
            }
        }
        let Some((number, segment)) = self.spare.take() else { return Ok(()) };
        self.active = Active::new(number, segment.clone(), 0);
        let begin = self.encode_segment_start();
        self.write_waiting_for_space(shared, 0, begin.clone(), self.sequence).await?;
        self.active.offset = begin.len() as u64;
        shared.lock().segments.insert(number, segment);
        Ok(())
    }

    /// Preallocates the next segment if needed. Reports a full disk through [`Shared::space`], to be retried later.
    async fn prepare_spare(&mut self, shared: &Shared) -> Result<(), WalError> {
        if self.spare.is_some() {
            // A write that was blocked on a full disk has completed.
            set_space(shared, Space::Ok);
            return Ok(());
        }
        shared.lock().latency.begin();
        match create(&self.disk, self.next_number, self.segment_bytes).await {
            Ok(segment) => {
                self.spare = Some((self.next_number, segment));
                self.next_number += 1;
                set_space(shared, Space::Ok);
                Ok(())
            }
            Err(WalError::Failed { source, .. }) if is_full(&source) => {
                set_space(shared, Space::Full);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Reports the batch as durable, and deletes segments that are no longer needed.
    async fn finish(&mut self, shared: &Shared, batch: Batch, offsets: &[u64]) -> Result<(), WalError> {
        let unneeded = {
            let mut state = shared.lock();
            state.record_locations(&batch, self.active.number, offsets);
            state.queued_bytes -= batch.bytes;
            state.written.syncs += 1;
            state.written.entries += batch.entries.len() as u64;
            state.index.evict(shared.options.cache_bytes);
            // The index may already know of a reset that is not on disk.
            let durable = state.index.durable().min(self.written.end());
            shared.durable.send_if_modified(|d| std::mem::replace(d, durable) != durable);
            state.take_unneeded(self.active.number, &self.written)
        };
        batch.succeed();
        shared.queue_drained.notify_waiters();
        for segment in &unneeded {
            shared.lock().latency.begin();
            ignore_not_found(self.disk.remove(segment).await)
                .map_err(failed(format!("cannot remove {}", self.disk.describe(segment))))?;
        }
        self.prepare_spare(shared).await
    }
}

fn panicked() -> WalError {
    failed("the log's writer task panicked".to_owned())(std::io::Error::other("panic"))
}

/// Marks the log as ended and fails all queued operations when the task exits, for any reason.
struct EndGuard {
    shared: Arc<Shared>,
    /// `None` if the task did not finish, because it panicked or the process is exiting with the log open.
    result: Option<Result<(), WalError>>,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        let error = match self.result.take() {
            Some(result) => result.err(),
            None if std::thread::panicking() => Some(panicked()),
            None => Some(WalError::Closed),
        };
        if let Some(error) = error.as_ref().filter(|error| !matches!(error, WalError::Closed)) {
            tracing::error!(%error, "the log failed");
        }
        let queued: Vec<Op> = {
            let mut state = self.shared.lock();
            state.closing = true;
            state.failed.clone_from(&error);
            state.queue.drain(..).collect()
        };
        let error = error.unwrap_or(WalError::Closed);
        for op in queued {
            match op {
                Op::Append { done, .. } => done(Err(error.clone())),
                Op::Change { done, .. } => reply(done, Err(error.clone())),
            }
        }
        self.shared.ended.send_replace(true);
        self.shared.queue_drained.notify_waiters();
    }
}

fn set_space(shared: &Shared, space: Space) {
    shared.space.send_if_modified(|now| {
        let changed = *now != space;
        *now = space;
        if changed {
            match space {
                Space::Full => tracing::warn!(?space, "the log's disk is full"),
                Space::Ok => tracing::warn!(?space, "the log's disk has free space again"),
            }
        }
        changed
    });
}

/// Reports a full disk and sleeps before a retry. Fails if the log is closing.
async fn wait_for_space(shared: &Shared, name: &str) -> Result<(), WalError> {
    set_space(shared, Space::Full);
    if shared.lock().closing {
        return Err(WalError::Closed);
    }
    tracing::debug!(name, "waiting for free disk space");
    tokio::time::sleep(FULL_RETRY).await;
    Ok(())
}

async fn create(disk: &Arc<dyn Disk>, number: u64, bytes: u64) -> Result<Segment, WalError> {
    let name = segment_name(number);
    let path = disk.describe(&name);
    let what = || failed(format!("cannot create {path}"));
    let file = disk.open(&name, OpenMode::Fresh).await.map_err(what())?;
    file.preallocate(bytes).await.map_err(what())?;
    file.sync_data().await.map_err(what())?;
    disk.sync_dir().await.map_err(what())?;
    Ok(Segment { name: path, file, max_index: None })
}

/// Sends the outcome of a change, unless the caller has stopped waiting.
fn reply(done: oneshot::Sender<Result<(), WalError>>, outcome: Result<(), WalError>) {
    if done.send(outcome).is_err() {
        tracing::trace!("the caller stopped waiting for a log change");
    }
}

impl Batch {
    fn take(state: &mut State) -> Self {
        let mut batch = Self::default();
        while let Some(op) = state.queue.pop_front() {
            match op {
                Op::Append { serial, first_index, records, done } => {
                    for (n, (index, body)) in (first_index..).zip(records).enumerate() {
                        batch.bytes += body.len() as u64;
                        batch.entries.push((serial + n as u64, batch.records.len()));
                        batch.records.push(Record::Entry { index, body });
                    }
                    batch.appends.push(done);
                }
                Op::Change { record, done } => {
                    batch.records.push(record);
                    batch.changes.push(done);
                }
            }
            if batch.bytes >= FRAME_LIMIT_BYTES {
                break;
            }
        }
        batch
    }

    fn is_empty(&self) -> bool {
        self.records.is_empty() && self.appends.is_empty()
    }

    fn succeed(self) {
        self.appends.into_iter().for_each(|done| done(Ok(())));
        self.changes.into_iter().for_each(|done| reply(done, Ok(())));
    }

    fn fail(self, error: &WalError) {
        self.appends.into_iter().for_each(|done| done(Err(error.clone())));
        self.changes.into_iter().for_each(|done| reply(done, Err(error.clone())));
    }
}

impl State {
    fn record_locations(&mut self, batch: &Batch, segment: u64, offsets: &[u64]) {
        for (serial, at) in &batch.entries {
            if let (Some(Record::Entry { index, .. }), Some(offset)) =
                (batch.records.get(*at), offsets.get(*at))
            {
                self.index.set_location(*index, *serial, Location { segment, offset: *offset });
            }
        }
        for record in &batch.records {
            if let Record::Reset { .. } = record {
                self.segments.values_mut().for_each(|s| s.max_index = None);
            } else if let Record::Entry { index, .. } = record
                && let Some(active) = self.segments.get_mut(&segment)
            {
                active.max_index = active.max_index.max(Some(*index));
            }
        }
    }

    /// Removes the oldest segments that hold only purged entries, and returns their file names.
    fn take_unneeded(&mut self, active: u64, written: &Extent) -> Vec<String> {
        let purged = written.purged.as_ref().map(|p| p.0);
        let mut names = Vec::new();
        while let Some((number, segment)) = self.segments.first_key_value() {
            if *number == active || segment.max_index > purged {
                break;
            }
            names.push(segment_name(*number));
            self.segments.pop_first();
        }
        names
    }
}
