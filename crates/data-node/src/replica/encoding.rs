//! Encodes the binary values in replication messages as base64 in JSON. A JSON array of numbers would take four times the space.
//!
//! Through serde, a value reaches the serializer as a base64 string. serde_json would then scan that string for characters to
//! escape, which takes longer than the base64 encoding itself. [`to_json`] produces the same text without that scan.

use std::cell::Cell;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose;
use base64::write::EncoderWriter;
use serde::de::{Error, Visitor};
use serde::{Deserializer, Serialize, Serializer};
use serde_json::ser::Formatter;

use super::Value;

thread_local! {
    /// This thread is in [`to_json`]. serde gives a value no other way to recognize its serializer.
    static IS_DIRECT: Cell<bool> = const { Cell::new(false) };
}

/// Returns the fastest engine for standard base64 that this processor has.
#[cfg(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")))]
fn engine() -> &'static impl Engine {
    use base64::engine::Simd;
    static ENGINE: std::sync::OnceLock<Simd> = std::sync::OnceLock::new();
    ENGINE.get_or_init(|| Simd::standard(general_purpose::PAD))
}

#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon"))))]
fn engine() -> &'static impl Engine {
    &general_purpose::STANDARD
}

/// Appends the JSON of `message` to `out`, exactly as [`serde_json::to_writer`] does. `message` must have no byte strings other
/// than values, so it can't contain a store's own types.
pub(crate) fn to_json(out: &mut Vec<u8>, message: &impl Serialize) -> serde_json::Result<()> {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_DIRECT.set(self.0);
        }
    }
    let _restore = Restore(IS_DIRECT.replace(true));
    message.serialize(&mut serde_json::Serializer::with_formatter(out, Base64Bytes))
}

/// Writes byte strings as base64.
struct Base64Bytes;

impl Formatter for Base64Bytes {
    fn write_byte_array<W: ?Sized + io::Write>(&mut self, writer: &mut W, bytes: &[u8]) -> io::Result<()> {
        writer.write_all(b"\"")?;
        let mut encoder = EncoderWriter::new(writer, engine());
        io::Write::write_all(&mut encoder, bytes)?;
        encoder.finish()?.write_all(b"\"")
    }
}

pub(crate) fn serialize<S: Serializer>(value: &Option<Value>, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(bytes) if IS_DIRECT.get() => serializer.serialize_bytes(bytes),
        value => value.as_ref().map(|bytes| engine().encode(bytes)).serialize(serializer),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    deserializer.deserialize_option(Base64Text)
}

/// Decodes a value without copying its text.
struct Base64Text;

impl<'de> Visitor<'de> for Base64Text {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a base64 string or null")
    }

    fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        engine().decode(text).map(|bytes| Some(bytes.into())).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::{Epoch, Position};

    use super::*;
    use crate::replica::wire::{Request, Write};

    #[test]
    fn direct_encoding_equals_that_of_serde_json() {
        let values = [0, 1, 2, 3, 5_000].map(|length| Some((0..=255).cycle().take(length).collect()));
        let write = |value| Write { position: Position::default(), key: "\"".into(), value };
        let writes = values.into_iter().chain([None]).map(write).map(Into::into).collect();
        let message = Request::forward(Epoch(1), Position::default(), writes);
        let mut direct = Vec::new();
        to_json(&mut direct, &message).unwrap();
        assert_eq!(String::from_utf8(direct.clone()).unwrap(), serde_json::to_string(&message).unwrap());
        assert_eq!(serde_json::from_slice::<Request>(&direct).unwrap(), message);
    }
}
