//! A minimal HTTP/1.1 client on a persistent connection.

use anyhow::{Context, Result, anyhow};
use ruvector_cluster_security::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Failure;

/// The initial buffer size, enough for the response about one shard or node. A longer response grows the buffer.
const RESPONSE_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 32;

pub(super) struct Connection {
    stream: Stream,
    response: Vec<u8>,
}

impl Connection {
    pub(super) async fn open(addr: &str) -> Result<Self> {
        let stream = TcpStream::connect(addr).await.context("cannot connect")?;
        stream.set_nodelay(true)?;
        Ok(Self::over(Stream::Left(stream)))
    }

    pub(super) fn over(stream: Stream) -> Self {
        Self { stream, response: Vec::with_capacity(RESPONSE_BYTES) }
    }

    /// Sends an encoded request and reads the whole response.
    pub(super) async fn call(&mut self, request: &[u8]) -> Result<(), Failure> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        self.response.clear();
        loop {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err(
                    anyhow!("the server closed the connection before the response was complete").into()
                );
            }
            match status_if_complete(&self.response)? {
                None => {}
                Some(200..=299) => return Ok(()),
                Some(_) => {
                    return Err(Failure::Refused(String::from_utf8_lossy(&self.response).into_owned()));
                }
            }
        }
    }
}

/// Returns the status of a response, or `None` if the response is still incomplete.
fn status_if_complete(response: &[u8]) -> Result<Option<u16>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_bytes) = head.parse(response)? else { return Ok(None) };
    let length = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.context("the response has no Content-Length")?;
    let body_bytes: usize =
        std::str::from_utf8(length.value)?.parse().context("the response has an invalid Content-Length")?;
    Ok(head.code.filter(|_| response.len() >= head_bytes + body_bytes))
}
