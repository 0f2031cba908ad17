//! Describes which calls of the simulated disk fail or hang.

use std::ops::Range;
use std::path::Path;

use rustix::io::Errno;

use crate::disk::CallKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Fail(Errno),
    Hang,
}

/// A fault of the simulated disk.
#[derive(Clone, Debug)]
pub struct Fault {
    effect: Effect,
    kinds: Vec<CallKind>,
    /// A part of the path of the affected files.
    files: String,
    offsets: Range<u64>,
}

impl Fault {
    /// Reads of `offsets` return `EIO`, in the files whose path contains `files`.
    #[must_use]
    pub fn unreadable(files: &str, offsets: Range<u64>) -> Self {
        Self { offsets, ..Self::failing(files, &[CallKind::Read]) }
    }

    /// These calls return `EIO`.
    #[must_use]
    pub fn failing(files: &str, kinds: &[CallKind]) -> Self {
        Self { effect: Effect::Fail(Errno::IO), ..Self::hanging(files, kinds) }
    }

    /// These calls block until the fault ends, and then take effect.
    #[must_use]
    pub fn hanging(files: &str, kinds: &[CallKind]) -> Self {
        Self { effect: Effect::Hang, kinds: kinds.to_vec(), files: files.to_owned(), offsets: 0..u64::MAX }
    }

    pub(super) fn on(&self, kind: CallKind, name: &Path, offsets: Range<u64>) -> Option<Effect> {
        let overlaps = offsets.start < self.offsets.end && self.offsets.start < offsets.end;
        let applies = overlaps && self.kinds.contains(&kind) && name.to_string_lossy().contains(&self.files);
        applies.then_some(self.effect)
    }
}
