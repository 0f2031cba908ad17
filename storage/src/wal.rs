//! Stores a control node's Raft log in a write-ahead log. The log consists of opaque records with contiguous indices, and is
//! split into segment files.
//!
//! A single task writes the log, and uses group commit. All appends that were queued during the previous write form one *frame*,
//! which takes one write and one `fdatasync`. The task then calls each append's completion callback (`done`). A record is
//! readable as soon as [`Wal::append`] returns, and recent records are served from memory without copying. Three other operations
//! are also written as records: truncating the end of the log, purging its start, and resetting the log to empty. So no record is
//! overwritten, and changes reach the disk in call order.
//!
//! - A failed sync is fatal: every later call fails, and the process must stop. The kernel may have dropped the pages that it
//!   could not write, and a second sync would succeed without them.
//! - A full disk is not an error. Appends stay unacknowledged until space is free, and [`Wal::space`] reports the condition. The
//!   next segment is preallocated, so a full disk is detected before appends have to wait.
//! - Opening the log truncates a torn last write, and fails if the log is corrupt anywhere else.
//! - Opening also fails if the log is too short. That is the case if the log ends before an entry that is known to be committed
//!   or applied, or if the log has fewer frames than at its last clean close or when its process was killed
//!   (`wal/progress.rs`).
//!
//! Caveat: after a power failure, two kinds of damage can go undetected. A corrupt last frame looks like a torn write.
//! A log that was truncated at a frame boundary looks complete. Opening the log detects such damage only if an affected entry is
//! known to be committed or applied.
//!
//! Two `log-end` files in the data directory each store the number of frames at the last clean close (`wal/end_mark.rs`). If both
//! files are missing, opening the log silently skips the check of that number.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot, watch};

use crate::disk::{Disk, DiskFile};
use crate::error::Damage;

mod active;
#[cfg(test)]
mod crash_tests;
mod end_mark;
mod frame;
mod index;
pub(crate) mod latency;
mod progress;
mod read;
mod recover;
#[cfg(test)]
mod tests;
mod writer;

use frame::Record;
use index::Index;

pub(crate) use recover::{first_segment_name, is_segment};

/// The completion callback of an append. Receives `Ok` after the covering sync, or `Err` if durability will never be confirmed.
pub type AppendDone = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// Why an operation on the log failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WalError {
    /// A file is corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// A file was written by a newer version.
    #[error(
        "{file} has format {found} (according to byte {offset}), but this version supports formats up to {supported}; \
         run a newer version"
    )]
    Newer {
        /// The file.
        file: String,
        /// Byte offset of the format tag.
        offset: u64,
        /// Its format.
        found: u8,
        /// The newest format that this version reads.
        supported: u8,
    },
    /// The append is not contiguous with the end of the log.
    #[error("cannot append at index {found}: the next log index is {expected}")]
    Gap {
        /// The next index of the log.
        expected: u64,
        /// The first index of the append.
        found: u64,
    },
    /// One record is larger than 64 MiB.
    #[error("record {index} is too large: {bytes} bytes, but the limit is {MAX_RECORD_BYTES}")]
    TooLarge {
        /// Its index.
        index: u64,
        /// Its length.
        bytes: usize,
    },
    /// The disk failed, now or earlier. This error is permanent.
    #[error("{what}; the process must stop")]
    Failed {
        /// The operation that failed, with its file.
        what: String,
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// The log was closed.
    #[error("the Raft log is closed")]
    Closed,
}

/// The maximum record size, in bytes. It is far above any command, and far below a segment's frame limit.
pub(crate) const MAX_RECORD_BYTES: usize = 64 << 20;

/// Whether the disk has free space for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// The log can grow.
    Ok,
    /// The disk is full. Further appends may stay unacknowledged until space is free.
    Full,
}

/// Counts of what was written since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The number of frames, each made durable by one sync.
    pub syncs: u64,
    /// The number of entries in those frames.
    pub entries: u64,
}

/// How to open a log.
#[derive(Clone, Debug)]
pub struct WalOptions {
    /// The directory's Raft id. It salts every checksum, so that segments from another directory are rejected.
    pub salt: u64,
    /// An index known to be committed or applied. A log that ends below it is rejected.
    pub floor: Option<u64>,
    /// The segment size in bytes. The default of 64 MiB takes the fastest disk a few seconds to fill, and is quick to read at a
    /// restart.
    pub segment_bytes: u64,
    /// How many bytes of recent records are kept in memory. 32 MiB: enough for followers that keep up.
    pub cache_bytes: u64,
    /// Appends wait while more bytes than this are unsynced. 256 MiB: more than Raft ever has in flight.
    pub queue_bytes: u64,
}

impl WalOptions {
    /// Returns the default options for a directory with this salt.
    pub fn new(salt: u64) -> Self {
        Self { salt, floor: None, segment_bytes: 64 << 20, cache_bytes: 32 << 20, queue_bytes: 256 << 20 }
    }
}

/// A handle to an open log. Clones share the log. When the last handle is dropped, the writer task writes all appends that fit on
/// the disk, and exits.
#[derive(Clone)]
pub struct Wal {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.lock().closing = true;
        self.shared.wake.notify_one();
    }
}

/// The state that the handles and the writer task share.
struct Shared {
    state: Mutex<State>,
    wake: Notify,
    queue_drained: Notify,
    durable: watch::Sender<Option<u64>>,
    space: watch::Sender<Space>,
    ended: watch::Sender<bool>,
    options: WalOptions,
    sync_observer: OnceLock<Box<dyn Fn(Duration) + Send + Sync>>,
}

struct State {
    index: Index,
    queue: VecDeque<Op>,
    /// Bytes of entries that are queued or being written.
    queued_bytes: u64,
    committed_unsaved: bool,
    written: Written,
    latency: latency::Latency,
    segments: BTreeMap<u64, Segment>,
    failed: Option<WalError>,
    closing: bool,
}

/// A segment file.
#[derive(Clone)]
struct Segment {
    name: String,
    file: Arc<dyn DiskFile>,
    /// The highest index ever written to it.
    max_index: Option<u64>,
}

/// An operation for the writer task.
enum Op {
    Append { serial: u64, first_index: u64, records: Vec<Bytes>, done: AppendDone },
    Change { record: Record, done: oneshot::Sender<Result<(), WalError>> },
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn check(&self) -> Result<(), WalError> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None if self.closing => Err(WalError::Closed),
            None => Ok(()),
        }
    }
}

impl Wal {
    /// Opens or creates the log on `disk`, and starts its writer task.
    ///
    /// # Errors
    /// [`WalError::Damaged`], [`WalError::Newer`], or [`WalError::Failed`] when files can't be read or created.
    pub async fn open(disk: Arc<dyn Disk>, options: WalOptions) -> Result<Self, WalError> {
        let (end_mark, marked) = end_mark::EndMark::open(disk.as_ref()).await?;
        let synced = progress::Progress::read(disk.as_ref(), options.salt).await;
        let recovered = recover::recover(&disk, &options, marked, synced).await?;
        let writer = writer::Writer::start(disk, &options, &recovered, end_mark).await?;
        let mut state = State {
            index: recovered.index,
            queue: VecDeque::new(),
            queued_bytes: 0,
            committed_unsaved: false,
            written: Written::default(),
            latency: latency::Latency::default(),
            segments: recovered.segments,
            failed: None,
            closing: false,
        };
        state.segments.insert(writer.active_number(), writer.active_segment());
        let (durable, space) = (watch::Sender::new(state.index.durable()), watch::Sender::new(Space::Ok));
        let shared = Arc::new(Shared {
            sync_observer: OnceLock::new(),
            state: Mutex::new(state),
            wake: Notify::new(),
            queue_drained: Notify::new(),
            durable,
            space,
            ended: watch::Sender::new(false),
            options,
        });
        tokio::spawn(writer.run(Arc::clone(&shared)));
        Ok(Self { handle: Arc::new(Handle { shared }) })
    }

    fn shared(&self) -> &Shared {
        &self.handle.shared
    }

    /// Appends records at `first_index`, which must follow the last entry. An empty log that was never purged can start at any
    /// index.
    ///
    /// The records are readable on return, and `done` is called after the sync that covers them. The call waits only while
    /// [`WalOptions::queue_bytes`] are unsynced.
    ///
    /// # Errors
    /// [`WalError::Gap`] and [`WalError::TooLarge`] leave the log unchanged. Other errors mean that it has failed or is closed.
    /// On any error, `done` is dropped without being called.
    pub async fn append(
        &self,
        first_index: u64,
        records: Vec<Bytes>,
        done: AppendDone,
    ) -> Result<(), WalError> {
        let bytes: u64 = records.iter().map(|r| r.len() as u64).sum();
        let index_of = |at: usize| first_index.saturating_add(at as u64);
        if let Some((at, record)) = records.iter().enumerate().find(|(_, r)| r.len() > MAX_RECORD_BYTES) {
            return Err(WalError::TooLarge { index: index_of(at), bytes: record.len() });
        }
        loop {
            let queue_drained = self.shared().queue_drained.notified();
            tokio::pin!(queue_drained);
            queue_drained.as_mut().enable();
            {
                let mut state = self.shared().lock();
                state.check()?;
                if state.queued_bytes == 0 || state.queued_bytes + bytes <= self.shared().options.queue_bytes
                {
                    state.push_append(first_index, records, bytes, done)?;
                    break;
                }
            }
            queue_drained.await;
        }
        self.shared().wake.notify_one();
        Ok(())
    }

    /// Removes every entry above `keep_upto`, or all entries for `None`. The change is durable on return.
    ///
    /// # Errors
    /// When the log failed or is closed.
    pub async fn truncate_after(&self, keep_upto: Option<u64>) -> Result<(), WalError> {
        let next = keep_upto.map_or(0, |keep| keep.saturating_add(1));
        self.change(Record::Truncate { next }).await
    }

    /// Durably removes the entries up to `upto`, and records that index with `meta`. Deletes segments that hold only purged
    /// entries. If no entries remain, the next index is `upto + 1`. Does nothing if `upto` is below an earlier purge.
    ///
    /// # Errors
    /// When the log failed or is closed.
    pub async fn purge(&self, upto: u64, meta: Bytes) -> Result<(), WalError> {
        self.change(Record::Purge { upto, meta }).await
    }

    /// Durably removes all entries, including those above `upto`, when an installed snapshot replaces the log. The next index is
    /// `upto + 1`.
    ///
    /// # Errors
    /// When the log failed or is closed.
    pub async fn reset_to(&self, upto: u64, meta: Bytes) -> Result<(), WalError> {
        self.change(Record::Reset { upto, meta }).await
    }

    async fn change(&self, record: Record) -> Result<(), WalError> {
        let (done, outcome) = oneshot::channel();
        {
            let mut state = self.shared().lock();
            state.check()?;
            if state.index.apply(&record, None).is_none() {
                return Err(WalError::Gap { expected: state.index.extent.next, found: u64::MAX });
            }
            let durable = state.index.durable();
            // Lower the durable index: a new entry at a removed index is durable only once it is written.
            self.shared().durable.send_if_modified(|d| std::mem::replace(d, (*d).min(durable)) > durable);
            state.queue.push_back(Op::Change { record, done });
        }
        self.shared().wake.notify_one();
        outcome.await.unwrap_or(Err(WalError::Closed))
    }

    /// Returns the write counters since the log was opened.
    pub fn written(&self) -> Written {
        self.shared().lock().written
    }

    /// Registers `observer` to receive each frame's write and sync latency. Only the first registration takes effect.
    pub fn observe_syncs(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        self.shared().sync_observer.get_or_init(|| Box::new(observer));
    }

    /// Records the commit index with `meta`, without waiting for the disk. It is written with a later append, when the log is
    /// briefly idle, or on [`Wal::close`]. A crash may lose it, but a restarted node learns it from its peers.
    pub fn save_committed(&self, index: u64, meta: Bytes) {
        let mut state = self.shared().lock();
        state.index.extent.committed = Some((index, meta));
        state.committed_unsaved = true;
        drop(state);
        self.shared().wake.notify_one();
    }

    /// Returns the last arguments of [`Wal::save_committed`].
    pub fn committed(&self) -> Option<(u64, Bytes)> {
        self.shared().lock().index.extent.committed.clone()
    }

    /// Returns the highest purged index and its metadata.
    pub fn purged(&self) -> Option<(u64, Bytes)> {
        self.shared().lock().index.extent.purged.clone()
    }

    /// Returns the first index, or `None` if the log is empty.
    pub fn first_index(&self) -> Option<u64> {
        self.shared().lock().index.first()
    }

    /// Returns the last index, synced or not, or `None` if the log is empty.
    pub fn last_index(&self) -> Option<u64> {
        self.shared().lock().index.last()
    }

    /// Returns the total size of the entries above `index`, in bytes.
    pub fn bytes_above(&self, index: u64) -> u64 {
        self.shared().lock().index.bytes_above(index)
    }

    /// Returns the highest index up to which all entries are synced or purged.
    pub fn durable_index(&self) -> Option<u64> {
        *self.shared().durable.borrow()
    }

    /// Waits until [`Wal::durable_index`] is at least `index`.
    ///
    /// # Errors
    /// If the log fails or is closed first.
    pub async fn wait_durable(&self, index: u64) -> Result<(), WalError> {
        let mut durable = self.shared().durable.subscribe();
        let mut ended = self.shared().ended.subscribe();
        let reached = |d: &Option<u64>| d.is_some_and(|d| d >= index);
        tokio::select! {
            biased;
            found = durable.wait_for(reached) => found.map(drop).map_err(|_| WalError::Closed),
            _ = ended.wait_for(|e| *e) => Err(self.shared().lock().failed.clone().unwrap_or(WalError::Closed)),
        }
    }

    /// Subscribes to whether the disk has free space for the log.
    pub fn space(&self) -> watch::Receiver<Space> {
        self.shared().space.subscribe()
    }

    /// Waits until the writer task exits. Returns the failure, or `None` after a clean close.
    pub async fn ended(&self) -> Option<WalError> {
        let mut ended = self.shared().ended.subscribe();
        // The sender lives as long as this handle, so the wait can't fail.
        if ended.wait_for(|e| *e).await.is_err() {
            return None;
        }
        self.shared().lock().failed.clone()
    }

    /// Writes all appends and the commit index, and closes the log. Later calls fail. Appends that are blocked on a full disk
    /// fail with [`WalError::Closed`].
    ///
    /// # Errors
    /// When the log failed.
    pub async fn close(&self) -> Result<(), WalError> {
        self.shared().lock().closing = true;
        self.shared().wake.notify_one();
        self.ended().await.map_or(Ok(()), Err)
    }

    /// Reads contiguous entries in `range`, starting at the first that exists. Stops at about `max_bytes`, but reads at least
    /// one.
    ///
    /// # Errors
    /// [`WalError::Damaged`] when a record on disk has a wrong checksum; [`WalError::Failed`] when it can't be read.
    pub async fn read(&self, range: Range<u64>, max_bytes: u64) -> Result<Vec<(u64, Bytes)>, WalError> {
        read::read(self.shared(), range, max_bytes).await
    }
}

impl State {
    fn push_append(
        &mut self,
        first_index: u64,
        records: Vec<Bytes>,
        bytes: u64,
        done: AppendDone,
    ) -> Result<(), WalError> {
        let end = first_index.checked_add(records.len() as u64);
        if end.is_none() || !(records.is_empty() || self.index.extent.can_append(first_index)) {
            return Err(WalError::Gap { expected: self.index.extent.next, found: first_index });
        }
        let mut serial = None;
        for (index, body) in (first_index..).zip(&records) {
            let given = self.index.apply(&Record::Entry { index, body: body.clone() }, None);
            serial = serial.or(given);
        }
        self.queued_bytes += bytes;
        self.queue.push_back(Op::Append { serial: serial.unwrap_or(0), first_index, records, done });
        Ok(())
    }
}
