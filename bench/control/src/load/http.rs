//! A minimal HTTP/1.1 client on a persistent connection.

use anyhow::{Context, Result, anyhow};
use ruvector_cluster_security::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Failure;

/// Answers are a shard's row, or a node's; a longer one grows the buffer.
const ANSWER_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 32;

pub(super) struct Connection {
    stream: Stream,
    answer: Vec<u8>,
}

impl Connection {
    pub(super) async fn open(addr: &str) -> Result<Self> {
        let stream = TcpStream::connect(addr).await.context("can't connect")?;
        stream.set_nodelay(true)?;
        Ok(Self::over(Stream::Left(stream)))
    }

    pub(super) fn over(stream: Stream) -> Self {
        Self { stream, answer: Vec::with_capacity(ANSWER_BYTES) }
    }

    /// Sends a whole request, and reads its answer.
    pub(super) async fn ask(&mut self, request: &[u8]) -> Result<(), Failure> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        self.answer.clear();
        loop {
            if self.stream.read_buf(&mut self.answer).await? == 0 {
                return Err(anyhow!("the connection was closed without an answer").into());
            }
            match status_of_whole(&self.answer)? {
                None => {}
                Some(200..=299) => return Ok(()),
                Some(_) => return Err(Failure::Refused(String::from_utf8_lossy(&self.answer).into_owned())),
            }
        }
    }
}

/// The status of an answer that is there to its end.
fn status_of_whole(answer: &[u8]) -> Result<Option<u16>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_bytes) = head.parse(answer)? else { return Ok(None) };
    let length = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.context("an answer without its length")?;
    let body_bytes: usize = std::str::from_utf8(length.value)?.parse().context("no length")?;
    Ok(head.code.filter(|_| answer.len() >= head_bytes + body_bytes))
}
