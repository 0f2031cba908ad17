//! Internals for the project's other crates. They are outside the compatibility promise, and any version may change or remove them.

use std::path::PathBuf;

use crate::SledRows;
pub use crate::rows::verifier::Verifier;
pub use crate::wal::latency::{disk_latency, probe_disk};

/// Creates a control node's row store in `dir`. It verifies existing files before it opens them. Without a `verifier`, it can do
/// that only after a graceful stop.
pub fn verified_rows(dir: PathBuf, verifier: Option<Verifier>) -> SledRows {
    SledRows::verifying(dir, verifier)
}
