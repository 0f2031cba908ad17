//! Encodes a vector and its metadata as the *value* of a key: the opaque bytes that are replicated.
//!
//! Layout, little endian: a format byte, the number of dimensions (u32), the components (f32 each), then the metadata as JSON
//! text. The text is empty if the vector has no metadata. The node never rewrites that text, so a value has the same bytes on
//! every copy.

use bytes::Bytes;
use serde::de::DeserializeOwned;

/// The only format so far.
const FORMAT: u8 = 1;
/// The format and the number of dimensions.
const HEAD_BYTES: usize = 5;

/// An error in encoding or decoding a point.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PointError {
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
    let components: Vec<[u8; 4]> = vector.iter().map(|component| component.to_le_bytes()).collect();
    join(components.as_flattened(), metadata.as_bytes())
}

/// Like [`encode`], for components that are little-endian bytes already.
///
/// # Errors
/// The same as for `encode`.
pub(crate) fn join(components: &[u8], metadata: &[u8]) -> Result<Bytes, PointError> {
    let dimensions = u32::try_from(components.len() / 4).map_err(|_| PointError::Layout(components.len()))?;
    Ok([&[FORMAT][..], &dimensions.to_le_bytes(), components, metadata].concat().into())
}

/// Returns the bytes of a value's components and of its metadata, without looking at them.
///
/// # Errors
/// [`PointError::Layout`].
pub(crate) fn parts(bytes: &[u8]) -> Result<(&[u8], &[u8]), PointError> {
    let layout = || PointError::Layout(bytes.len());
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES).ok_or_else(layout)?;
    let [FORMAT, a, b, c, d] = *head else { return Err(layout()) };
    let dimensions = usize::try_from(u32::from_le_bytes([a, b, c, d])).map_err(|_| layout())?;
    rest.split_at_checked(dimensions.checked_mul(4).ok_or_else(layout)?).ok_or_else(layout)
}

/// Decodes little-endian components.
pub(crate) fn floats(components: &[u8]) -> Vec<f32> {
    components.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect()
}

/// Decodes the vector of a value, and returns the bytes of its metadata.
///
/// # Errors
/// [`PointError::Layout`].
pub(crate) fn split(bytes: &[u8]) -> Result<(Vec<f32>, &[u8]), PointError> {
    parts(bytes).map(|(components, metadata)| (floats(components), metadata))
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn point_round_trips_and_truncated_bytes_are_rejected() {
        let vector = vec![1.5, -0.25, f32::MIN_POSITIVE];
        for (text, metadata) in [("", None), (r#"{"colour":"red"}"#, Some(json!({"colour": "red"})))] {
            let bytes = encode(&vector, text).unwrap();
            assert_eq!(decode(&bytes).unwrap(), (vector.clone(), metadata));
            assert!(decode::<Value>(&bytes[..10]).is_err());
        }
        assert!(decode::<Value>(b"").is_err());
        assert!(decode::<Value>(&[9, 0, 0, 0, 0]).is_err());
    }
}
