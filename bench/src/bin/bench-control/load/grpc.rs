//! A minimal gRPC client over HTTP/2, for the three etcd requests that are measured.
//!
//! The etcd-client crate would require `protoc` of everyone who builds the workspace. Encoding three messages directly does not.
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md> specifies the protocol, etcd's `rpc.proto` the messages.

use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method};

use super::{Failure, http2};

/// `Put` of etcd's key-value service.
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
/// `Range` of etcd's key-value service.
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
/// `Watch` of etcd's watch service.
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Encodes a `PutRequest`.
pub(crate) fn put(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(key.len() + value.len() + 8);
    write_bytes(&mut message, 1, key);
    write_bytes(&mut message, 2, value);
    message
}

/// Encodes a `RangeRequest` of one key.
pub(crate) fn range(key: &[u8], is_serializable: bool) -> Vec<u8> {
    let mut message = Vec::with_capacity(key.len() + 8);
    write_bytes(&mut message, 1, key);
    // Field 7 is a varint. Protobuf omits a false value.
    if is_serializable {
        message.extend_from_slice(&[7 << 3, 1]);
    }
    message
}

/// Encodes a `WatchRequest` with a `WatchCreateRequest` for one key.
pub(crate) fn watch(key: &[u8]) -> Vec<u8> {
    let (mut create, mut message) = (Vec::new(), Vec::new());
    write_bytes(&mut create, 1, key);
    write_bytes(&mut message, 1, &create);
    message
}

/// Writes a length-delimited field: the tag, the length as a varint, then the bytes.
fn write_bytes(into: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    into.push(field << 3 | 2);
    let mut length = bytes.len();
    while length >= 0x80 {
        into.push(length as u8 | 0x80);
        length >>= 7;
    }
    into.push(length as u8);
    into.extend_from_slice(bytes);
}

/// Prepends gRPC's header to a message: a compression flag (one byte) and the length (four bytes).
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// Sends a message and reads the whole response.
pub(super) async fn call(
    connection: &mut http2::Connection,
    method: &str,
    message: &[u8],
) -> Result<(), Failure> {
    let head = connection
        .head(Method::POST, method.to_owned())?
        .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
        .header(TE, HeaderValue::from_static("trailers"));
    let (response, trailers) = connection.exchange(head, framed(message).into()).await?;
    // A trailers-only response carries its status in the headers.
    check(trailers.as_ref().unwrap_or(&response.headers))
}

fn check(headers: &HeaderMap) -> Result<(), Failure> {
    match headers.get("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        _ => Err(Failure::Refused(format!("{headers:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_protobuf_encoding() {
        let put = put(b"k", &[b'v'; 300]);
        assert_eq!(put[..6], [0x0a, 1, b'k', 0x12, 0xac, 0x02]);
        assert_eq!(put.len(), 6 + 300);
        assert_eq!(range(b"k", true), [0x0a, 1, b'k', 0x38, 1]);
        assert_eq!(framed(&watch(b"k")), [0, 0, 0, 0, 5, 0x0a, 3, 0x0a, 1, b'k']);
    }
}
