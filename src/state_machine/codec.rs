//! Encodes commands and settings for the Raft log.

use bytes::Bytes;

/// First byte of an encoded command: JSON follows.
const FORMAT_JSON: u8 = 1;

/// An error in encoding or decoding a command.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The format tag is unknown to this build.
    #[error("unknown format {0}; a newer control node may have written it")]
    Format(u8),
    /// The input is empty.
    #[error("the input is empty")]
    Empty,
    /// The JSON is invalid or has the wrong shape.
    #[error("invalid or unexpected JSON")]
    Json(#[from] serde_json::Error),
}

/// Encodes a value for the log.
///
/// # Errors
/// [`CodecError::Json`] if it can't be serialized.
pub(crate) fn encode(value: &impl serde::Serialize) -> Result<Bytes, CodecError> {
    // Enough for most commands, so that the buffer doesn't grow in steps.
    let mut bytes = Vec::with_capacity(256);
    bytes.push(FORMAT_JSON);
    serde_json::to_writer(&mut bytes, value)?;
    Ok(bytes.into())
}

/// Decodes a value that `encode` wrote.
///
/// # Errors
/// `CodecError` for anything else.
pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    match bytes.split_first() {
        Some((&FORMAT_JSON, json)) => Ok(serde_json::from_slice(json)?),
        Some((&other, _)) => Err(CodecError::Format(other)),
        None => Err(CodecError::Empty),
    }
}
