//! Defines the id of an attempt of a data write, and its text. The module [`write_id`](crate::write_id) makes such ids.

use std::fmt::{self, NumBuffer};

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash64;

/// The length of a serialized id: 16, 20, 10 and 8 digits, and three hyphens.
const MAX_SERIALIZED_BYTES: usize = 57;

/// One attempt of a write. It is displayed as the value of [`HEADER`](crate::write_id::HEADER).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct WriteId {
    /// The writer.
    pub writer: u64,
    /// The call. Each call of a writer has a higher number than the one before.
    pub sequence: u64,
    /// Counts the call's attempts, from 1.
    pub attempt: u32,
}

impl WriteId {
    /// Creates an id.
    #[must_use]
    pub const fn new(writer: u64, sequence: u64, attempt: u32) -> Self {
        Self { writer, sequence, attempt }
    }

    /// Parses the first three parts of `text`, and returns the rest.
    pub(crate) fn parse_start(text: &str) -> Option<(Self, Option<&str>)> {
        let mut parts = text.splitn(4, '-');
        let writer = parts.next().filter(|digits| digits.len() == 16)?;
        let writer = u64::from_str_radix(writer, 16).ok()?;
        let sequence = parts.next()?.parse().ok()?;
        let attempt = parts.next()?.parse().ok()?;
        Some((Self { writer, sequence, attempt }, parts.next()))
    }

    fn checksum(self) -> u64 {
        let seed = self.writer ^ u64::from(self.attempt);
        XxHash64::oneshot(seed, &self.sequence.to_le_bytes()) >> 32
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{}", self.writer, self.sequence, self.attempt)
    }
}

/// Between nodes, an id ends with a checksum, because the digests of replication messages don't cover it.
impl Serialize for WriteId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Each write's id is serialized for every replica and every journal, and `format!` would take four times as long.
        let mut text = String::with_capacity(MAX_SERIALIZED_BYTES);
        push_hex(&mut text, self.writer, 16);
        text.push('-');
        text.push_str(self.sequence.format_into(&mut NumBuffer::new()));
        text.push('-');
        text.push_str(self.attempt.format_into(&mut NumBuffer::new()));
        text.push('-');
        push_hex(&mut text, self.checksum(), 8);
        serializer.serialize_str(&text)
    }
}

/// Appends the last `digits` hexadecimal digits of `number`.
fn push_hex(text: &mut String, number: u64, digits: u32) {
    for index in (0..digits).rev() {
        let digit = (number >> (4 * index)) & 0xf;
        text.push(char::from(b"0123456789abcdef"[digit as usize]));
    }
}

impl<'de> Deserialize<'de> for WriteId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(CheckedId)
    }
}

struct CheckedId;

impl Visitor<'_> for CheckedId {
    type Value = WriteId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a write id with its checksum")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<WriteId, E> {
        match WriteId::parse_start(text) {
            Some((id, Some(checksum))) if u64::from_str_radix(checksum, 16) == Ok(id.checksum()) => Ok(id),
            Some(_) | None => Err(E::custom("the write id is damaged")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_id_is_its_header_with_a_checksum() {
        let longest = WriteId::new(u64::MAX, u64::MAX, u32::MAX);
        for id in [WriteId::new(0, 1, 1), WriteId::new(0x0123_4567_89ab_cdef, 17, 2), longest] {
            assert_eq!(serde_json::to_value(id).unwrap(), format!("{id}-{:08x}", id.checksum()));
        }
    }
}
