//! Refuses the fields and query parameters that a client's request doesn't have, and suggests what was meant.
//!
//! A node can't know what an unknown option was meant to prevent: it may be a misspelled `dry_run` or `filter`. So no client route
//! ignores one. Calls between nodes don't pass through here, and tolerate the fields of other versions.

use axum::extract::Query;
use axum::http::Uri;
use ruvector_cluster_process::typo;
use ruvector_cluster_protocol::json::IgnoredPath as Path;
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};

use super::ApiError;
use crate::raw::Piece;

/// Characters of an unknown name that are compared and shown.
const SHOWN_CHARS: usize = 64;

/// What a program knows about the names in its requests, for the text of an error.
pub trait Vocabulary: 'static {
    /// Returns the fields of the objects in the top-level `field`, as [`fields_of`] gives them.
    fn fields_within(_field: &str) -> &'static [&'static str] {
        &[]
    }

    /// Returns what to send instead of a name that another database has.
    fn hint(_name: &str) -> Option<&'static str> {
        None
    }

    /// Builds the error for an unknown query parameter.
    fn parameter_error(detail: String) -> ApiError {
        ApiError::malformed(detail)
    }

    /// Identifies the row at `index` of the list `field`, for the error of a body that failed to parse.
    fn row_at(_body: &[u8], _field: &str, _index: usize) -> Option<String> {
        None
    }
}

/// The vocabulary of the routes that this crate serves itself.
pub(super) struct Shared;

impl Vocabulary for Shared {
    fn fields_within(field: &str) -> &'static [&'static str] {
        if field == "piece" { fields_of::<Piece>() } else { &[] }
    }
}

/// Refuses any query parameter, on a route that takes none.
pub(super) fn reject_parameters(uri: &Uri) -> Result<(), ApiError> {
    known_parameters::<Shared>(uri, &[]).map(drop)
}

/// Returns the query parameters of a request that may have only the `known` ones.
///
/// # Errors
/// [`Vocabulary::parameter_error`] for any other.
pub fn known_parameters<V: Vocabulary>(uri: &Uri, known: &[&str]) -> Result<Vec<(String, String)>, ApiError> {
    let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
    let Some((name, _)) = parameters.iter().find(|(name, _)| !known.contains(&name.as_str())) else {
        return Ok(parameters);
    };
    let name = shortened(name);
    let advice = advice::<V>(&name, known, "query parameters");
    Err(V::parameter_error(format!("unknown query parameter `{name}`{advice}")).nothing_was("done"))
}

/// Refuses a body, other than `{}`, on a route that takes none.
///
/// # Errors
/// 422.
pub fn reject_body(body: &[u8]) -> Result<(), ApiError> {
    match body.trim_ascii() {
        b"" | b"{}" => Ok(()),
        _ => Err(ApiError::invalid("this request takes no body".to_owned()).nothing_was("done")),
    }
}

/// Returns the refusal of a body of the type `T`, whose parser has skipped the value at `path`.
///
/// Returns `None` for a surplus element of a [`List`](super::List), which its handler refuses with the limit.
pub(super) fn refusal_of_skipped<T: DeserializeOwned, V: Vocabulary>(path: &Path<'_>) -> Option<ApiError> {
    let Path::Map { parent, key } = path else { return None };
    let known = outermost_field(parent).map_or_else(fields_of::<T>, V::fields_within);
    let advice = advice::<V>(&shortened(key), known, "fields");
    Some(ApiError::invalid(format!("unknown field `{}`{advice}", name_of(path))).nothing_was("done"))
}

/// Returns the names of the fields of a struct that derives `Deserialize`.
#[must_use]
pub fn fields_of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields: &'static [&'static str] = &[];
    // It always fails, since there is no input.
    T::deserialize(FieldNames(&mut fields)).ok();
    fields
}

/// A deserializer that only records which fields it is asked for.
struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no input"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// Returns the text that follows an unknown `name`. `kind` is what the `known` names are, in the plural.
fn advice<V: Vocabulary>(name: &str, known: &[&str], kind: &str) -> String {
    if let Some(meant) = typo::nearest(name, known.iter().copied()) {
        format!(" (did you mean `{meant}`?)")
    } else if let Some(hint) = V::hint(name) {
        format!(": {hint}")
    } else if known.is_empty() {
        format!(": this request takes no {kind}")
    } else {
        format!(": the {kind} here are {}", listed(known))
    }
}

/// Formats names for an error.
pub(super) fn listed(names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    quoted.join(", ")
}

fn shortened(name: &str) -> String {
    name.chars().take(SHOWN_CHARS).collect()
}

/// Returns the top-level field that `path` is in, or `None` for the body itself.
fn outermost_field<'a>(path: &'a Path<'_>) -> Option<&'a str> {
    match path {
        Path::Root => None,
        Path::Map { parent, key } => outermost_field(parent).or(Some(key.as_str())),
        Path::Seq { parent, .. }
        | Path::Some { parent }
        | Path::NewtypeStruct { parent }
        | Path::NewtypeVariant { parent } => outermost_field(parent),
    }
}

/// Formats a path as `points[0].metdata`.
fn name_of(path: &Path<'_>) -> String {
    match path {
        Path::Root => String::new(),
        Path::Seq { parent, index } => format!("{}[{index}]", name_of(parent)),
        Path::Map { parent, key } => match name_of(parent) {
            parent if parent.is_empty() => shortened(key),
            parent => format!("{parent}.{}", shortened(key)),
        },
        Path::Some { parent } | Path::NewtypeStruct { parent } | Path::NewtypeVariant { parent } => {
            name_of(parent)
        }
    }
}
