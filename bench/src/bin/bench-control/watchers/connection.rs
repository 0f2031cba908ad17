//! A connection with one or several watchers. It decodes no event: for every protocol, an event costs one read from the socket
//! and a search for the change's marker.

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::frames::{self, Frame};
use super::{Subject, marker};
use crate::load::grpc;

/// The free space in the buffer before a read, for each watcher. A read that leaves some of it spares the next system call.
const READ_BYTES: usize = 4 << 10;

/// Follows one watcher's events.
struct Watcher {
    /// Whether the server has responded to the request.
    is_open: bool,
    /// The number of changes that have arrived.
    changes: usize,
    /// The marker of the next change.
    marker: Vec<u8>,
    /// How many of its bytes the input so far ends with.
    matched: usize,
}

impl Watcher {
    fn new() -> Self {
        Self { is_open: false, changes: 0, marker: marker(0).into_bytes(), matched: 0 }
    }

    /// Consumes the next bytes of the response. Returns how many changes they complete.
    fn scan(&mut self, bytes: &[u8]) -> usize {
        let before = self.changes;
        for byte in bytes {
            // A marker's first byte occurs nowhere else in it, so a mismatch never needs to look back.
            let continues = *byte == self.marker[self.matched];
            self.matched = if continues { self.matched + 1 } else { usize::from(*byte == self.marker[0]) };
            if self.matched == self.marker.len() {
                self.changes += 1;
                (self.marker, self.matched) = (marker(self.changes).into_bytes(), 0);
            }
        }
        self.changes - before
    }
}

/// What one read from the socket brought.
pub(super) struct Received {
    /// The number of watchers that got their next change.
    pub(super) changes: usize,
    pub(super) bytes: usize,
}

pub(super) struct Connection {
    stream: TcpStream,
    is_http2: bool,
    /// The input that is not consumed yet.
    buffer: Vec<u8>,
    /// With HTTP/2, the watcher at index `n` has the stream `2 * n + 1`.
    watchers: Vec<Watcher>,
}

impl Connection {
    /// Connects, and waits until the server has accepted all `watchers`.
    pub(super) async fn open(addr: &str, subject: Subject, watchers: usize) -> Result<Self> {
        let mut stream = TcpStream::connect(addr).await.context("cannot connect")?;
        stream.set_nodelay(true)?;
        let (request, is_http2) = match subject {
            Subject::Control { from } if watchers == 1 => {
                (format!("GET /v1/watch?from={from} HTTP/1.1\r\nhost: {addr}\r\n\r\n").into_bytes(), false)
            }
            _ => (http2_requests(addr, subject, watchers), true),
        };
        stream.write_all(&request).await?;
        let watchers = (0..watchers).map(|_| Watcher::new()).collect();
        let mut connection = Self { stream, is_http2, buffer: Vec::new(), watchers };
        while !connection.watchers.iter().all(|watcher| watcher.is_open) {
            connection.receive().await?;
        }
        Ok(connection)
    }

    /// Reads from the socket once.
    ///
    /// # Errors
    /// If the server refuses or ends a watch.
    pub(super) async fn receive(&mut self) -> Result<Received> {
        self.buffer.reserve(READ_BYTES * self.watchers.len());
        let bytes = self.stream.read_buf(&mut self.buffer).await?;
        ensure!(bytes > 0, "the server closed the connection of a watcher");
        let changes = if self.is_http2 { self.consume_frames().await? } else { self.consume_http1()? };
        Ok(Received { changes, bytes })
    }

    fn consume_http1(&mut self) -> Result<usize> {
        const OK: &[u8] = b"HTTP/1.1 200";
        let watcher = &mut self.watchers[0];
        if !watcher.is_open {
            if self.buffer.len() < OK.len() {
                return Ok(0);
            }
            ensure!(
                self.buffer.starts_with(OK),
                "a watch was refused: {}",
                String::from_utf8_lossy(&self.buffer)
            );
            watcher.is_open = true;
        }
        // The server sends each event as one chunk, so no chunk header interrupts a marker.
        let changes = watcher.scan(&self.buffer);
        self.buffer.clear();
        Ok(changes)
    }

    async fn consume_frames(&mut self) -> Result<usize> {
        let (mut rest, mut changes, mut replies) = (self.buffer.as_slice(), 0, Vec::new());
        while let Some((frame, after)) = Frame::parse(rest) {
            rest = after;
            match frame.kind {
                frames::DATA | frames::HEADERS if frame.flags & frames::END_STREAM == 0 => {
                    let watcher = self.watchers.get_mut(frame.stream as usize / 2);
                    let watcher = watcher.context("the server sent a frame on an unknown stream")?;
                    // etcd sends its headers only after it has registered the watcher.
                    watcher.is_open = true;
                    changes += watcher.scan(frame.payload);
                }
                frames::DATA | frames::HEADERS | frames::RST_STREAM | frames::GOAWAY => {
                    bail!(
                        "the server ended a watch (frame type {}): {}",
                        frame.kind,
                        frame.payload.escape_ascii()
                    )
                }
                frames::SETTINGS if frame.flags & frames::ACK == 0 => {
                    Frame { flags: frames::ACK, payload: &[], ..frame }.write(&mut replies);
                }
                frames::PING if frame.flags & frames::ACK == 0 => {
                    Frame { flags: frames::ACK, ..frame }.write(&mut replies);
                }
                _ => {}
            }
        }
        let consumed = self.buffer.len() - rest.len();
        self.buffer.drain(..consumed);
        self.stream.write_all(&replies).await?;
        Ok(changes)
    }
}

/// Encodes the start of an HTTP/2 connection, with a stream for each watcher.
fn http2_requests(addr: &str, subject: Subject, watchers: usize) -> Vec<u8> {
    let (method, path, message) = match subject {
        Subject::Control { from } => ("GET", format!("/v1/watch?from={from}"), None),
        Subject::Etcd => ("POST", grpc::WATCH.to_owned(), Some(grpc::framed(&grpc::watch(super::ETCD_KEY)))),
    };
    let mut headers = vec![(":method", method), (":scheme", "http"), (":authority", addr), (":path", &path)];
    if message.is_some() {
        headers.extend([("content-type", "application/grpc"), ("te", "trailers")]);
    }
    let mut bytes = Vec::new();
    frames::write_preface(&mut bytes);
    for stream in (1..).step_by(2).take(watchers) {
        frames::write_request(&mut bytes, stream, &headers, message.as_deref());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_is_found_across_reads_and_counted_once() {
        let input = format!("W{0}, {0}, {1}", marker(0), marker(1));
        for split in 0..input.len() {
            let (mut watcher, (first, second)) = (Watcher::new(), input.as_bytes().split_at(split));
            assert_eq!(watcher.scan(first) + watcher.scan(second), 2, "split at {split}");
        }
    }

    #[test]
    fn change_after_a_missed_one_is_not_counted() {
        assert_eq!(Watcher::new().scan(marker(1).as_bytes()), 0);
    }
}
