//! Encodes a vector and its metadata as the *value* of a key: the opaque bytes that are replicated.
//!
//! Layout, little endian: a format byte, the number of dimensions (u32), the components (f32 each), then the metadata as JSON
//! text. The text is empty if the vector has no metadata. The node never parses that text, so a value has the same bytes on every
//! copy.

use bytes::{BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;

#[expect(deprecated, reason = "the released path")]
pub use crate::compat::Point;

/// The only format so far.
const FORMAT: u8 = 1;
/// The format and the number of dimensions.
const HEAD_BYTES: usize = 5;

/// An error in encoding or decoding a point.
#[derive(Debug, thiserror::Error)]
pub enum PointError {
    /// Written by something else, or damaged.
    #[error("a value of {0} bytes is not a valid encoding of a vector and its metadata")]
    Layout(usize),
    /// The metadata are damaged.
    #[error("the metadata is not valid JSON")]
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

/// Returns the encoded size of a point with this many components and this metadata text.
pub(crate) fn encoded_bytes(components: usize, metadata: &str) -> u64 {
    (HEAD_BYTES + components * 4 + metadata.len()) as u64
}
