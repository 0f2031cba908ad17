//! Defines a point as `vector-node import` reads it from a file. The readers of all file formats produce this form.

use std::fmt;

use ruvector_cluster_server::json::JsonText;

/// The limit of a record: four times the 8 MiB that a node stores for a point, to allow for escapes and whitespace. It is half
/// of a request's limit.
pub(super) const MAX_RECORD_BYTES: usize = 32 << 20;
/// Characters of a value that an error shows.
const SHOWN_CHARS: usize = 32;

/// The points of a file, in order. The consumer must stop at the first error that is not a [`BadRow`].
pub(super) type Points = Box<dyn Iterator<Item = anyhow::Result<Point>> + Send>;

/// A point of a file. The data node validates its id, dimensions and metadata.
#[derive(Debug)]
pub(super) struct Point {
    pub(super) location: Location,
    pub(super) id: String,
    /// The id is a row number or pandas' index, and the user has not asked for that.
    pub(super) has_made_up_id: bool,
    /// Its partition, until that becomes part of the id.
    pub(super) partition: Option<String>,
    /// All components are finite.
    pub(super) vector: Vec<f32>,
    /// JSON values are as they are in the file.
    pub(super) metadata: Option<JsonText>,
    /// The row as a text file has it, for `--bad-rows`. Otherwise it is empty.
    pub(super) text: Vec<u8>,
}

impl Point {
    pub(super) fn new(location: Location, id: String, vector: Vec<f32>, metadata: Option<JsonText>) -> Self {
        Self { location, id, has_made_up_id: false, partition: None, vector, metadata, text: Vec::new() }
    }
}

/// The outermost context of an error that concerns only one row. The rows after it can still be read.
#[derive(Debug)]
pub(super) struct BadRow {
    pub(super) location: Location,
    /// Empty for a binary file.
    pub(super) text: Vec<u8>,
}

impl BadRow {
    pub(super) fn at(location: Location) -> Self {
        Self { location, text: Vec::new() }
    }

    /// Attaches the row's text to its point, or to its error.
    pub(super) fn unless_ok(self, parsed: anyhow::Result<Point>) -> anyhow::Result<Point> {
        match parsed {
            Ok(point) => Ok(Point { text: self.text, ..point }),
            Err(error) => Err(error.context(self)),
        }
    }
}

impl fmt::Display for BadRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.location)
    }
}

/// The location of a point in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// Counted from 1, as in an editor.
    Line(u64),
    /// Counted from 0, as in NumPy.
    Row(u64),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(number) => write!(f, "line {number}"),
            Self::Row(number) => write!(f, "row {number}"),
        }
    }
}

/// Rejects NaN and infinity, which a JSON request can't represent.
pub(super) fn check_finite(vector: &[f32]) -> anyhow::Result<()> {
    match vector.iter().position(|component| !component.is_finite()) {
        Some(at) if vector[at].is_nan() => anyhow::bail!("vector[{at}] is NaN: correct or remove this point"),
        Some(at) => anyhow::bail!(
            "vector[{at}] is infinite, or beyond the range of a 32-bit float: correct or remove this point"
        ),
        None => Ok(()),
    }
}

/// Returns the start of `text`, without control characters.
pub(super) fn excerpt(text: &str) -> String {
    shortened(text, SHOWN_CHARS)
}

/// Like [`excerpt`], with another length.
pub(super) fn shortened(text: &str, max_chars: usize) -> String {
    let mut chars = text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c });
    let shown: String = chars.by_ref().take(max_chars).collect();
    if chars.next().is_some() { shown + "..." } else { shown }
}
