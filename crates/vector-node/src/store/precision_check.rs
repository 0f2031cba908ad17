//! Decides when a copy checks whether its quantization suits its vectors, and holds the result for health.
//!
//! A check evaluates a sample of fixed size. It runs when the copy opens, and whenever a part of its points has changed.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::memory::Memory;
use super::{Quantization, StoreOptions};

/// A smaller copy is not checked, since reading all of its originals takes little time.
const MIN_POINTS: u64 = 512;
/// A check is due after changes to one point in this many, but to at least [`MIN_POINTS`].
const CHANGED_ONE_IN: u64 = 8;
/// The shares of ambiguous queries that raise and keep the notice. The gap prevents it from changing with each sample.
const RAISE_PERCENT: usize = 50;
const KEEP_PERCENT: usize = 25;

/// The check of one quantized copy.
pub(super) struct PrecisionCheck {
    file: PathBuf,
    notice: String,
    /// The points that were written or removed since the last check.
    changes: AtomicU64,
    is_too_coarse: AtomicBool,
}

impl PrecisionCheck {
    /// Runs the first check of the database `file`. Returns `None` if it is not quantized.
    pub(super) fn start(file: &Path, options: &StoreOptions, memory: &Memory) -> Option<Self> {
        let (current, finer) = match options.quantization {
            Quantization::None => return None,
            Quantization::F16 => ("f16", "none"),
            Quantization::I8 => ("i8", "f16"),
        };
        let how = if options.is_named {
            ", and copy the points with `vector-node export` and `import`"
        } else {
            ""
        };
        let notice = format!(
            "quantization {current} is too coarse for these vectors, so scans are slow and an index may miss neighbours; \
             use `--quantization {finer}`{how}"
        );
        let (changes, is_too_coarse) = Default::default();
        let check = Self { file: file.to_owned(), notice, changes, is_too_coarse };
        let (points, _) = memory.read().footprint();
        check.observe_changes(points, memory);
        Some(check)
    }

    /// Counts changed points, and runs a check if one is due. Only one write at a time calls this.
    pub(super) fn observe_changes(&self, count: u64, memory: &Memory) {
        let (changes, table) = (self.changes.fetch_add(count, Relaxed) + count, memory.read());
        let (points, _) = table.footprint();
        if points < MIN_POINTS {
            self.is_too_coarse.store(false, Relaxed);
            return;
        }
        if changes < MIN_POINTS.max(points / CHANGED_ONE_IN) {
            return;
        }
        let sample = table.sample();
        drop(table);
        let was_too_coarse = self.is_too_coarse.load(Relaxed);
        let is_too_coarse =
            sample.ambiguous_percent() >= if was_too_coarse { KEEP_PERCENT } else { RAISE_PERCENT };
        self.changes.store(0, Relaxed);
        self.is_too_coarse.store(is_too_coarse, Relaxed);
        if is_too_coarse && !was_too_coarse {
            tracing::warn!(file = %self.file.display(), "{}", self.notice);
        }
    }

    pub(super) fn notice(&self) -> Option<String> {
        self.is_too_coarse.load(Relaxed).then(|| self.notice.clone())
    }
}
