//! A minimal HTTP/1.1 client on a persistent connection.

use anyhow::{Context, Result, anyhow};
use ruvector_cluster_security::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Failure, HttpRequest};

/// The initial buffer size, enough for the response about one shard or node. A longer response grows the buffer.
const RESPONSE_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 32;

pub(super) struct Connection {
    stream: Stream,
    request: Vec<u8>,
    response: Vec<u8>,
}

impl Connection {
    pub(super) async fn open(addr: &str) -> Result<Self> {
        let stream = TcpStream::connect(addr).await.context("cannot connect")?;
        stream.set_nodelay(true)?;
        Ok(Self::over(Stream::Left(stream)))
    }

    pub(super) fn over(stream: Stream) -> Self {
        Self { stream, request: Vec::new(), response: Vec::with_capacity(RESPONSE_BYTES) }
    }

    /// Sends a request, with a bearer token if there is one, and reads the whole response.
    pub(super) async fn call(&mut self, request: &HttpRequest, token: Option<&str>) -> Result<(), Failure> {
        self.request.clear();
        encode(&mut self.request, request, token);
        self.stream.write_all(&self.request).await?;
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

fn encode(into: &mut Vec<u8>, request: &HttpRequest, token: Option<&str>) {
    let mut write = |parts: &[&str]| parts.iter().for_each(|part| into.extend_from_slice(part.as_bytes()));
    write(&[request.method.as_str(), " ", &request.path, " HTTP/1.1\r\nhost: localhost\r\n"]);
    if let Some(token) = token {
        write(&["authorization: Bearer ", token, "\r\n"]);
    }
    if !request.body.is_empty() {
        write(&[
            "content-type: application/json\r\ncontent-length: ",
            &request.body.len().to_string(),
            "\r\n",
        ]);
    }
    write(&["\r\n", &request.body]);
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
