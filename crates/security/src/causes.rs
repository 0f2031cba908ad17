//! Formats an error with its causes. It is in this crate because `raft` and `protocol` both depend on it.

use std::error::Error;

/// Joins the messages of the error and its causes with colons. Skips a cause that the previous message already includes.
///
/// Public errors use this as their `Debug`, since that is how an error that `main` returns is printed.
pub fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut last = text.clone();
    let mut source = error.source();
    while let Some(cause) = source {
        source = cause.source();
        let next = cause.to_string();
        if !last.contains(&next) {
            text.push_str(": ");
            text.push_str(&next);
            last = next;
        }
    }
    text
}
