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

/// A response.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The headers, in lower case.
    pub head: String,
    /// The raw body.
    pub body: Vec<u8>,
}

impl Response {
    /// A header's text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
    }

    /// Parses the body. Returns null if it is not JSON.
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
    /// If the connection is refused.
    pub async fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sends these bytes and nothing else.
    ///
    /// # Errors
    /// If the connection is closed.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes).await
    }

    /// Sends a request whose response has a `Content-Length`.
    ///
    /// # Errors
    /// If the connection breaks.
    pub async fn request(&mut self, method: &str, path: &str, body: &str) -> io::Result<Response> {
        let len = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nhost: node\r\ncontent-length: {len}\r\n\r\n");
        self.send((head + body).as_bytes()).await?;
        let (status, head) = self.head().await?;
        let mut response = Response { status, head, body: Vec::new() };
        let len = response.header("content-length").and_then(|len| len.parse().ok());
        response.body = vec![0; len.ok_or_else(|| broken("a response without a length"))?];
        self.stream.read_exact(&mut response.body).await?;
        Ok(response)
    }

    /// Requests a stream, and reads it to its end.
    ///
    /// # Errors
    /// If the request is rejected, or the connection breaks.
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
