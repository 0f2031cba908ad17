//! Encodes a key's value, a vector and its metadata, as the opaque bytes that are replicated.
//!
//! Layout, little endian: a format byte, the number of dimensions (u32), the components (f32 each), then the metadata as
//! JSON text, empty for none. The node never parses that text, so a value has the same bytes on every copy.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;

/// The only format so far.
const FORMAT: u8 = 1;
/// The format and the number of dimensions.
const HEAD_BYTES: usize = 5;

/// A point without its id, with parsed metadata. Parsing may round numbers, so the node itself does not use this type.
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    /// The components; as many as the node's `--dimensions`.
    pub vector: Vec<f32>,
    /// The metadata that the client stored with it.
    pub metadata: Option<BTreeMap<String, serde_json::Value>>,
}

/// An error in encoding or decoding a point.
#[derive(Debug, thiserror::Error)]
pub enum PointError {
    /// Written by something else, or damaged.
    #[error("a value of {0} bytes does not have the layout of a point")]
    Layout(usize),
    /// The metadata are damaged.
    #[error("the metadata are not JSON")]
    Metadata(#[from] serde_json::Error),
}

/// Encodes a vector and its metadata, which are JSON text or empty.
///
/// # Errors
/// [`PointError::Layout`] for more components than the layout can count.
pub(crate) fn encode(vector: &[f32], metadata: &str) -> Result<Bytes, PointError> {
    let dimensions = u32::try_from(vector.len()).map_err(|_| PointError::Layout(vector.len()))?;
    let mut out = BytesMut::with_capacity(HEAD_BYTES + vector.len() * 4 + metadata.len());
    out.put_u8(FORMAT);
    out.put_u32_le(dimensions);
    for component in vector {
        out.put_f32_le(*component);
    }
    out.extend_from_slice(metadata.as_bytes());
    Ok(out.freeze())
}

/// Decodes the vector of a value, and returns the bytes of its metadata without looking at them.
///
/// # Errors
/// [`PointError::Layout`].
pub(crate) fn split(bytes: &[u8]) -> Result<(Vec<f32>, &[u8]), PointError> {
    let layout = || PointError::Layout(bytes.len());
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES).ok_or_else(layout)?;
    let [FORMAT, a, b, c, d] = *head else { return Err(layout()) };
    let dimensions = usize::try_from(u32::from_le_bytes([a, b, c, d])).map_err(|_| layout())?;
    let length = dimensions.checked_mul(4).ok_or_else(layout)?;
    let (components, metadata) = rest.split_at_checked(length).ok_or_else(layout)?;
    let vector = components.chunks_exact(4).map(|c| f32::from_le_bytes([c[0], c[1], c[2], c[3]])).collect();
    Ok((vector, metadata))
}

/// Decodes a value, with its metadata as `M`.
///
/// # Errors
/// [`PointError`].
pub(crate) fn decode<M: DeserializeOwned>(bytes: &[u8]) -> Result<(Vec<f32>, Option<M>), PointError> {
    let (vector, json) = split(bytes)?;
    Ok((vector, if json.is_empty() { None } else { Some(serde_json::from_slice(json)?) }))
}

impl Point {
    /// Encodes the point.
    ///
    /// # Errors
    /// [`PointError::Metadata`] when the metadata have no JSON form.
    pub fn encode(&self) -> Result<Bytes, PointError> {
        let metadata = self.metadata.as_ref().map(serde_json::to_string).transpose()?;
        encode(&self.vector, &metadata.unwrap_or_default())
    }

    /// Returns the encoded size of a point with this many components and this metadata text.
    #[must_use]
    pub fn encoded_bytes(components: usize, metadata: &str) -> u64 {
        (HEAD_BYTES + components * 4 + metadata.len()) as u64
    }

    /// Decodes a point.
    ///
    /// # Errors
    /// [`PointError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, PointError> {
        let (vector, metadata) = decode(bytes)?;
        Ok(Self { vector, metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_round_trips_and_cut_bytes_are_refused() {
        let metadata = BTreeMap::from([("colour".to_owned(), serde_json::json!("red"))]);
        for metadata in [None, Some(metadata)] {
            let point = Point { vector: vec![1.5, -0.25, f32::MIN_POSITIVE], metadata };
            let bytes = point.encode().unwrap();
            assert_eq!(Point::decode(&bytes).unwrap(), point);
            assert!(Point::decode(&bytes[..10]).is_err());
        }
        assert!(Point::decode(b"").is_err());
        assert!(Point::decode(&[9, 0, 0, 0, 0]).is_err());
    }
}
