//! Encodes a list of 64-bit hashes as base64 in JSON. Each hash takes 8 bytes, little-endian, and so about 11 characters of
//! base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::digest::Digest;

pub(super) fn serialize<S: Serializer>(
    digests: &Option<Vec<Digest>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let bytes = |digests: &Vec<Digest>| digests.iter().flat_map(|digest| digest.0.to_le_bytes()).collect();
    digests.as_ref().map(|digests| STANDARD.encode::<Vec<u8>>(bytes(digests))).serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<Digest>>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    let bytes = STANDARD.decode(text).map_err(D::Error::custom)?;
    let (digests, []) = bytes.as_chunks::<8>() else {
        return Err(D::Error::custom("the length of a digest list must be a multiple of 8 bytes"));
    };
    Ok(Some(digests.iter().map(|bytes| Digest(u64::from_le_bytes(*bytes))).collect()))
}
