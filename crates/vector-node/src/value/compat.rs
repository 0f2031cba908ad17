//! Keeps the superseded form of a point. The node itself does not use it.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::collections::BTreeMap;

use bytes::Bytes;

use super::PointError;

/// A point without its id, with parsed metadata. Parsing may round numbers, so the node itself does not use this type.
#[deprecated(note = "parsing the metadata may round numbers; the node stores it as text")]
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    /// The components; as many as the node's `--dimensions`.
    pub vector: Vec<f32>,
    /// The metadata that the client stored with it.
    pub metadata: Option<BTreeMap<String, serde_json::Value>>,
}

impl Point {
    /// Encodes the point.
    ///
    /// # Errors
    /// [`PointError::Metadata`] when the metadata have no JSON form.
    pub fn encode(&self) -> Result<Bytes, PointError> {
        let metadata = self.metadata.as_ref().map(serde_json::to_string).transpose()?;
        super::encode(&self.vector, &metadata.unwrap_or_default())
    }

    /// Returns the encoded size of a point with this many components and this metadata text.
    #[must_use]
    pub fn encoded_bytes(components: usize, metadata: &str) -> u64 {
        super::encoded_bytes(components, metadata)
    }

    /// Decodes a point.
    ///
    /// # Errors
    /// [`PointError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, PointError> {
        let (vector, metadata) = super::decode(bytes)?;
        Ok(Self { vector, metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn point_round_trips_and_truncated_bytes_are_rejected() {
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
