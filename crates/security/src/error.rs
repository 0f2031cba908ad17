//! Defines `SecurityError`, the error type of this crate. An error's message names a file or peer, the violated rule, and the
//! remedy.

use std::fmt;
use std::path::Path;

use crate::redact::{is_content, redact};

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An error that names a file or peer, the violated rule, and the remedy.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SecurityError(String);

impl SecurityError {
    /// Creates an error with this text.
    pub fn new(text: impl fmt::Display) -> Self {
        Self(redact(&text.to_string()).into_owned())
    }

    /// Creates an error about a file. Doesn't quote a path that is rather a file's content.
    pub fn of_file(path: &Path, text: impl fmt::Display) -> Self {
        if is_content(path) {
            return Self::new(
                "expected the path of a file, but got what seems to be its content: save it, and pass the path",
            );
        }
        Self::new(format_args!("{}: {text}", path.display()))
    }
}

impl fmt::Debug for SecurityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
