//! Describes and classifies temporary faults of a copy's storage. Such a fault, for example a full disk, prevents writes or
//! reads.

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{CopyFault, FailingCopy};

/// The longest detail that a heartbeat can carry, in bytes (`FailingCopy::detail`).
const MAX_DETAIL_BYTES: usize = 256;

/// The lower-case substrings of error messages that identify each cause. Databases often pass system errors on only as text.
const WORDS: &[(CopyFault, &[&str])] = &[
    (
        CopyFault::DiskFull,
        &["no space left", "no storage space", "disk is full", "disk full", "quota exceeded", "os error 28)"],
    ),
    (CopyFault::OpenFiles, &["too many open files", "os error 24)", "os error 23)"]),
    (CopyFault::Store, &["os error", "i/o error", "io error", "input/output error"]),
];

/// Why a copy's store can't be written or read for now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failing {
    cause: CopyFault,
    detail: String,
}

impl Failing {
    /// Creates a fault with the store's description, truncated if it is too long.
    #[must_use]
    pub fn new(cause: CopyFault, detail: impl Into<String>) -> Self {
        let mut detail = detail.into();
        detail.truncate(detail.floor_char_boundary(MAX_DETAIL_BYTES));
        Self { cause, detail }
    }

    /// Classifies an error by its message. Returns `None` if it is not a system error, and therefore permanent.
    #[must_use]
    pub(crate) fn told_by(error: &str) -> Option<Self> {
        let lower = error.to_lowercase();
        let says = |(_, words): &&(CopyFault, &[&str])| words.iter().any(|word| lower.contains(word));
        WORDS.iter().find(says).map(|(cause, _)| Self::new(*cause, error))
    }

    /// Returns the machine-readable cause.
    #[must_use]
    pub fn cause(&self) -> CopyFault {
        self.cause
    }

    /// Returns the store's human-readable description, at most 256 bytes.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the heartbeat entry for the failing copy of `shard`.
    pub(crate) fn of(&self, shard: ShardId) -> FailingCopy {
        FailingCopy { shard, cause: self.cause, detail: self.detail.clone() }
    }

    /// Returns what an operator can do about the fault.
    pub(super) fn remedy(&self) -> &'static str {
        match self.cause {
            CopyFault::DiskFull => "free up space on the copy's disk",
            CopyFault::OpenFiles => "raise the limit of open files",
            _ => "check the copy's disk",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_is_derived_from_error_message() {
        let full = std::io::Error::from_raw_os_error(28);
        for (error, cause) in [
            (format!("Storage error: I/O error: {full}"), Some(CopyFault::DiskFull)),
            (std::io::Error::from(std::io::ErrorKind::StorageFull).to_string(), Some(CopyFault::DiskFull)),
            (std::io::Error::from_raw_os_error(24).to_string(), Some(CopyFault::OpenFiles)),
            (std::io::Error::from_raw_os_error(5).to_string(), Some(CopyFault::Store)),
            ("Previous I/O error occurred. Please close and re-open".to_owned(), Some(CopyFault::Store)),
            ("Dimension mismatch: expected 4, got 5".to_owned(), None),
        ] {
            assert_eq!(Failing::told_by(&error).map(|failing| failing.cause()), cause, "{error}");
        }
    }

    #[test]
    fn long_detail_is_truncated_at_char_boundary() {
        let failing = Failing::new(CopyFault::Store, "ä".repeat(200));
        assert_eq!(failing.detail().len(), 256);
        assert!(Failing::new(CopyFault::Store, format!("x{}", "ä".repeat(200))).detail().len() == 255);
    }
}
