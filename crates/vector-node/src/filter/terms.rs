//! Flattens a point's metadata into *terms*, the form that filters match and that shards index.
//!
//! `{"a": {"b": [1, {"c": "x"}]}}` has these terms: `a` is an object, `a.b` is an array, `a.b` is 1, `a.b` is
//! an object, and `a.b.c` is "x". So a condition on an array holds if it holds for any element. As in
//! MongoDB, the elements of an array directly inside another array yield no terms.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ruvector_cluster_server::json::JsonText;

use super::number::Number;

/// The maximum length of a filter's path. Longer paths in metadata have no terms.
pub(crate) const MAX_PATH_BYTES: usize = 256;
/// The maximum number of keys in a filter's path. Each level parses its text again, so this bounds the cost of a walk.
pub(crate) const MAX_PATH_KEYS: usize = 16;

/// A value in the metadata. Values of one type are adjacent in the order of terms.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Term {
    /// An object. No operand equals it, or an array.
    Nested,
    Array,
    Null,
    Bool(bool),
    Number(Number),
    Text(Box<str>),
}

impl Term {
    /// Converts a JSON value. A string that is not Unicode text counts as nested, so no operand equals it.
    pub(crate) fn of<'a>(value: impl Into<JsonText<&'a str>>) -> Self {
        match value.into().get() {
            "null" => Self::Null,
            "true" => Self::Bool(true),
            "false" => Self::Bool(false),
            text if text.starts_with('"') => serde_json::from_str(text).map_or(Self::Nested, Self::Text),
            text if text.starts_with('[') => Self::Array,
            text => Number::parse(text).map_or(Self::Nested, Self::Number),
        }
    }
}

/// Calls `visit` with the path and the value of each term, until it breaks. Text that is not a JSON object has no terms. Of two
/// equal keys in an object, the last one counts.
pub(crate) fn walk(metadata: &[u8], mut visit: impl FnMut(&str, JsonText<&str>) -> ControlFlow<()>) {
    if let Ok(text) = std::str::from_utf8(metadata) {
        walk_object(text, &mut String::new(), 1, &mut visit).continue_value();
    }
}

fn walk_object(
    object: &str,
    path: &mut String,
    depth: usize,
    visit: &mut impl FnMut(&str, JsonText<&str>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    if !object.starts_with('{') || depth > MAX_PATH_KEYS {
        return ControlFlow::Continue(());
    }
    let fields: BTreeMap<String, JsonText<&str>> = serde_json::from_str(object).unwrap_or_default();
    let parent_bytes = path.len();
    for (key, value) in fields.into_iter().filter(|(key, _)| parent_bytes + key.len() <= MAX_PATH_BYTES) {
        path.push_str(&key);
        let is_array = value.get().starts_with('[');
        let elements: Option<Vec<JsonText<&str>>> =
            is_array.then(|| serde_json::from_str(value.get()).ok()).flatten();
        for value in std::iter::once(value).chain(elements.into_iter().flatten()) {
            visit(path, value)?;
            path.push('.');
            walk_object(value.get(), path, depth + 1, visit)?;
            path.pop();
        }
        path.truncate(parent_bytes);
    }
    ControlFlow::Continue(())
}

/// Whether `path` leads to a missing field, by MongoDB's rules. In an array, the path continues in each
/// object, and one that lacks the field is enough. Other elements don't count.
pub(crate) fn lacks(json: &[u8], path: &str) -> bool {
    // Anything but an object has no fields.
    let fields: BTreeMap<String, JsonText<&str>> = serde_json::from_slice(json).unwrap_or_default();
    let lacks_below = |(dot, _): (usize, &str)| {
        let Some(value) = fields.get(&path[..dot]) else { return true };
        let lacks_rest = |value: JsonText<&str>| lacks(value.get().as_bytes(), &path[dot + 1..]);
        match serde_json::from_str::<Vec<JsonText<&str>>>(value.get()) {
            Ok(elements) => elements.into_iter().filter(|one| one.get().starts_with('{')).any(lacks_rest),
            Err(_) => lacks_rest(*value),
        }
    };
    // Keys may contain dots, so the field must be missing however the path is divided.
    !fields.contains_key(path) && path.match_indices('.').all(lacks_below)
}
