//! A minimal gRPC client over HTTP/2, for the two etcd requests that are measured.
//!
//! The etcd-client crate would require `protoc` of everyone who builds the workspace. Encoding two messages directly does not.
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md> specifies the protocol, etcd's `rpc.proto` the messages.

use std::future::poll_fn;

use anyhow::{Context, Result};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, Request};
use tokio::net::TcpStream;

use super::Failure;

/// `Put` of etcd's key-value service.
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
/// `Range` of etcd's key-value service.
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";

/// The HTTP/2 flow-control window. Responses are read immediately, so it is large enough never to block the server.
const WINDOW_BYTES: u32 = 1 << 20;

/// Writes a `PutRequest`.
pub(crate) fn write_put(into: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    write_bytes(into, 1, key);
    write_bytes(into, 2, value);
}

/// Writes a `RangeRequest` of one key.
pub(crate) fn write_range(into: &mut Vec<u8>, key: &[u8], is_serializable: bool) {
    write_bytes(into, 1, key);
    // Field 7 is a varint. Protobuf omits a false value.
    if is_serializable {
        into.extend_from_slice(&[7 << 3, 1]);
    }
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

/// One client's handle to a connection, which other clients may share.
#[derive(Clone)]
pub(super) struct Connection {
    sender: SendRequest<Bytes>,
    head: Request<()>,
}

impl Connection {
    pub(super) async fn open(addr: &str, method: &str) -> Result<Self> {
        let stream = TcpStream::connect(addr).await.context("cannot connect")?;
        stream.set_nodelay(true)?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = settings.handshake(stream).await.context("the HTTP/2 handshake failed")?;
        // A connection error also reaches the pending requests, so it can be ignored here.
        tokio::spawn(async { connection.await.ok() });
        let head = Request::post(format!("http://{addr}{method}"))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(())?;
        Ok(Self { sender, head })
    }

    /// Sends a message and reads the whole response.
    pub(super) async fn call(&mut self, message: &[u8]) -> Result<(), Failure> {
        // The gRPC frame header is a compression flag (one byte) and the message length (four bytes).
        let mut framed = BytesMut::with_capacity(5 + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put_slice(message);
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut body) = self.sender.send_request(self.head.clone(), false)?;
        body.send_data(framed.freeze(), true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(data) = body.data().await {
            let length = data?.len();
            body.flow_control().release_capacity(length)?;
        }
        // A trailers-only response carries its status in the headers.
        let trailers = body.trailers().await?;
        check(trailers.as_ref().unwrap_or(&head.headers))
    }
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
        let mut put = Vec::new();
        write_put(&mut put, b"k", &[b'v'; 300]);
        assert_eq!(put[..6], [0x0a, 1, b'k', 0x12, 0xac, 0x02]);
        assert_eq!(put.len(), 6 + 300);
        let mut range = Vec::new();
        write_range(&mut range, b"k", true);
        assert_eq!(range, [0x0a, 1, b'k', 0x38, 1]);
    }
}
