//! Answers liveness and readiness probes while a data node is starting. During that time, the node waits to join the cluster or
//! opens its copies.
//!
//! Only plaintext `/livez` and `/readyz` requests are answered. Every other connection stays unread until the node's main HTTP
//! server starts, as if the connection were still in the kernel's listen backlog. Rejecting those connections would mislead the
//! callers. A client would conclude that the node has no TLS, and another data node would conclude that a write it had sent to
//! this node was lost.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::pin::pin;
use std::time::Duration;

use tokio::net::TcpListener;

/// The maximum number of waiting connections. Beyond it the oldest is closed, so that probes still get through.
const MAX_WAITING: usize = 512;
/// The maximum size of a probe's request line and headers.
const HEAD_BYTES: usize = 4 << 10;
/// The polling interval for new connections. Peeked bytes stay readable, so readiness can't signal that more have arrived.
const INSPECT_EVERY: Duration = Duration::from_millis(20);

/// The request prefix, response status and response body of each probe. The command line recognizes a data node by the body.
const PROBES: [(&str, &str, &str); 4] = [
    ("GET /livez", "200 OK", "ok"),
    ("HEAD /livez", "200 OK", ""),
    ("GET /readyz", "503 Service Unavailable", "data node: joining the cluster, or opening its copies"),
    ("HEAD /readyz", "503 Service Unavailable", ""),
];

/// The listener of a data node that can't serve yet.
#[derive(Debug)]
pub struct StartingListener {
    listener: TcpListener,
    /// Non-blocking connections, oldest first. The flag tells whether each may still turn out to be a probe.
    waiting: VecDeque<(TcpStream, bool)>,
}

impl StartingListener {
    /// Wraps a listener. Nothing is accepted before [`answer_probes_during`](Self::answer_probes_during).
    pub fn new(listener: TcpListener) -> Self {
        Self { listener, waiting: VecDeque::new() }
    }

    /// Runs `work`. Meanwhile `/livez` gets 200, and `/readyz` 503.
    pub async fn answer_probes_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let (mut work, mut inspections) = (pin!(work), tokio::time::interval(INSPECT_EVERY));
        loop {
            tokio::select! {
                done = &mut work => return done,
                _ = inspections.tick() => self.inspect(),
                accepted = self.listener.accept() => match accepted.and_then(|(stream, _)| stream.into_std()) {
                    Ok(stream) => {
                        if self.waiting.len() == MAX_WAITING {
                            self.waiting.pop_front();
                        }
                        self.waiting.push_back((stream, true));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "failed to accept a connection");
                        tokio::time::sleep(INSPECT_EVERY).await;
                    }
                },
            }
        }
    }

    /// Answers the probes that have arrived, and drops their connections and the broken ones.
    fn inspect(&mut self) {
        self.waiting.retain_mut(|(stream, may_be_probe)| {
            let mut head = [0; HEAD_BYTES];
            let head = match may_be_probe.then(|| stream.peek(&mut head)) {
                None => return true,
                Some(Ok(0)) => return false,
                Some(Ok(count)) => &mut head[..count],
                Some(Err(error)) => return error.kind() == io::ErrorKind::WouldBlock,
            };
            let matches =
                |(line, ..): &&(&str, &str, &str)| line.bytes().zip(head.iter()).all(|(a, b)| a == *b);
            match PROBES.iter().find(matches) {
                Some((_, status, body)) if head.ends_with(b"\r\n\r\n") => {
                    let response = format!(
                        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                        body.len()
                    );
                    // Read the request first, since closing with unread data would reset the connection. Errors mean that the
                    // prober is gone.
                    drop(stream.read_exact(head).and_then(|()| stream.write_all(response.as_bytes())));
                    return false;
                }
                Some(_) => {}
                None => *may_be_probe = false,
            }
            true
        });
    }

    /// Returns the listener and the waiting connections.
    pub(crate) fn into_parts(self) -> (TcpListener, Vec<tokio::net::TcpStream>) {
        let waiting =
            self.waiting.into_iter().filter_map(|(stream, _)| tokio::net::TcpStream::from_std(stream).ok());
        (self.listener, waiting.collect())
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::data_node::serve_started;

    #[tokio::test]
    async fn probes_are_answered_and_other_requests_wait_for_the_server() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (addr, mut listener) = (listener.local_addr().unwrap(), StartingListener::new(listener));
        let send = async |path: &str| {
            let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
            stream
                .write_all(format!("GET {path} HTTP/1.1\r\nconnection: close\r\n\r\n").as_bytes())
                .await
                .unwrap();
            stream
        };
        let response = async |mut stream: tokio::net::TcpStream| {
            let mut text = String::new();
            stream.read_to_string(&mut text).await.unwrap();
            text
        };
        let starting = async {
            let early = send("/v1/stats").await;
            assert!(response(send("/livez").await).await.starts_with("HTTP/1.1 200 "));
            assert!(response(send("/readyz").await).await.starts_with("HTTP/1.1 503 "));
            early
        };
        let early = listener.answer_probes_during(starting).await;
        let router = Router::new().route("/v1/stats", get(async || "served"));
        tokio::spawn(serve_started(listener, router, None, CancellationToken::new()));
        assert!(response(early).await.ends_with("served"));
    }
}
