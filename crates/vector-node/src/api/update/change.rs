//! Applies a change to the metadata of a point. The other fields keep their text and their order.
//!
//! A name in `set` or `unset` is a top-level key, even with a dot. Filters also take it for a path, so the client may mean a nested
//! field. Only the point's metadata can tell.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use ruvector_cluster_server::http::{ApiError, List};
use ruvector_cluster_server::json::JsonText;

use crate::api::batch::compact_metadata;
use crate::filter::terms;
use crate::json;

/// The node holds a change once for each point that it writes at a time.
const MAX_BYTES: usize = 128 << 10;
/// No longer text is within [`MAX_BYTES`], which counts neither punctuation nor the escapes in names.
const MAX_TEXT_BYTES: usize = 6 * MAX_BYTES;

/// A validated change. Cloning is cheap.
#[derive(Clone)]
pub(super) enum Change {
    /// The new metadata, or an empty text for none.
    Replace(Arc<str>),
    Edit(Arc<Edit>),
}

pub(super) struct Edit {
    /// The names and the JSON values of the fields to set.
    set: Vec<(String, String)>,
    unset: BTreeSet<String>,
}

impl Change {
    pub(super) fn parse(
        set: Option<JsonText<&str>>,
        unset: Option<List<String>>,
        replace: Option<JsonText<&str>>,
    ) -> Result<Self, ApiError> {
        let change = match (replace, set.is_some() || unset.is_some()) {
            (None, false) => {
                return Err(ApiError::malformed(
                    "the body needs the field `set`, `unset` or `replace`".to_owned(),
                )
                .nothing_was("done"));
            }
            (Some(_), true) => Err("`replace` can't be combined with `set` or `unset`".to_owned()),
            (Some(json), false) if json.get() == "null" => Ok(Self::Replace("".into())),
            (Some(json), false) => compact(json, "replace").map(|text| Self::Replace(text.into())),
            (None, true) => Edit::parse(set, unset).map(Arc::new).map(Self::Edit),
        };
        let checked = change.and_then(|change| match change.size_bytes() {
            0..=MAX_BYTES => Ok(change),
            bytes => Err(too_large(bytes)),
        });
        checked.map_err(|why| ApiError::invalid(why).nothing_was("updated"))
    }

    /// Returns about how many bytes it can add to a point.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Replace(text) => text.len(),
            Self::Edit(edit) => edit.set.iter().map(|(name, value)| name.len() + value.len()).sum(),
        }
    }

    /// Returns the paths of the fields that it writes, and the names that it removes.
    pub(super) fn paths(&self) -> BTreeSet<String> {
        let (written, mut paths) = match self {
            Self::Replace(text) => (text.to_string(), BTreeSet::new()),
            Self::Edit(edit) => {
                let set = edit.set.iter().map(|(name, value)| (name.as_str(), value.as_str()));
                (json::object(set), edit.unset.clone())
            }
        };
        terms::walk(written.as_bytes(), |path, _| {
            paths.insert(path.to_owned());
            ControlFlow::Continue(())
        });
        paths
    }

    /// Refuses a name with a dot that probably means a nested field of the metadata `old`.
    pub(super) fn check_dotted_names(&self, old: &[u8]) -> Result<(), ApiError> {
        let Self::Edit(edit) = self else { return Ok(()) };
        let Some(name) = edit.nested_name(old) else { return Ok(()) };
        Err(ApiError::invalid(format!(
            "it has no key `{name:.64}`, and `set` and `unset` take top-level fields: for a nested field, set the whole \
             object; to add a key with a dot, use `replace`"
        )))
    }

    /// Returns the new text of a point's metadata.
    pub(super) fn apply(&self, old: &[u8]) -> serde_json::Result<String> {
        let edit = match self {
            Self::Replace(text) => return Ok(text.to_string()),
            Self::Edit(edit) if old.is_empty() && edit.set.is_empty() => return Ok(String::new()),
            Self::Edit(edit) => edit,
        };
        let old: JsonText<&str> = serde_json::from_slice(if old.is_empty() { b"{}" } else { old })?;
        let old = json::parse_entries(old.get())?;
        let new: BTreeMap<&str, &str> =
            edit.set.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let had: BTreeSet<&str> = old.iter().map(|(name, _)| name.as_str()).collect();
        let kept = old.iter().filter(|(name, _)| !edit.unset.contains(name));
        let kept =
            kept.map(|(name, value)| (name.as_str(), new.get(name.as_str()).copied().unwrap_or(value.get())));
        let added = edit.set.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        Ok(json::object(kept.chain(added.filter(|(name, _)| !had.contains(name)))))
    }
}

impl Edit {
    fn parse(set: Option<JsonText<&str>>, unset: Option<List<String>>) -> Result<Self, String> {
        let text = set.map_or(Ok("{}".to_owned()), |json| compact(json, "set"))?;
        let entries = json::parse_entries(&text).map_err(|error| error.to_string())?;
        let set: Vec<_> = entries.into_iter().map(|(name, value)| (name, value.get().to_owned())).collect();
        if let Some(list) = unset.as_ref().filter(|list| list.count > list.items.len()) {
            return Err(format!("`unset` has {} names, which is too many: use `replace`", list.count));
        }
        let unset: BTreeSet<String> = unset.into_iter().flat_map(|list| list.items).collect();
        let mut seen = BTreeSet::new();
        for name in set.iter().map(|(name, _)| name).chain(&unset) {
            if matches!(name.as_str(), "$set" | "$unset" | "$inc" | "$push") && !unset.contains(name) {
                return Err(format!(
                    "`{name}` is an operator of other databases: `set` takes the fields themselves"
                ));
            }
            if !seen.insert(name) {
                return Err(format!("`set` and `unset` name the field `{name:.64}` twice"));
            }
        }
        Ok(Self { set, unset })
    }

    fn nested_name(&self, old: &[u8]) -> Option<&String> {
        let mut dotted = self.set.iter().map(|(name, _)| name).filter(|name| name.contains('.')).peekable();
        if dotted.peek().is_none() && !self.unset.iter().any(|name| name.contains('.')) {
            return None;
        }
        let fields: BTreeMap<String, JsonText<&str>> = serde_json::from_slice(old).unwrap_or_default();
        // A row of a flattened table lacks the keys of its empty cells, and may get them.
        let is_flattened = fields.keys().any(|key| key.contains('.'));
        let has_parent =
            |name: &str| name.match_indices('.').any(|(dot, _)| fields.contains_key(&name[..dot]));
        let mut found =
            dotted.find(|name| !fields.contains_key(*name) && (!is_flattened || has_parent(name)));
        // To unset a key that is absent is no error, unless a nested field with that path would remain.
        terms::walk(old, |path, _| {
            found = found.or_else(|| self.unset.get(path).filter(|_| !fields.contains_key(path)));
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        found
    }
}

/// Refuses a long text before it is parsed into fields, which take over ten times its size.
fn compact(json: JsonText<&str>, field: &str) -> Result<String, String> {
    let text = compact_metadata(json, field)?;
    if text.len() > MAX_TEXT_BYTES { Err(too_large(text.len())) } else { Ok(text) }
}

fn too_large(bytes: usize) -> String {
    format!("the new metadata have {bytes} bytes, more than the limit of {MAX_BYTES}: write the whole points")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(set: &str, unset: &str) -> Result<Change, ApiError> {
        Change::parse(Some(serde_json::from_str(set).unwrap()), serde_json::from_str(unset).unwrap(), None)
    }

    #[test]
    fn other_fields_keep_their_text_and_their_order() {
        let change = edit(r#"{"new": [1, 2], "b": null}"#, r#"["c", "absent"]"#).unwrap();
        let old = br#"{"z":1.50,"b":{"x":1},"c":2,"a\"":170141183460469231731687303715884118073}"#;
        let new = r#"{"z":1.50,"b":null,"a\"":170141183460469231731687303715884118073,"new":[1,2]}"#;
        assert_eq!(change.apply(old).unwrap(), new);
        assert_eq!(change.apply(new.as_bytes()).unwrap(), new);
        assert_eq!(change.apply(b"").unwrap(), r#"{"new":[1,2],"b":null}"#);
        assert_eq!(edit("{}", r#"["a"]"#).unwrap().apply(b"").unwrap(), "");
        assert!(change.apply(b"{").is_err());
    }

    #[test]
    fn name_with_a_dot_is_a_key_unless_it_may_mean_a_nested_field() {
        let (set, unset) = (edit(r#"{"a.b": 2}"#, "null").unwrap(), edit("{}", r#"["a.b"]"#).unwrap());
        for (change, old, new) in [
            (&set, r#"{"a.b":1,"c":1}"#, Some(r#"{"a.b":2,"c":1}"#)),
            (&set, r#"{"a.c":1}"#, Some(r#"{"a.c":1,"a.b":2}"#)),
            (&set, r#"{"a":{},"x.y":1}"#, None),
            (&set, r#"{"c":1}"#, None),
            (&set, "", None),
            (&unset, r#"{"a.b":1,"a":{"b":1}}"#, Some(r#"{"a":{"b":1}}"#)),
            (&unset, r#"{"a":{"c":1}}"#, Some(r#"{"a":{"c":1}}"#)),
            (&unset, r#"{"a":{"b":1}}"#, None),
            (&unset, r#"{"a":[{"b":1}]}"#, None),
        ] {
            let is_accepted = change.check_dotted_names(old.as_bytes()).is_ok();
            let changed = is_accepted.then(|| change.apply(old.as_bytes()).unwrap());
            assert_eq!(changed.as_deref(), new, "{old}");
        }
    }

    #[test]
    fn operators_of_other_databases_are_not_stored_as_fields() {
        assert!(edit(r#"{"$set": {"a": 1}}"#, "null").is_err());
        assert!(edit(r#"{"$ref": 1}"#, r#"["$set"]"#).is_ok());
    }
}
