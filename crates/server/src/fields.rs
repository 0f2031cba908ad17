//! The rules for request fields that both the handlers and the bodies of [`crate::raw`] follow.

use serde::de::{Deserialize as _, Deserializer, Error as _};

/// Maximum number of rows or keys per request. The JSON of that many vectors with 384 dimensions fits the node's body limit.
pub const MAX_ROWS: usize = 10_000;

/// Deserializes the field `partition`. Use it with `#[serde(default)]`.
///
/// # Errors
/// Unless the value is a string. Null is more likely a client's unset variable than a request for all partitions.
pub fn partition_field<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(deserializer)? {
        None => Err(D::Error::custom("expected a string, not null (omit the field to cover all partitions)")),
        name => Ok(name),
    }
}
