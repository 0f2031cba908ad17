//! Encodes a table of writers for the journal and for `open`: as little-endian 64-bit numbers, in base64.
//!
//! The numbers are the horizon, the calls, and the XXH64 of those. A call is its writer, sequence number, attempt, epoch, n, number
//! of keys, and the hashes of the keys.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash64;

use ruvector_cluster_protocol::ids::{Epoch, Position};

use super::{LastCall, WriterTable};
use crate::replica::encoding;

/// Stands for the number of keys if they are forgotten.
const FORGOTTEN: u64 = u64::MAX;
/// The numbers of a call, besides its keys.
const CALL_NUMBERS: usize = 6;

impl WriterTable {
    /// Returns the approximate size of the encoded table, in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<u64>() * (CALL_NUMBERS * self.calls.len() + self.key_count)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut numbers = vec![self.horizon];
        for (writer, call) in &self.calls {
            let key_count = call.keys.as_ref().map_or(FORGOTTEN, |keys| keys.len() as u64);
            let Position { epoch, n } = call.position;
            numbers.extend([*writer, call.sequence, call.attempt.into(), epoch.0, n, key_count]);
            numbers.extend(call.keys.iter().flatten());
        }
        let mut bytes: Vec<u8> = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
        bytes.extend(XxHash64::oneshot(0, &bytes).to_le_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (bytes, checksum) = bytes.split_last_chunk()?;
        if XxHash64::oneshot(0, bytes) != u64::from_le_bytes(*checksum) {
            return None;
        }
        let mut numbers = bytes.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes);
        let mut table = Self { horizon: numbers.next()?, ..Self::default() };
        while let Some(writer) = numbers.next() {
            let sequence = numbers.next()?;
            let attempt = numbers.next()?.try_into().ok()?;
            let position = Position { epoch: Epoch(numbers.next()?), n: numbers.next()? };
            let keys = match numbers.next()? {
                FORGOTTEN => None,
                count => Some(numbers.by_ref().take(count.try_into().ok()?).collect()),
            };
            let call = LastCall { sequence, attempt, position, keys };
            table.key_count += call.key_count();
            table.calls.insert(writer, call);
        }
        Some(table)
    }
}

impl Serialize for WriterTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        encoding::serialize(&Some(self.to_bytes().into()), serializer)
    }
}

impl<'de> Deserialize<'de> for WriterTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let table = encoding::deserialize(deserializer)?.and_then(|bytes| Self::from_bytes(&bytes));
        table.ok_or_else(|| D::Error::custom("the table of writers is damaged"))
    }
}
