//! Encodes the cursor of a scroll. A cursor is the last key of a page, so it stays valid whichever copies or shards hold the rows.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::ids::CollectionId;

use super::ApiError;

/// Starts each cursor of `default`, so that a key given as a cursor is noticed.
const CURSOR_PREFIX: &str = "c1.";
/// Starts each cursor of a named collection. The collection's id and a dot follow.
const NAMED_CURSOR_PREFIX: &str = "c2.";

/// Returns the cursor that continues after `key`.
#[must_use]
pub fn cursor_of(key: &str, collection: CollectionId) -> String {
    let encoded = URL_SAFE_NO_PAD.encode(key);
    match collection.is_default() {
        true => format!("{CURSOR_PREFIX}{encoded}"),
        false => format!("{NAMED_CURSOR_PREFIX}{collection}.{encoded}"),
    }
}

/// Returns the key that a cursor continues after, if the cursor belongs to `collection`.
pub(super) fn key_of_cursor(cursor: &str, collection: CollectionId) -> Result<Key, ApiError> {
    let decode = || {
        let (owner, encoded) = match cursor.strip_prefix(NAMED_CURSOR_PREFIX) {
            Some(rest) => rest.split_once('.')?,
            None => ("0", cursor.strip_prefix(CURSOR_PREFIX)?),
        };
        Some((
            CollectionId(owner.parse().ok()?),
            String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?,
        ))
    };
    match decode() {
        Some((owner, key)) if owner == collection => Ok(Key::from(key)),
        Some((owner, _)) => Err(ApiError::foreign_cursor(owner, collection)),
        None => Err(ApiError::invalid(
            "field `cursor` must be the `next_cursor` of the previous page; omit it for the first page"
                .to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    #[test]
    fn cursor_is_bound_to_its_collection() {
        let (default, named) = (CollectionId::DEFAULT, CollectionId(8));
        assert_eq!(cursor_of("a", default), "c1.YQ", "released nodes continue it");
        for (own, other) in [(default, named), (named, default), (named, CollectionId(9))] {
            let cursor = cursor_of("a.b", own);
            assert_eq!(key_of_cursor(&cursor, own).unwrap(), "a.b".into());
            assert_eq!(key_of_cursor(&cursor, other).unwrap_err().into_response().status(), 409);
        }
        assert_eq!(key_of_cursor("c2.YQ", named).unwrap_err().into_response().status(), 422);
    }
}
