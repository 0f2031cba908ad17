//! One HTTP/1.1 connection without a client library. The test decides when it opens and closes, and each request is cheap.

use std::io;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A connection to one node.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<TcpStream>,
}

/// What was answered.
#[derive(Debug)]
pub struct Response {
    /// HTTP's.
    pub status: u16,
    /// The headers, in small letters.
    pub head: String,
    /// As it came.
    pub body: Vec<u8>,
}

impl Response {
    /// A header's text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
    }

    /// The body; null where it is no JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

fn broken(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
}

impl Connection {
    /// Connects to `addr` (`host:port`).
    ///
    /// # Errors
    /// When nobody listens.
    pub async fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends these bytes and nothing else.
    ///
    /// # Errors
    /// When it is closed.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes).await
    }

    /// One request whose answer has a length.
    ///
    /// # Errors
    /// When the connection breaks.
    pub async fn ask(&mut self, method: &str, path: &str, body: &str) -> io::Result<Response> {
        let len = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nhost: node\r\ncontent-length: {len}\r\n\r\n");
        self.send((head + body).as_bytes()).await?;
        let (status, head) = self.head().await?;
        let mut told = Response { status, head, body: Vec::new() };
        let len = told.header("content-length").and_then(|len| len.parse().ok());
        told.body = vec![0; len.ok_or_else(|| broken("an answer without a length"))?];
        self.stream.read_exact(&mut told.body).await?;
        Ok(told)
    }

    /// Asks for a stream, and reads until it ends.
    ///
    /// # Errors
    /// When it is refused, or the connection breaks.
    pub async fn follow(&mut self, path: &str) -> io::Result<u64> {
        self.send(format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n").as_bytes()).await?;
        let (status, _) = self.head().await?;
        if status != 200 {
            return Err(broken("no stream"));
        }
        let (mut piece, mut read) = (vec![0; 64 << 10], 0);
        loop {
            match self.stream.read(&mut piece).await? {
                0 => return Ok(read),
                len => read += len as u64,
            }
        }
    }

    async fn head(&mut self) -> io::Result<(u16, String)> {
        let (mut status, mut head, mut line) = (None, String::new(), String::new());
        loop {
            line.clear();
            if self.stream.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match status {
                None => status = line.split(' ').nth(1).and_then(|code| code.parse().ok()),
                Some(status) if line.trim().is_empty() => return Ok((status, head)),
                Some(_) => head.push_str(&line.to_lowercase()),
            }
            status.ok_or_else(|| broken("no status line"))?;
        }
    }
}
