//! Computes hashes (*digests*) of replication messages and of a copy's entries. An *entry* is a key with its stamp and value.
//! Copies use digests to avoid sending data that the receiver already has, and to reject corrupted data.
//!
//! A digest is XXH64 with seed 0 over fields in a fixed order. Numbers are 8 bytes, little endian. Keys and values are prefixed
//! with their length; an absent key or value has the length 2^64 - 1. crates/data-node/PROTOCOL.md (section 6) specifies the
//! digests for implementations in other languages.
//!
//! An entry's digest covers its key, stamp and value. The stamp alone identifies the write, since each position is assigned once.
//! The value is included to detect disk corruption. A key range's digest covers the digests of its entries.
//!
//! Caveats:
//! - In a range of 4,096 entries, the probability that two different entries are mistaken for equal entries is at most 2^-52.
//! - A 64-bit hash detects accidents, not attacks. But a client that wants to craft a collision has to guess the positions of
//!   writes. And a collision can only harm keys that the client is allowed to write anyway.

use std::hash::Hasher;

use ruvector_cluster_protocol::ids::Position;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash64;

use super::Key;
use super::payload::{Alignment, Chunk, LogEntry, SameRun, Write};

/// A digest. JSON carries it as 16 hexadecimal digits, because many languages can't parse a 64-bit JSON number exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u64);

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let parsed = u64::from_str_radix(&text, 16).ok().filter(|_| digits);
        parsed.map(Self).ok_or_else(|| D::Error::custom("a digest must have 16 hexadecimal digits"))
    }
}

impl Digest {
    /// Returns the digest of an entry, or of a write in a stream.
    pub(crate) fn of_write(write: &Write) -> Self {
        let mut fields = Fields::default();
        fields.bytes(Some(write.key.as_bytes()));
        fields.position(write.position);
        fields.bytes(write.value.as_deref());
        fields.end()
    }

    /// Returns the digest of a range whose entries have these digests.
    pub(crate) fn of_entries(entries: impl IntoIterator<Item = Self>) -> Self {
        let mut fields = Fields::default();
        entries.into_iter().for_each(|entry| fields.number(entry.0));
        fields.end()
    }

    /// Returns the digest of a chunk, including the runs of entries that it omits.
    pub(crate) fn of_chunk(chunk: &Chunk, same: &[SameRun]) -> Self {
        let mut fields = Fields::default();
        fields.key(chunk.after.as_ref());
        fields.key(chunk.upto.as_ref());
        fields.position(chunk.at);
        fields.writes(chunk.writes.iter());
        for run in same {
            fields.number(u64::from(run.first));
            fields.number(u64::from(run.count));
        }
        fields.end()
    }

    /// Returns the digest of a `forward` request. It omits the ids, which have their own checksums.
    pub(crate) fn of_forward(prev: Position, entries: &[LogEntry]) -> Self {
        let mut fields = Fields::default();
        fields.position(prev);
        fields.writes(entries.iter().map(|entry| &entry.write));
        fields.end()
    }

    /// Returns the digest of an `align` request.
    pub(crate) fn of_alignment(alignment: &Alignment) -> Self {
        let mut fields = Fields::default();
        for position in [alignment.expect, alignment.common, alignment.last] {
            fields.position(position);
        }
        fields.number(alignment.tail.len() as u64);
        for entry in &alignment.tail {
            fields.position(entry.position);
            fields.key(Some(&entry.key));
        }
        fields.writes(alignment.writes.iter());
        fields.end()
    }
}

#[derive(Default)]
struct Fields(XxHash64);

impl Fields {
    fn number(&mut self, number: u64) {
        self.0.write(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: Option<&[u8]>) {
        self.number(bytes.map_or(u64::MAX, |bytes| bytes.len() as u64));
        self.0.write(bytes.unwrap_or_default());
    }

    fn key(&mut self, key: Option<&Key>) {
        self.bytes(key.map(|key| key.as_bytes()));
    }

    fn position(&mut self, position: Position) {
        self.number(position.epoch.0);
        self.number(position.n);
    }

    fn writes<'a>(&mut self, writes: impl ExactSizeIterator<Item = &'a Write>) {
        self.number(writes.len() as u64);
        writes.for_each(|write| self.number(Digest::of_write(write).0));
    }

    fn end(self) -> Digest {
        Digest(self.0.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Value;
    use ruvector_cluster_protocol::ids::Epoch;

    fn write(epoch: u64, n: u64, key: &str, value: Option<&str>) -> Write {
        let value = value.map(|value| Value::from(value.to_owned()));
        Write { position: Position { epoch: Epoch(epoch), n }, key: key.into(), value }
    }

    #[test]
    fn digest_covers_every_field() {
        let entries = [
            write(1, 2, "k", Some("v")),
            write(2, 2, "k", Some("v")),
            write(1, 3, "k", Some("v")),
            write(1, 2, "kv", Some("")),
            write(1, 2, "k", Some("")),
            write(1, 2, "k", None),
            write(1, 2, "l", Some("v")),
        ];
        let digests: std::collections::BTreeSet<Digest> = entries.iter().map(Digest::of_write).collect();
        assert_eq!(digests.len(), entries.len());
    }

    /// Implementations in other languages must compute the same.
    #[test]
    fn a_digest_is_xxh64_of_the_fields_in_their_order() {
        let mut bytes = Vec::new();
        bytes.extend(1_u64.to_le_bytes());
        bytes.extend(b"k");
        bytes.extend(3_u64.to_le_bytes());
        bytes.extend(17_u64.to_le_bytes());
        bytes.extend(2_u64.to_le_bytes());
        bytes.extend(b"vw");
        assert_eq!(Digest::of_write(&write(3, 17, "k", Some("vw"))).0, XxHash64::oneshot(0, &bytes));
        assert_eq!(Digest::of_entries([]).0, 0xef46_db37_51d8_e999, "of nothing, as published");
    }

    #[test]
    fn a_digest_is_16_digits_in_json() {
        let digest = Digest(0xAB);
        let text = serde_json::to_string(&digest).unwrap();
        assert_eq!(text, "\"00000000000000ab\"");
        assert_eq!(serde_json::from_str::<Digest>(&text).unwrap(), digest);
        for wrong in ["\"ab\"", "\"+0000000000000ab\"", "\"0000000000000000ab\"", "171"] {
            assert!(serde_json::from_str::<Digest>(wrong).is_err(), "{wrong}");
        }
    }
}
