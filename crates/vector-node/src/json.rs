//! Reads and writes JSON objects without parsing their values, so that numbers keep every digit and keys keep their order.

use std::fmt;
use std::marker::PhantomData;

use ruvector_cluster_server::json::JsonText;
use serde::de::{Deserialize, Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Returns the entries of an object in a filter. A repeated key is kept: dropping one of its conditions would widen the filter.
pub(crate) fn entries(json: &RawValue) -> Option<Vec<(String, &RawValue)>> {
    in_order(json.get()).ok()
}

/// Like [`entries`], for metadata or a record, whose text may not be JSON.
pub(crate) fn parse_entries(text: &str) -> serde_json::Result<Vec<(String, JsonText<&str>)>> {
    in_order(text)
}

fn in_order<'a, V: Deserialize<'a>>(text: &'a str) -> serde_json::Result<Vec<(String, V)>> {
    struct Object<V>(PhantomData<V>);
    impl<'de, V: Deserialize<'de>> Visitor<'de> for Object<V> {
        type Value = Vec<(String, V)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let entries = deserializer.deserialize_map(Object(PhantomData))?;
    deserializer.end().map(|()| entries)
}

/// Returns the text of an object. Each value must be JSON.
pub(crate) fn object<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let entries = entries.into_iter().map(|(key, value)| format!("{}:{value}", serde_json::Value::from(key)));
    format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
}
