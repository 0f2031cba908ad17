//! Reads and writes JSON objects without parsing their values, so that numbers keep every digit and keys keep their order.

use std::fmt;
use std::marker::PhantomData;

use ruvector_cluster_server::json::JsonText;
use serde::de::{Deserialize, Deserializer as _, MapAccess, Visitor};

/// Returns the entries of metadata or of a record, whose text may not be JSON.
pub(crate) fn parse_entries(text: &str) -> serde_json::Result<Vec<(String, JsonText<&str>)>> {
    in_order(text)
}

/// Returns the entries of an object, including those with a repeated key.
pub(crate) fn in_order<'a, V: Deserialize<'a>>(text: &'a str) -> serde_json::Result<Vec<(String, V)>> {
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
