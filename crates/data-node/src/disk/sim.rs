//! A simulated disk for tests of the real storage code. It forgets what was not synced, fails, and hangs.
//!
//! A test runs a scenario once, while the disk records an [`Image`] after each change. It then cuts the power of each image, and
//! opens what is left. [`assert_syncs_are_needed`] repeats such tests without each sync of the source code.

mod fault;
mod image;
mod mutants;

use std::io;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use rustix::io::Errno;
use ruvector_cluster_protocol::metrics::DiskSpace;

use super::backend::{Backend, Entry, Handle, Metadata, Mode, SyncScope};
use super::{CallKind, Volume};
use fault::Effect;
pub use fault::Fault;
pub use image::{Image, Loss};
pub use mutants::assert_syncs_are_needed;

/// The simulated disk, which is mounted while this value lives. Dropping it ends any hang.
pub struct SimDisk {
    shared: Arc<Shared>,
    _volume: Arc<Volume>,
}

struct Shared {
    root: PathBuf,
    state: Mutex<State>,
    fault_changed: Condvar,
}

#[derive(Default)]
struct State {
    image: Image,
    fault: Option<Fault>,
    hung_calls: usize,
    history: Option<Vec<Image>>,
    has_no_links: bool,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    /// Mounts an empty disk at a path that does not exist.
    #[must_use]
    pub fn new() -> Self {
        Self::with_image(Image::default())
    }

    /// Like [`SimDisk::new`], with this content.
    #[must_use]
    pub fn with_image(image: Image) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self::mount(Path::new(&format!("/dev/null/{}", COUNT.fetch_add(1, Ordering::Relaxed))), image)
    }

    /// Mounts a disk over `root`. A data directory needs a real one beneath it, for its lock.
    #[must_use]
    pub fn mount(root: &Path, image: Image) -> Self {
        let state = Mutex::new(State { image, ..State::default() });
        let shared = Arc::new(Shared { root: root.to_owned(), state, fault_changed: Condvar::new() });
        Self { _volume: Volume::mount(root, Arc::new(shared.clone())), shared }
    }

    /// Returns the path of `name` on this disk.
    pub fn path(&self, name: &str) -> PathBuf {
        self.shared.root.join(name)
    }

    /// Returns the current content, including what is not synced.
    pub fn image(&self) -> Image {
        self.shared.lock().image.clone()
    }

    /// Starts to record an image after each change.
    pub fn record(&self) {
        let mut state = self.shared.lock();
        state.history = Some(vec![state.image.clone()]);
    }

    /// Returns the images since the last call, and the last one before them.
    pub fn take_history(&self) -> Vec<Image> {
        let mut state = self.shared.lock();
        let current = vec![state.image.clone()];
        state.history.replace(current).unwrap_or_default()
    }

    /// Makes this a file system without hard links.
    pub fn refuse_links(&self) {
        self.shared.lock().has_no_links = true;
    }

    /// Replaces the current fault.
    pub fn inject(&self, fault: Fault) {
        self.shared.lock().fault = Some(fault);
        self.shared.fault_changed.notify_all();
    }

    /// Ends the current fault. Calls that hang now complete.
    pub fn heal(&self) {
        self.shared.lock().fault = None;
        self.shared.fault_changed.notify_all();
    }

    /// Returns how many calls hang now.
    pub fn hung_calls(&self) -> usize {
        self.shared.lock().hung_calls
    }
}

impl Drop for SimDisk {
    fn drop(&mut self) {
        self.heal();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the fault to a call on the bytes `start..end` of a file, and then runs the call.
    fn call<T>(
        &self,
        (kind, path): (CallKind, &Path),
        (start, end): (u64, u64),
        run: impl FnOnce(&mut Image, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let name = path.strip_prefix(&self.root).map_err(io::Error::other)?;
        let effect = |state: &State| state.fault.as_ref().and_then(|fault| fault.on(kind, name, start..end));
        let mut state = self.lock();
        state.hung_calls += 1;
        while effect(&state) == Some(Effect::Hang) {
            state = self.fault_changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.hung_calls -= 1;
        if let Some(Effect::Fail(errno)) = effect(&state) {
            return Err(errno.into());
        }
        let State { image, history, .. } = &mut *state;
        let result = run(image, name);
        if let Some(history) = history
            && history.last().is_none_or(|last| last.changes() != image.changes())
        {
            history.push(image.clone());
        }
        result
    }

    fn on_path<T>(
        &self,
        kind: CallKind,
        path: &Path,
        run: impl FnOnce(&mut Image, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        self.call((kind, path), (0, u64::MAX), run)
    }
}

impl Backend for Arc<Shared> {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn Handle>> {
        let inode = self.on_path(CallKind::Lookup, path, |image, name| image.open(name, mode))?;
        Ok(Box::new(SimFile { shared: self.clone(), path: path.to_owned(), inode }))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.on_path(CallKind::Lookup, path, |image, name| Ok(image.metadata(image.find(name)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let entries = self.on_path(CallKind::Lookup, dir, |image, name| image.list(name))?;
        Ok(entries
            .into_iter()
            .map(|(name, is_file)| Entry { path: dir.join(name), is_dir: !is_file, is_file })
            .collect())
    }

    fn space(&self, path: &Path) -> Option<DiskSpace> {
        let space = DiskSpace { total_bytes: 1 << 40, free_bytes: 1 << 39 };
        self.on_path(CallKind::Lookup, path, |_, _| Ok(space)).ok()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.on_path(CallKind::Change, dir, |image, name| image.create_dir(name).map(drop))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_eq!(from.parent(), to.parent(), "a rename across directories need not be atomic");
        let to = to.file_name().ok_or(Errno::INVAL)?;
        self.on_path(CallKind::Change, from, |image, from| image.rename(from, to))
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        assert_eq!(one.parent(), other.parent(), "an exchange across directories need not be atomic");
        let other = other.file_name().ok_or(Errno::INVAL)?;
        self.on_path(CallKind::Change, one, |image, one| image.exchange(one, other))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.lock().has_no_links {
            return Err(Errno::PERM.into());
        }
        let from = from.strip_prefix(&self.root).map_err(io::Error::other)?;
        self.on_path(CallKind::Change, to, |image, to| image.link(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.on_path(CallKind::Remove, path, Image::remove)
    }

    fn remove_empty_dir(&self, dir: &Path) -> io::Result<()> {
        self.on_path(CallKind::Remove, dir, |image, dir| {
            if image.list(dir)?.is_empty() {
                image.remove(dir)
            } else {
                Err(io::ErrorKind::DirectoryNotEmpty.into())
            }
        })
    }
}

struct SimFile {
    shared: Arc<Shared>,
    path: PathBuf,
    inode: usize,
}

impl SimFile {
    fn call<T>(
        &self,
        kind: CallKind,
        (offset, bytes): (u64, u64),
        run: impl FnOnce(&mut Image) -> io::Result<T>,
    ) -> io::Result<T> {
        self.shared.call((kind, &self.path), (offset, offset.saturating_add(bytes)), |image, _| run(image))
    }
}

const WHOLE: (u64, u64) = (0, u64::MAX);

impl Handle for SimFile {
    fn metadata(&self) -> io::Result<Metadata> {
        self.call(CallKind::Lookup, WHOLE, |image| Ok(image.metadata(self.inode)))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.call(CallKind::Read, (offset, buffer.len() as u64), |image| {
            image.read(self.inode, buffer, offset)
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.call(CallKind::Write, (offset, bytes.len() as u64), |image| {
            image.write(self.inode, bytes, offset)
        })
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.call(CallKind::Write, WHOLE, |image| image.set_len(self.inode, bytes))
    }

    fn punch_hole(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let inside = self.metadata()?.bytes.saturating_sub(offset).min(bytes);
        if inside == 0 { Ok(()) } else { self.write_at(&vec![0; inside as usize], offset) }
    }

    fn sync(&self, _scope: SyncScope, caller: &'static Location<'static>) -> io::Result<()> {
        if mutants::is_left_out(caller) {
            return Ok(());
        }
        let synced = self.call(CallKind::Sync, WHOLE, |image| {
            image.sync(self.inode);
            Ok(())
        });
        // As in Linux, the pages stay readable, and a later sync does not write them.
        synced.inspect_err(|_| self.shared.lock().image.drop_unsynced_writes(self.inode))
    }

    fn evict(&self, _offset: u64, _bytes: u64) {}
}
