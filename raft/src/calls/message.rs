//! The wire format of a stream that multiplexes RPCs between two control nodes. Each message has a type (one byte), a call number
//! (eight bytes, little-endian) and a body.
//!
//! A message from the caller is a ping or an RPC request. A message to the caller is one of these:
//! - a pong;
//! - a part of an RPC's response, with more parts to follow;
//! - the last part of an RPC's response;
//! - a refusal of an RPC, as JSON.
//!
//! The caller assigns call numbers, starting at 1. Pings and pongs don't use the number.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::transport::{Refusal, RpcKind};

const HEADER_BYTES: usize = 9;
/// Responses are split into parts of this size, so that a large one doesn't block small ones.
pub(super) const PART_BYTES: usize = 32 << 10;

const PING: u8 = 0;
const APP: u8 = 1;
const READ_INDEX: u8 = 2;
const APPEND: u8 = 3;

const PONG: u8 = 0;
const PART: u8 = 1;
const LAST: u8 = 2;
const REFUSED: u8 = 3;

/// A message from the side that opened the stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    Ping,
    /// An RPC. `kind` is `None` if only a newer build knows it.
    Call {
        number: u64,
        kind: Option<RpcKind>,
        body: Bytes,
    },
}

/// A message from the side that accepted the stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Response {
    Pong,
    Part { number: u64, part: Bytes },
    Last { number: u64, part: Bytes },
    Refused { number: u64, refusal: Refusal },
}

fn message(what: u8, number: u64, rest: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + rest.len());
    out.put_u8(what);
    out.put_u64_le(number);
    out.put_slice(rest);
    out.freeze()
}

fn take_header(message: &mut Bytes) -> Option<(u8, u64)> {
    (message.len() >= HEADER_BYTES).then(|| (message.get_u8(), message.get_u64_le()))
}

pub(super) fn ping() -> Bytes {
    message(PING, 0, b"")
}

/// Returns the wire code of this kind, or `None` if multiplexed streams don't carry it.
fn code(kind: RpcKind) -> Option<u8> {
    match kind {
        RpcKind::App => Some(APP),
        RpcKind::ReadIndex => Some(READ_INDEX),
        RpcKind::Append => Some(APPEND),
        RpcKind::Hello
        | RpcKind::Promise
        | RpcKind::Release
        | RpcKind::Join
        | RpcKind::AppendStream
        | RpcKind::Vote
        | RpcKind::PreVote
        | RpcKind::Snapshot
        | RpcKind::TransferLeader
        | RpcKind::AppStream
        | RpcKind::UrgentStream => None,
    }
}

pub(super) fn encode_request(kind: RpcKind, number: u64, body: &[u8]) -> Option<Bytes> {
    Some(message(code(kind)?, number, body))
}

pub(super) fn decode_request(mut message: Bytes) -> Option<Request> {
    let (what, number) = take_header(&mut message)?;
    let kind = match what {
        PING => return Some(Request::Ping),
        APP => Some(RpcKind::App),
        READ_INDEX => Some(RpcKind::ReadIndex),
        APPEND => Some(RpcKind::Append),
        _ => None,
    };
    Some(Request::Call { number, kind, body: message })
}

pub(super) fn encode_response(response: &Response) -> Bytes {
    match response {
        Response::Pong => message(PONG, 0, b""),
        Response::Part { number, part } => message(PART, *number, part),
        Response::Last { number, part } => message(LAST, *number, part),
        Response::Refused { number, refusal } => {
            // The caller can't parse an empty body, and treats it as no response.
            message(REFUSED, *number, &serde_json::to_vec(refusal).unwrap_or_default())
        }
    }
}

pub(super) fn decode_response(mut message: Bytes) -> Option<Response> {
    let (what, number) = take_header(&mut message)?;
    match what {
        PONG => Some(Response::Pong),
        PART => Some(Response::Part { number, part: message }),
        LAST => Some(Response::Last { number, part: message }),
        REFUSED => Some(Response::Refused { number, refusal: serde_json::from_slice(&message).ok()? }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_format_is_stable() {
        assert_eq!(
            encode_request(RpcKind::App, 0x0102, b"x").unwrap(),
            &[1, 2, 1, 0, 0, 0, 0, 0, 0, b'x'][..]
        );
        assert_eq!(encode_request(RpcKind::ReadIndex, 1, b"").unwrap(), &[2, 1, 0, 0, 0, 0, 0, 0, 0][..]);
        assert_eq!(encode_request(RpcKind::Append, 1, b"").unwrap(), &[3, 1, 0, 0, 0, 0, 0, 0, 0][..]);
        assert_eq!(ping(), &[0; 9][..]);
        assert_eq!(encode_request(RpcKind::Vote, 1, b""), None);
        let refused = Response::Refused { number: 3, refusal: Refusal::WrongNode };
        let bytes = [&[3, 3, 0, 0, 0, 0, 0, 0, 0][..], br#"{"code":"wrong_node"}"#].concat();
        assert_eq!(encode_response(&refused), &bytes[..]);
        for (what, code) in [
            (Response::Pong, 0),
            (Response::Part { number: 0, part: Bytes::new() }, 1),
            (Response::Last { number: 0, part: Bytes::new() }, 2),
        ] {
            assert_eq!(encode_response(&what), &[code, 0, 0, 0, 0, 0, 0, 0, 0][..]);
        }
    }

    #[test]
    fn messages_round_trip_and_malformed_ones_are_rejected() {
        let encoded = encode_request(RpcKind::App, 7, b"body").unwrap();
        let body = Bytes::from_static(b"body");
        let call = Request::Call { number: 7, kind: Some(RpcKind::App), body: body.clone() };
        assert_eq!(decode_request(encoded), Some(call));
        assert_eq!(decode_request(ping()), Some(Request::Ping));
        let newer = message(9, 7, b"body");
        assert_eq!(
            decode_request(newer.clone()),
            Some(Request::Call { number: 7, kind: None, body: body.clone() })
        );
        assert_eq!(decode_response(newer), None);
        assert_eq!(decode_request(Bytes::from_static(&[1; 8])), None);
        for message in [
            Response::Pong,
            Response::Part { number: 7, part: body.clone() },
            Response::Last { number: 7, part: body },
            Response::Refused { number: 7, refusal: Refusal::Unable("why".to_owned()) },
        ] {
            assert_eq!(decode_response(encode_response(&message)), Some(message));
        }
    }
}
