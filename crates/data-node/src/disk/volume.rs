//! Finds the disk and the tracker of calls for a path.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, PoisonError, RwLock, Weak};

use super::backend::Backend;
use super::calls::{Calls, Wait};
use super::real::RealDisk;

/// The volumes of this process by their roots, oldest first. A process has one for each data directory.
static MOUNTED: RwLock<Vec<(PathBuf, Weak<Volume>)>> = RwLock::new(Vec::new());
/// The volume of all other paths. Nothing watches its calls.
static OTHER: LazyLock<Arc<Volume>> =
    LazyLock::new(|| Arc::new(Volume { backend: Arc::new(RealDisk), calls: Calls::default() }));

/// The files below one directory.
pub(crate) struct Volume {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) calls: Calls,
}

impl Volume {
    /// Tracks the calls below `root` apart from all others, for as long as the result lives.
    pub(crate) fn watch(root: &Path) -> Arc<Self> {
        Self::mount(root, Self::of(root).backend.clone())
    }

    pub(super) fn mount(root: &Path, backend: Arc<dyn Backend>) -> Arc<Self> {
        let volume = Arc::new(Self { backend, calls: Calls::default() });
        let mut mounted = MOUNTED.write().unwrap_or_else(PoisonError::into_inner);
        mounted.retain(|(_, volume)| volume.strong_count() > 0);
        mounted.push((root.to_owned(), Arc::downgrade(&volume)));
        volume
    }

    /// Returns the latest volume that contains `path`.
    pub(super) fn of(path: &Path) -> Arc<Self> {
        let mounted = MOUNTED.read().unwrap_or_else(PoisonError::into_inner);
        let mut containing = mounted.iter().rev().filter(|(root, _)| path.starts_with(root));
        containing.find_map(|(_, volume)| volume.upgrade()).unwrap_or_else(|| OTHER.clone())
    }

    /// Returns the size of all reads and writes so far.
    pub(crate) fn bytes_processed(&self) -> u64 {
        self.calls.bytes_processed()
    }

    /// See [`Calls::advance`].
    pub(crate) fn advance(&self, elapsed_ms: u64) -> Option<Wait> {
        self.calls.advance(elapsed_ms)
    }
}

impl std::fmt::Debug for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Volume")
    }
}
