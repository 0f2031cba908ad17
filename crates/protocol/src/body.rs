//! Decodes the JSON body of a request to plain UTF-8. Control nodes and data nodes share this code.
//!
//! The text is UTF-8, with or without a byte order mark. It is compressed as `Content-Encoding` says: with gzip, deflate or zstd,
//! or with several of them in layers.
//!
//! Invariant: no decoding step produces more bytes than the limit that the caller sets. All decoded output is counted against the
//! caller's memory budget, through a callback.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, header};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Maximum number of compression layers in one body.
const MAX_CODINGS: usize = 3;
/// Maximum size of an inner layer, as a multiple of the body's size. Compressed data barely compresses again, and decoding a
/// large layer takes time even if it yields nothing.
const MAX_INNER_GROWTH: usize = 8;
/// Bytes that are decompressed at a time.
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum number of characters of an unsupported coding that an error message shows.
const SHOWN_CHARS: usize = 32;
/// The base-2 logarithm of the largest zstd window: 8 MiB, as RFC 9659 sets for HTTP.
#[cfg(feature = "node")]
const ZSTD_WINDOW_LOG: u32 = 23;

/// Why a request's body can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// `Content-Encoding` names a coding that is not supported.
    #[error(
        "`Content-Encoding` {0:?} is not supported: use gzip, deflate or zstd, or send the body uncompressed"
    )]
    UnsupportedCoding(String),
    /// `Content-Encoding` names too many codings, or an inner layer is too large.
    #[error(
        "the body has more than {MAX_CODINGS} compression layers, or an inner layer is too large: compress the body only once"
    )]
    TooManyCodings,
    /// The body is truncated, damaged, or not compressed as its header says.
    #[error("the body is not valid {coding} ({cause}): check the body and its `Content-Encoding`")]
    #[non_exhaustive]
    Corrupt {
        /// The name of the coding.
        coding: &'static str,
        /// The error of the decoder.
        cause: String,
    },
    /// The body is not UTF-8 text.
    #[error(
        "the body is not UTF-8 text at byte {offset}: save it as UTF-8; if it is compressed, send `Content-Encoding`"
    )]
    #[non_exhaustive]
    NotText {
        /// The offset of the first invalid byte, after decompression.
        offset: usize,
    },
    /// The decoded body exceeds this limit, in bytes.
    #[error("the decoded body is larger than the limit of {0} bytes")]
    TooLarge(usize),
    /// The caller could not reserve more memory.
    #[error("too many large request bodies are in flight")]
    Overloaded,
}

/// Returns a JSON body as UTF-8 without compression or a byte order mark. A plain body is not copied.
///
/// `reserve` is called with the size of each newly decoded chunk, and returns whether there is memory for it.
///
/// # Errors
/// [`BodyError`].
pub fn decode_json_body(
    headers: &HeaderMap,
    mut body: Bytes,
    limit_bytes: usize,
    mut reserve: impl FnMut(usize) -> bool,
) -> Result<Bytes, BodyError> {
    // Some clients set the header on every request, also on those without a body.
    if body.is_empty() {
        return Ok(body);
    }
    let max_inner_bytes = body.len().saturating_mul(MAX_INNER_GROWTH).max(CHUNK_BYTES);
    for coding in declared_codings(headers)?.into_iter().rev() {
        if body.len() > max_inner_bytes {
            return Err(BodyError::TooManyCodings);
        }
        body = coding.decompress(&body, limit_bytes, &mut reserve)?;
    }
    str::from_utf8(&body).map_err(|error| BodyError::NotText { offset: error.valid_up_to() })?;
    Ok(body.slice_ref(body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&body)))
}

/// Returns the codings of `Content-Encoding`, in the order in which the sender applied them.
fn declared_codings(headers: &HeaderMap) -> Result<Vec<Coding>, BodyError> {
    let mut codings = Vec::new();
    for value in headers.get_all(header::CONTENT_ENCODING) {
        for name in String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase().split(',') {
            codings.push(match name.trim() {
                "" | "identity" => continue,
                "gzip" | "x-gzip" => Coding::Gzip,
                "deflate" => Coding::Deflate,
                "zstd" => Coding::Zstd,
                other => return Err(BodyError::UnsupportedCoding(other.chars().take(SHOWN_CHARS).collect())),
            });
        }
    }
    if codings.len() > MAX_CODINGS { Err(BodyError::TooManyCodings) } else { Ok(codings) }
}

#[derive(Clone, Copy)]
enum Coding {
    Gzip,
    Deflate,
    Zstd,
}

impl Coding {
    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
            Self::Zstd => "zstd",
        }
    }

    fn reader(self, body: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        match self {
            Self::Gzip => Ok(Box::new(MultiGzDecoder::new(body))),
            // HTTP's `deflate` is the zlib format (RFC 9110, section 8.4.1.2).
            Self::Deflate => Ok(Box::new(ZlibDecoder::new(body))),
            #[cfg(feature = "node")]
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(body)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG)?;
                Ok(Box::new(decoder))
            }
            #[cfg(not(feature = "node"))]
            Self::Zstd => Err(io::Error::other(
                "this program was built without the Cargo feature `data-node`, so it cannot decode zstd",
            )),
        }
    }

    fn decompress(
        self,
        body: &[u8],
        limit_bytes: usize,
        reserve: &mut dyn FnMut(usize) -> bool,
    ) -> Result<Bytes, BodyError> {
        let corrupt = |error: io::Error| BodyError::Corrupt { coding: self.name(), cause: error.to_string() };
        let mut reader = self.reader(body).map_err(corrupt)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut output = Vec::new();
        loop {
            let count = reader.read(&mut chunk).map_err(corrupt)?;
            if count == 0 {
                return Ok(output.into());
            }
            if output.len() + count > limit_bytes {
                return Err(BodyError::TooLarge(limit_bytes));
            }
            if !reserve(count) {
                return Err(BodyError::Overloaded);
            }
            output.extend_from_slice(&chunk[..count]);
        }
    }
}

#[cfg(test)]
mod tests;
