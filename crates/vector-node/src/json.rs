//! Reads and writes JSON objects without parsing their values, so that numbers keep every digit and keys keep their order.

use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The entries of an object, in order.
pub(crate) type Entries<'a> = Vec<(String, &'a RawValue)>;

/// Returns the entries of an object. A repeated key is kept: in a filter, dropping one of its conditions would widen the filter.
pub(crate) fn entries(json: &RawValue) -> Option<Entries<'_>> {
    parse_entries(json.get()).ok()
}

/// Like [`entries`], for text that may not be JSON.
pub(crate) fn parse_entries(text: &str) -> serde_json::Result<Entries<'_>> {
    struct Object;
    impl<'de> Visitor<'de> for Object {
        type Value = Entries<'de>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let entries = deserializer.deserialize_map(Object)?;
    deserializer.end().map(|()| entries)
}

/// Returns the text of an object. Each value must be JSON.
pub(crate) fn object<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let entries = entries.into_iter().map(|(key, value)| format!("{}:{value}", serde_json::Value::from(key)));
    format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
}
