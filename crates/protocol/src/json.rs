//! Parses the JSON of requests, for control nodes and data nodes alike. An error names the field, and says what was expected in
//! JSON's terms.
//!
//! The input is parsed once, and no code looks at the text of an error. The caller decides what an unknown field means, and
//! which status an error gets.
//!
//! Caveat: serde buffers the fields of `flatten` and of tagged enums, and then reads their numbers by its own rules.

mod bounded;
mod scalars;
#[cfg(test)]
mod tests;

use serde::Deserialize;
pub use serde_ignored::Path as IgnoredPath;
use serde_path_to_error::Track;
pub use serde_path_to_error::{Path, Segment};

use self::bounded::Budget;

/// What a body may contain.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The memory that its parsed lists and maps may take.
    pub parsed_bytes: usize,
    /// A key that none of its maps may have.
    pub reserved_key: Option<&'static str>,
}

impl Limits {
    /// For a caller whose types enforce their own limits.
    pub const NONE: Self = Self { parsed_bytes: usize::MAX, reserved_key: None };
}

/// What is wrong with a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It doesn't start like an object.
    NotObject,
    /// It is not JSON.
    Syntax,
    /// A field is missing, or its value doesn't fit its type.
    Structure,
    /// It violates the [`Limits`].
    Limit,
}

/// Why a body can't be parsed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", self.location())]
pub struct JsonError {
    /// The kind of the error.
    pub fault: Fault,
    /// The field at which parsing stopped. It is empty for the body itself.
    pub path: Path,
    /// The cause, without the field.
    pub why: String,
}

impl JsonError {
    /// Returns the start of the message, such as "field `points[3].id`".
    pub fn location(&self) -> String {
        let path = self.path.to_string();
        let is_in_field = self.path.iter().next().is_some();
        match (self.fault, is_in_field) {
            (Fault::Syntax, true) => format!("the body is not JSON, in field `{path:.128}`"),
            (Fault::Syntax, false) => "the body is not JSON".to_owned(),
            (Fault::NotObject | Fault::Structure | Fault::Limit, true) => format!("field `{path:.128}`"),
            (Fault::NotObject | Fault::Structure | Fault::Limit, false) => "invalid request body".to_owned(),
        }
    }
}

/// Parses a body that must be one JSON object. Calls `on_ignored` with each value that `T` skips.
///
/// # Errors
/// [`JsonError`].
pub fn parse_body<'de, T: Deserialize<'de>>(
    body: &'de [u8],
    limits: Limits,
    on_ignored: &mut dyn FnMut(IgnoredPath<'_>),
) -> Result<T, JsonError> {
    let mut track = Track::new();
    // Serde would accept an array as a struct, matching fields by position.
    if !body.trim_ascii_start().starts_with(b"{") {
        let why = "expected a JSON object in UTF-8".to_owned();
        return Err(JsonError { fault: Fault::NotObject, path: track.path(), why });
    }
    let budget = Budget::new(limits);
    let mut json = serde_json::Deserializer::from_slice(body);
    let tracked = serde_path_to_error::Deserializer::new(budget.bound(&mut json), &mut track);
    let parsed = serde_ignored::deserialize(tracked, on_ignored);
    parsed.and_then(|value| json.end().map(|()| value)).map_err(|error| {
        let fault = if budget.has_refused() {
            Fault::Limit
        } else if error.is_data() {
            Fault::Structure
        } else {
            Fault::Syntax
        };
        JsonError { fault, path: track.path(), why: format!("{error}{}", hint(body, &error)) }
    })
}

/// Like [`serde_json::from_slice`], with errors in JSON's terms.
///
/// # Errors
/// If `bytes` are not the JSON of a `T`.
pub fn from_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, serde_json::Error> {
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let value = T::deserialize(Budget::new(Limits::NONE).bound(&mut json))?;
    json.end().map(|()| value)
}

/// Names the likely cause of a syntax error, from the bytes at its position.
fn hint(body: &[u8], error: &serde_json::Error) -> &'static str {
    if !error.is_syntax() {
        return "";
    }
    let line = body.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..)).unwrap_or_default();
    if rest.starts_with(b"NaN") || rest.starts_with(b"Infinity") {
        // Python's `json` module writes these by default.
        " (JSON has no NaN or Infinity)"
    } else if rest.starts_with(b"\0") {
        " (if the text is UTF-16, save it as UTF-8)"
    } else {
        ""
    }
}
