//! Decodes the JSON body of a request to plain UTF-8. Control nodes and data nodes share this code.
//!
//! A body may be compressed with gzip, deflate or zstd, or with several of them in layers. Its text may be UTF-8, UTF-16 or
//! UTF-32, with or without a byte order mark. gzip and zstd are recognized by their first bytes, even without a
//! `Content-Encoding` header. That is unambiguous, because no JSON text begins with those bytes.
//!
//! Invariant: no decoding step produces more bytes than the limit that the caller sets. All decoded output is counted against the
//! caller's memory budget, through a callback.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, header};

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
    /// The body is not valid Unicode text.
    #[error("the body is not JSON: it is not valid {charset} at byte {offset}; save it as UTF-8")]
    #[non_exhaustive]
    NotText {
        /// The character encoding that the body begins in.
        charset: &'static str,
        /// The offset of the first invalid byte, after decompression and the byte order mark.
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
    body: Bytes,
    limit_bytes: usize,
    mut reserve: impl FnMut(usize) -> bool,
) -> Result<Bytes, BodyError> {
    // Some clients set the header on every request, also on those without a body.
    if body.is_empty() {
        return Ok(body);
    }
    let is_plain_json =
        |body: &[u8]| body.trim_ascii_start().starts_with(b"{") && std::str::from_utf8(body).is_ok();
    let body = match decompress(headers, body.clone(), limit_bytes, &mut reserve) {
        Ok(decompressed) => decompressed,
        Err(error @ (BodyError::TooLarge(_) | BodyError::Overloaded)) => return Err(error),
        // Released versions ignore the header, and a proxy may decompress a body without removing it.
        Err(_) if is_plain_json(&body) => body,
        Err(error) => return Err(error),
    };
    let (charset, mark_bytes) = Charset::detect(&body);
    charset.transcode(body.slice(mark_bytes..), Output::new(limit_bytes, &mut reserve))
}

/// Removes all compression layers.
fn decompress(
    headers: &HeaderMap,
    mut body: Bytes,
    limit_bytes: usize,
    reserve: &mut dyn FnMut(usize) -> bool,
) -> Result<Bytes, BodyError> {
    let mut codings = declared_codings(headers)?;
    if codings.is_empty() {
        codings.extend(Coding::detect(&body));
    }
    let max_inner_bytes = body.len().saturating_mul(MAX_INNER_GROWTH).max(CHUNK_BYTES);
    for coding in codings.into_iter().rev() {
        if body.len() > max_inner_bytes {
            return Err(BodyError::TooManyCodings);
        }
        body = coding.decompress(&body, Output::new(limit_bytes, &mut *reserve))?;
    }
    Ok(body)
}

/// Whether [`decode_json_body`] only has to check this body, which is quick.
pub fn is_plain(headers: &HeaderMap, body: &[u8]) -> bool {
    !headers.contains_key(header::CONTENT_ENCODING)
        && Coding::detect(body).is_none()
        && Charset::detect(body).0 == Charset::Utf8
}

/// Returns the codings of `Content-Encoding`, in the order in which the sender applied them.
fn declared_codings(headers: &HeaderMap) -> Result<Vec<Coding>, BodyError> {
    let mut codings = Vec::new();
    for value in headers.get_all(header::CONTENT_ENCODING) {
        for name in String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase().split(',') {
            codings.push(match name.trim() {
                // Some clients put the charset here, and released versions ignore it.
                "" | "identity" | "none" | "utf-8" | "utf8" => continue,
                "gzip" | "x-gzip" => Coding::Gzip,
                "deflate" => Coding::Deflate,
                "zstd" => Coding::Zstd,
                other => return Err(BodyError::UnsupportedCoding(other.chars().take(SHOWN_CHARS).collect())),
            });
        }
    }
    if codings.len() > MAX_CODINGS { Err(BodyError::TooManyCodings) } else { Ok(codings) }
}

/// The output of one decoding step.
struct Output<'a> {
    bytes: Vec<u8>,
    limit_bytes: usize,
    reserve: &'a mut dyn FnMut(usize) -> bool,
}

impl<'a> Output<'a> {
    fn new(limit_bytes: usize, reserve: &'a mut dyn FnMut(usize) -> bool) -> Self {
        Self { bytes: Vec::new(), limit_bytes, reserve }
    }

    fn push(&mut self, chunk: &[u8]) -> Result<(), BodyError> {
        if self.bytes.len() + chunk.len() > self.limit_bytes {
            return Err(BodyError::TooLarge(self.limit_bytes));
        }
        if !(self.reserve)(chunk.len()) {
            return Err(BodyError::Overloaded);
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Coding {
    Gzip,
    Deflate,
    Zstd,
}

impl Coding {
    fn detect(body: &[u8]) -> Option<Self> {
        match body {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Self::Zstd),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
            Self::Zstd => "zstd",
        }
    }

    fn reader(self, body: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        // RFC 9110 asks for the zlib header of RFC 1950, which some clients leave out.
        let is_zlib =
            matches!(*body, [a, b, ..] if a & 0x0f == 8 && u16::from_be_bytes([a, b]).is_multiple_of(31));
        match self {
            Self::Gzip => Ok(Box::new(MultiGzDecoder::new(body))),
            Self::Deflate if is_zlib => Ok(Box::new(ZlibDecoder::new(body))),
            Self::Deflate => Ok(Box::new(DeflateDecoder::new(body))),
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

    fn decompress(self, body: &[u8], mut output: Output<'_>) -> Result<Bytes, BodyError> {
        let corrupt = |error: io::Error| BodyError::Corrupt { coding: self.name(), cause: error.to_string() };
        let (mut reader, mut chunk) = (self.reader(body).map_err(corrupt)?, vec![0; CHUNK_BYTES]);
        loop {
            match reader.read(&mut chunk).map_err(corrupt)? {
                0 => return Ok(output.bytes.into()),
                count => output.push(&chunk[..count])?,
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Charset {
    Utf8,
    Utf16Le,
    Utf16Be,
    Utf32Le,
    Utf32Be,
}

impl Charset {
    /// Returns the charset and the length of its byte order mark. Without a mark the zeros of the first character show the
    /// charset, since JSON begins with ASCII (RFC 4627, section 3).
    fn detect(body: &[u8]) -> (Self, usize) {
        match body {
            [0xef, 0xbb, 0xbf, ..] => (Self::Utf8, 3),
            [0xff, 0xfe, 0, 0, ..] => (Self::Utf32Le, 4),
            [0, 0, 0xfe, 0xff, ..] => (Self::Utf32Be, 4),
            [0xff, 0xfe, ..] => (Self::Utf16Le, 2),
            [0xfe, 0xff, ..] => (Self::Utf16Be, 2),
            [1..0x80, 0, 0, 0, ..] => (Self::Utf32Le, 0),
            [0, 0, 0, 1..0x80, ..] => (Self::Utf32Be, 0),
            [1..0x80, 0, ..] => (Self::Utf16Le, 0),
            [0, 1..0x80, ..] => (Self::Utf16Be, 0),
            _ => (Self::Utf8, 0),
        }
    }

    fn transcode(self, body: Bytes, output: Output<'_>) -> Result<Bytes, BodyError> {
        match self {
            Self::Utf8 => match std::str::from_utf8(&body) {
                Ok(_) => Ok(body),
                Err(error) => Err(BodyError::NotText { charset: "UTF-8", offset: error.valid_up_to() }),
            },
            Self::Utf16Le => from_utf16(&body, u16::from_le_bytes, output),
            Self::Utf16Be => from_utf16(&body, u16::from_be_bytes, output),
            Self::Utf32Le => from_utf32(&body, u32::from_le_bytes, output),
            Self::Utf32Be => from_utf32(&body, u32::from_be_bytes, output),
        }
    }
}

fn from_utf16(body: &[u8], unit: fn([u8; 2]) -> u16, output: Output<'_>) -> Result<Bytes, BodyError> {
    let (units, rest) = body.as_chunks();
    let chars = char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok);
    collect_text(chars.chain(rest.first().map(|_| None)), "UTF-16", |c| 2 * c.len_utf16(), output)
}

fn from_utf32(body: &[u8], unit: fn([u8; 4]) -> u32, output: Output<'_>) -> Result<Bytes, BodyError> {
    let (units, rest) = body.as_chunks();
    let chars = units.iter().copied().map(unit).map(char::from_u32);
    collect_text(chars.chain(rest.first().map(|_| None)), "UTF-32", |_| 4, output)
}

/// Encodes `chars` as UTF-8; `None` stands for an invalid one. `source_bytes` is the size of a character in `charset`.
fn collect_text(
    chars: impl Iterator<Item = Option<char>>,
    charset: &'static str,
    source_bytes: fn(char) -> usize,
    mut output: Output<'_>,
) -> Result<Bytes, BodyError> {
    let (mut chunk, mut offset) = (String::new(), 0);
    for next in chars {
        let next = next.ok_or(BodyError::NotText { charset, offset })?;
        offset += source_bytes(next);
        chunk.push(next);
        if chunk.len() >= CHUNK_BYTES {
            output.push(chunk.as_bytes())?;
            chunk.clear();
        }
    }
    output.push(chunk.as_bytes())?;
    Ok(output.bytes.into())
}

#[cfg(test)]
mod tests;
