//! Defines [`JsonText`], which carries stored JSON through requests and responses without parsing it.
//!
//! serde_json's `RawValue` does the same, but refuses any text with an object that starts with the key [`RAW_VALUE`]. Nodes have
//! stored such objects. So metadata and values, and all that contains them, must use this type instead.
//!
//! Caveat: it speaks the protocol between `RawValue` and serde_json's parser and printer, which is not documented. The test below
//! fails if that changes. Don't convert it to a `serde_json::Value`, which misreads such an object.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

/// serde_json passes a type of this name as text, in a field of the same name.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

/// The text of one valid JSON value, without surrounding whitespace. `S` is `String` or `&str`.
#[derive(Clone, Copy, Debug)]
pub struct JsonText<S = String>(S);

impl JsonText {
    /// Serializes `value`.
    ///
    /// # Errors
    /// If it has no JSON form.
    pub fn of(value: &impl Serialize) -> serde_json::Result<Self> {
        serde_json::to_string(value).map(Self)
    }

    /// Returns the text.
    #[must_use]
    pub fn get(&self) -> &str {
        &self.0
    }

    /// Borrows the text.
    #[must_use]
    pub fn borrowed(&self) -> JsonText<&str> {
        JsonText(self.get())
    }
}

impl<'a> JsonText<&'a str> {
    /// Returns the text.
    #[must_use]
    pub fn get(self) -> &'a str {
        self.0
    }

    /// Copies the text.
    #[must_use]
    pub fn owned(self) -> JsonText {
        JsonText(self.0.to_owned())
    }
}

impl<'a> From<&'a RawValue> for JsonText<&'a str> {
    fn from(json: &'a RawValue) -> Self {
        Self(json.get())
    }
}

impl From<JsonText> for String {
    fn from(json: JsonText) -> Self {
        json.0
    }
}

impl<S: AsRef<str>> Serialize for JsonText<S> {
    fn serialize<T: Serializer>(&self, serializer: T) -> Result<T::Ok, T::Error> {
        let mut fields = serializer.serialize_struct(RAW_VALUE, 1)?;
        fields.serialize_field(RAW_VALUE, self.0.as_ref())?;
        fields.end()
    }
}

impl<'de, S: Deserialize<'de>> Deserialize<'de> for JsonText<S> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(RAW_VALUE, TextVisitor(PhantomData))
    }
}

struct TextVisitor<S>(PhantomData<S>);

impl<'de, S: Deserialize<'de>> Visitor<'de> for TextVisitor<S> {
    type Value = JsonText<S>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any valid JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        match map.next_entry::<&str, S>()? {
            Some((RAW_VALUE, text)) => Ok(JsonText(text)),
            _ => Err(A::Error::custom("expected the text of a JSON value")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_valid_json_passes_unchanged() {
        let texts = [r#"{"$serde_json::private::RawValue":"[1]","a": 1.50}"#, r#""\n""#, "null"];
        let list = format!("[{}]", texts.join(","));
        let borrowed: Vec<JsonText<&str>> = serde_json::from_str(&list).unwrap();
        assert_eq!(Vec::from_iter(borrowed.iter().map(|json| json.get())), texts);
        let owned: Vec<JsonText> = serde_json::from_slice(list.as_bytes()).unwrap();
        assert_eq!(JsonText::of(&owned).unwrap().get(), list);
        assert!(serde_json::from_str::<JsonText>("{").is_err());
    }
}
