//! Defines `SecurityError`, the error type of this crate. An error's message names a file or peer, the violated rule, and the
//! remedy.

use std::fmt;
use std::path::Path;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An error that names a file or peer, the violated rule, and the remedy.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SecurityError(String);

impl SecurityError {
    /// Creates an error with this text.
    pub fn new(text: impl fmt::Display) -> Self {
        Self(text.to_string())
    }

    /// Creates an error about a file.
    pub fn of_file(path: &Path, text: impl fmt::Display) -> Self {
        Self(format!("{}: {text}", path.display()))
    }
}

impl fmt::Debug for SecurityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
