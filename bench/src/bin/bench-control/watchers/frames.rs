//! The few HTTP/2 frames (RFC 9113) that a watcher needs.
//!
//! An HTTP/2 library would cost the client several times more per event than HTTP/1.1 does, on cores that it shares with the
//! servers. A watcher sends one request and never decodes a header, so it needs no library.

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// A flag of `DATA` and `HEADERS`.
pub(super) const END_STREAM: u8 = 1;
/// A flag of `SETTINGS` and `PING`.
pub(super) const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const HEAD_BYTES: usize = 9;
const SETTINGS_INITIAL_WINDOW_SIZE: u16 = 4;
/// The flow-control window of the connection and of each stream. No measurement uses it up, so it is never renewed.
const WINDOW_BYTES: u32 = 1 << 30;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Splits the first frame off `bytes`. Returns `None` if it is incomplete.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&[l0, l1, l2, kind, flags, s0, s1, s2, s3], rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let (payload, rest) = rest.split_at_checked(u32::from_be_bytes([0, l0, l1, l2]) as usize)?;
        Some((Self { kind, flags, stream: u32::from_be_bytes([s0, s1, s2, s3]), payload }, rest))
    }

    pub(super) fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&(self.payload.len() as u32).to_be_bytes()[1..]);
        into.extend_from_slice(&[self.kind, self.flags]);
        into.extend_from_slice(&self.stream.to_be_bytes());
        into.extend_from_slice(self.payload);
    }
}

/// Writes what a client sends first on a connection.
pub(super) fn write_preface(into: &mut Vec<u8>) {
    into.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    let window = WINDOW_BYTES.to_be_bytes();
    let setting = [&SETTINGS_INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window].concat();
    Frame { kind: SETTINGS, flags: 0, stream: 0, payload: &setting }.write(into);
    Frame { kind: WINDOW_UPDATE, flags: 0, stream: 0, payload: &window }.write(into);
}

/// Writes a request. One with a `message` leaves its stream open, as a streaming gRPC call does.
///
/// # Panics
/// If a header's name or value has 127 bytes or more.
pub(super) fn write_request(
    into: &mut Vec<u8>,
    stream: u32,
    headers: &[(&str, &str)],
    message: Option<&[u8]>,
) {
    let mut block = Vec::new();
    for (name, value) in headers {
        // A literal field without indexing or Huffman coding (RFC 7541, section 6.2.2).
        block.push(0);
        for text in [name, value] {
            assert!(text.len() < 127, "the length of {text} needs more than one byte");
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
    let flags = if message.is_some() { END_HEADERS } else { END_HEADERS | END_STREAM };
    Frame { kind: HEADERS, flags, stream, payload: &block }.write(into);
    if let Some(payload) = message {
        Frame { kind: DATA, flags: 0, stream, payload }.write(into);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_parsed_only_when_complete() {
        let frame = Frame { kind: DATA, flags: END_STREAM, stream: 259, payload: &[7; 300] };
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        assert_eq!(bytes[..HEAD_BYTES], [0, 1, 44, 0, 1, 0, 0, 1, 3]);
        assert!((0..bytes.len()).all(|length| Frame::parse(&bytes[..length]).is_none()));
        bytes.push(9);
        assert_eq!(Frame::parse(&bytes), Some((frame, &[9][..])));
    }
}
