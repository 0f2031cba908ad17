//! An in-memory disk that simulates the worst behavior that a real disk may show.
//!
//! - Reads see every write immediately.
//! - A sync covers the writes that were made before the sync started.
//! - [`SimDisk::crash`] keeps synced data. A random seed decides which sectors of each unsynced write survive.
//! - Directory changes (creating, renaming and removing files) reach the disk in order. Of the changes since the last `sync_dir`,
//!   a crash keeps those up to some point, and loses all later ones.
//! - A crash yields a new disk for the next process. Calls on the old disk never return, like those of a killed process.
//! - After a failed sync, the unsynced data stays readable. The next crash loses that data, even if later syncs succeed.
//!
//! [`SimDisk::die_after`] schedules a crash during a chosen file operation. That operation may take partial effect, and never
//! returns.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Notify;

use super::{Disk, DiskFile, OpenMode};

mod content;

use content::{Content, Inode, not_found};

/// A simulated disk, described in the module docs. Clones share the disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when blocked calls may proceed, or when the disk dies.
    changed: Notify,
}

#[derive(Default)]
struct State {
    dead: bool,
    /// Whether [`SimDisk::die_after`] has triggered.
    died: bool,
    /// The number of operations until it triggers, including the fatal one.
    dies_in: Option<u64>,
    locked: bool,
    content: Content,
    faults: Faults,
    counts: DiskCounts,
}

#[derive(Clone, Default)]
struct Faults {
    fail_syncs: bool,
    fail_reads: bool,
    fail_writes: bool,
    is_foreign: bool,
    capacity_bytes: Option<u64>,
    sync_time: Option<Duration>,
    stalled: bool,
    syncs_held: bool,
}

/// The number of operations on a [`SimDisk`], by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Reads of contents and lengths.
    pub reads: u64,
    /// Writes, truncations and preallocations.
    pub writes: u64,
    /// Successful file syncs.
    pub syncs: u64,
    /// File opens, file creations and directory listings.
    pub opens: u64,
    /// Renames and removals.
    pub renames: u64,
    /// Syncs of the directory.
    pub dir_syncs: u64,
}

impl DiskCounts {
    fn of(&mut self, kind: Kind) -> &mut u64 {
        match kind {
            Kind::Read => &mut self.reads,
            Kind::Write => &mut self.writes,
            Kind::Sync => &mut self.syncs,
            Kind::Open => &mut self.opens,
            Kind::Rename => &mut self.renames,
            Kind::SyncDir => &mut self.dir_syncs,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    Sync,
    Open,
    Rename,
    SyncDir,
}

impl SimDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the disk for the next process, with `content` and the same capacity, latency and injected errors.
    fn with(content: Content, faults: Faults) -> Self {
        let faults = Faults { stalled: false, syncs_held: false, ..faults };
        let state = Mutex::new(State { content, faults, ..State::default() });
        Self { shared: Arc::new(Shared { state, changed: Notify::new() }) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.state().faults);
        self.shared.changed.notify_waiters();
    }

    /// Simulates a power failure, and returns the disk for the next process. `seed` decides which unsynced changes survive. All
    /// pending and future calls on the old disk hang forever.
    pub fn crash(&self, seed: u64) -> SimDisk {
        let mut old = self.state();
        old.dead = true;
        Self::with(old.content.after_crash(seed), old.faults.clone())
    }

    /// Simulates a killed process, which loses no written data, and returns the disk for the next one. The old disk hangs, as
    /// after a crash.
    pub fn kill(&self) -> SimDisk {
        let mut old = self.state();
        old.dead = true;
        let content = std::mem::take(&mut old.content);
        Self::with(content, old.faults.clone())
    }

    /// Returns a copy with only the synced data, which would survive any crash. This disk keeps working.
    pub fn synced(&self) -> SimDisk {
        Self::with(self.state().content.synced(), Faults::default())
    }

    /// Makes the disk die at the `operations`-th file operation from now (1 is the next). That operation may take partial effect.
    /// It and all later calls hang forever. [`SimDisk::crash`] or [`SimDisk::kill`] then returns the disk for the next process.
    pub fn die_after(&self, operations: u64) {
        self.state().dies_in = Some(operations.max(1));
    }

    /// Waits until [`SimDisk::die_after`] has triggered.
    pub async fn died(&self) {
        self.wait(|state| state.died).await;
    }

    /// Makes every later sync fail with an I/O error.
    pub fn fail_syncs(&self) {
        self.set(|faults| faults.fail_syncs = true);
    }

    /// Makes every later read fail with an I/O error.
    pub fn fail_reads(&self) {
        self.set(|faults| faults.fail_reads = true);
    }

    /// Makes every later write, truncation and preallocation fail with an I/O error.
    pub fn fail_writes(&self) {
        self.set(|faults| faults.fail_writes = true);
    }

    /// Simulates a directory that another user owns.
    pub fn make_foreign(&self) {
        self.set(|faults| faults.is_foreign = true);
    }

    /// Undoes [`SimDisk::fail_syncs`], [`SimDisk::fail_reads`] and [`SimDisk::fail_writes`].
    pub fn lift_failures(&self) {
        self.set(|faults| {
            (faults.fail_syncs, faults.fail_reads, faults.fail_writes) = (false, false, false);
        });
    }

    /// Sets or removes the limit on the total size of all files.
    pub fn set_capacity(&self, capacity_bytes: Option<u64>) {
        self.set(|faults| faults.capacity_bytes = capacity_bytes);
    }

    /// Sets the latency of future syncs.
    pub fn set_sync_time(&self, time: Option<Duration>) {
        self.set(|faults| faults.sync_time = time);
    }

    /// Simulates a hanging disk. While set, all calls block, including syncs in flight.
    pub fn set_stalled(&self, stalled: bool) {
        self.set(|faults| faults.stalled = stalled);
    }

    /// While set, file syncs block, including those in flight. Reads and writes still complete.
    pub fn set_syncs_held(&self, held: bool) {
        self.set(|faults| faults.syncs_held = held);
    }

    /// Returns the number of successful file syncs.
    pub fn syncs(&self) -> u64 {
        self.state().counts.syncs
    }

    /// Returns the operation counts.
    pub fn counts(&self) -> DiskCounts {
        self.state().counts
    }

    /// Simulates bit rot by durably overwriting bytes of a file.
    ///
    /// # Panics
    /// If the file doesn't exist or is too short.
    pub fn damage(&self, name: &str, offset: usize, bytes: &[u8]) {
        let mut state = self.state();
        let id = state.content.find(name).expect("the file to damage exists");
        state.content.inode(id).expect("every name has its inode").damage(offset, bytes);
    }

    /// Returns the content of a file as a reader sees it.
    pub fn content(&self, name: &str) -> Option<Vec<u8>> {
        self.state().content.named(name).map(|inode| inode.bytes().to_vec())
    }

    /// Waits until the state meets a condition. Each change of the state notifies `changed`.
    async fn wait(&self, condition: impl Fn(&State) -> bool) {
        loop {
            let changed = self.shared.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if condition(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    /// Runs one operation once the disk is not stalled. Never returns if the disk dies.
    async fn run<T>(&self, kind: Kind, work: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        self.wait(|state| !(state.faults.stalled || state.dead)).await;
        let (result, dies) = {
            let mut state = self.state();
            let dies = state.dies_in == Some(1);
            state.dies_in = state.dies_in.map(|left| left - 1);
            if kind != Kind::Sync {
                *state.counts.of(kind) += 1;
            }
            // If the disk dies during a sync, the crash decides which of the changes survive.
            let result = match kind {
                Kind::Sync | Kind::SyncDir if dies => None,
                _ => Some(work(&mut state)),
            };
            if dies {
                (state.dead, state.died) = (true, true);
            }
            (result, dies)
        };
        match result {
            Some(result) if !dies => result,
            _ => {
                self.shared.changed.notify_waiters();
                futures::future::pending().await
            }
        }
    }
}

impl State {
    /// Checks the capacity. Removed files don't count, since a real disk frees them when their last handle is closed.
    fn check_space(&self, id: u64, len: usize) -> io::Result<()> {
        let Some(capacity) = self.faults.capacity_bytes else { return Ok(()) };
        match self.content.bytes_when_grown(id, len) {
            Some(bytes) if bytes > capacity => Err(io::Error::from(io::ErrorKind::StorageFull)),
            _ => Ok(()),
        }
    }

    fn writable(&mut self, id: u64, len: usize) -> io::Result<&mut Inode> {
        if self.faults.fail_writes {
            return Err(io::Error::other("injected write error"));
        }
        self.check_space(id, len)?;
        self.content.inode(id)
    }

    fn readable(&mut self, id: u64) -> io::Result<&mut Inode> {
        if self.faults.fail_reads {
            return Err(io::Error::other("injected read error"));
        }
        self.content.inode(id)
    }

    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<u64> {
        match (self.content.find(name), mode) {
            (Some(inode), OpenMode::Existing | OpenMode::Create) => Ok(inode),
            (Some(inode), OpenMode::Fresh) => {
                self.writable(inode, 0)?.resize(0);
                Ok(inode)
            }
            (None, OpenMode::Existing) => Err(not_found(name)),
            (None, OpenMode::Create | OpenMode::Fresh) => Ok(self.content.create(name)),
        }
    }
}

#[async_trait]
impl Disk for SimDisk {
    async fn lock(&self) -> io::Result<()> {
        self.run(Kind::Open, |state| {
            if std::mem::replace(&mut state.locked, true) {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "locked"));
            }
            Ok(())
        })
        .await
    }

    async fn restrict(&self) -> io::Result<()> {
        let restrict = |state: &mut State| match state.faults.is_foreign {
            true => Err(io::ErrorKind::PermissionDenied.into()),
            false => Ok(()),
        };
        self.run(Kind::Open, restrict).await
    }

    async fn list(&self) -> io::Result<Vec<String>> {
        self.run(Kind::Open, |state| Ok(state.content.names())).await
    }

    async fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inode = self.run(Kind::Open, |state| state.open(name, mode)).await?;
        Ok(Arc::new(SimFile { disk: self.clone(), inode }))
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.run(Kind::Rename, |state| state.content.rename(from, to)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.run(Kind::Rename, |state| state.content.remove(name)).await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        self.run(Kind::SyncDir, |state| {
            state.content.sync_names();
            Ok(())
        })
        .await
    }

    fn describe(&self, name: &str) -> String {
        format!("sim/{name}")
    }
}

struct SimFile {
    disk: SimDisk,
    inode: u64,
}

fn offset_of(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}

#[async_trait]
impl DiskFile for SimFile {
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let offset = offset_of(offset)?;
        self.disk
            .run(Kind::Read, |state| {
                let content = state.readable(self.inode)?.bytes();
                let start = offset.min(content.len());
                let end = offset.saturating_add(len).min(content.len());
                Ok(Bytes::copy_from_slice(&content[start..end]))
            })
            .await
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> io::Result<()> {
        let offset = offset_of(offset)?;
        self.disk
            .run(Kind::Write, |state| {
                state.writable(self.inode, offset + bytes.len())?.write(offset, bytes);
                Ok(())
            })
            .await
    }

    async fn sync_data(&self) -> io::Result<()> {
        self.disk.wait(|state| !(state.faults.stalled || state.dead)).await;
        let (time, covered) = {
            let mut state = self.disk.state();
            (state.faults.sync_time, state.content.inode(self.inode)?.changes())
        };
        match time {
            Some(time) => tokio::time::sleep(time).await,
            None => tokio::task::yield_now().await,
        }
        self.disk.wait(|state| !state.faults.syncs_held).await;
        self.disk
            .run(Kind::Sync, |state| {
                let failing = state.faults.fail_syncs;
                let inode = state.content.inode(self.inode)?;
                if failing {
                    inode.drop_pending();
                    return Err(io::Error::other("injected sync error"));
                }
                inode.sync_changes(covered);
                state.counts.syncs += 1;
                Ok(())
            })
            .await
    }

    async fn size_bytes(&self) -> io::Result<u64> {
        self.disk.run(Kind::Read, |state| Ok(state.content.inode(self.inode)?.bytes().len() as u64)).await
    }

    async fn preallocate(&self, len: u64) -> io::Result<()> {
        let len = offset_of(len)?;
        self.disk
            .run(Kind::Write, |state| {
                let len = len.max(state.content.inode(self.inode)?.bytes().len());
                state.writable(self.inode, len)?.resize(len);
                Ok(())
            })
            .await
    }
}
