//! Sends one flood. It runs on a thread of its own, so that its tasks don't queue ahead of those that measure.
//!
//! Its clients are as rude as a buggy application: they ignore `Retry-After`, and reconnect whenever a node closes a connection.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use futures::StreamExt;
use h2::client::SendRequest;
use rand::RngExt;
use reqwest::Method;
use ruvector_cluster_protocol::control::NODE_ID;
use ruvector_cluster_security::{Https, Stream, Token};
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpSocket;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The connections to each control node, which exceed its descriptors.
pub(super) const CONNECTIONS: usize = 1_100;
/// One in this many connections speaks HTTP/2. Their 8 times 200 requests exceed the permits that HTTP/1.1 alone can't exhaust.
const HTTP2_ONE_IN: usize = 138;
/// The concurrent requests of such a connection, which is the nodes' limit.
const STREAMS: usize = 200;
/// In a secure cluster, the connections from this number on use TLS, and only they send a token. They suffice to fill any class, and
/// a handshake for every connection would take seconds. They open last, so that the others don't evict them while they are idle.
const FIRST_TLS: usize = 700;
/// The pipelined requests of an HTTP/1.1 connection.
const PIPELINE: usize = 8;
/// A stalled body stops one byte short of one of these lengths. Most are just small enough to pass for ordinary ones.
const STALLED_BYTES: usize = 65_000;
const LARGE_STALLED_BYTES: usize = 1_000_000;
const LARGE_ONE_IN: usize = 16;
static PADDING: [u8; LARGE_STALLED_BYTES] = [b' '; LARGE_STALLED_BYTES];

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How many of the first connections are opened at once, and how many TLS handshakes run at once. With more, all would time out.
const OPENING: usize = 32;
/// How long the first connections may take. The remaining clients connect while the others send.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest pause before a client reconnects. With 600 refused clients, a node gets over 2,000 connections per second.
const MAX_RECONNECT_MS: u64 = 500;

/// How the clients of a flood behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// They repeat a request as fast as the node responds.
    Quick,
    /// They announce a body, and never finish it.
    Stalled,
    /// They send requests, and never read a response.
    Unread,
    /// They hold streams and long polls open.
    Watches,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quick => "quick requests",
            Self::Stalled => "stalled bodies",
            Self::Unread => "unread responses",
            Self::Watches => "watches",
        })
    }
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) method: Method,
    /// The path and the query.
    pub(super) target: String,
    pub(super) accept: &'static str,
    pub(super) body: String,
}

/// What to send.
pub(super) struct Flood {
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Each client repeats one of these.
    pub(super) requests: Vec<Request>,
    pub(super) tls: Option<Https>,
    pub(super) token: Option<Token>,
    /// Whether the cluster must refuse every request.
    pub(super) is_forbidden: bool,
}

/// What the clients have got.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) connections: usize,
    pub(super) successes: usize,
    /// Responses with 408, 429 or 503.
    pub(super) overloaded: usize,
    /// Responses with 401 or 403.
    pub(super) denied: usize,
    pub(super) other_errors: usize,
}

/// A running flood. Dropping it ends the flood.
pub(super) struct Generator {
    stop: DropGuard,
    thread: JoinHandle<Result<Tally>>,
}

impl Generator {
    /// Opens the connections to each of `addrs`, and returns when all clients have begun to send.
    pub(super) async fn start(flood: Flood, addrs: Vec<String>) -> Result<Self> {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let (opened, has_opened) = oneshot::channel();
        let thread = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let clients = Arc::new(Clients {
                flood,
                counters: Counters::default(),
                handshakes: Semaphore::new(OPENING),
            });
            runtime.block_on(stopped.run_until_cancelled(clients.run(&addrs, opened)));
            // Dropping the runtime closes all connections.
            Ok(clients.counters.tally())
        });
        let generator = Self { stop: stop.drop_guard(), thread };
        has_opened.await.context("the flood did not start")?;
        Ok(generator)
    }

    pub(super) async fn stop(self) -> Result<Tally> {
        drop(self.stop);
        self.thread.await?
    }
}

#[derive(Default)]
struct Counters {
    connections: AtomicUsize,
    successes: AtomicUsize,
    overloaded: AtomicUsize,
    denied: AtomicUsize,
    other_errors: AtomicUsize,
}

impl Counters {
    fn count_response(&self, status: u16) {
        let counter = match status {
            200..=304 => &self.successes,
            408 | 429 | 503 => &self.overloaded,
            401 | 403 => &self.denied,
            _ => &self.other_errors,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    fn tally(&self) -> Tally {
        Tally {
            connections: self.connections.load(Ordering::Relaxed),
            successes: self.successes.load(Ordering::Relaxed),
            overloaded: self.overloaded.load(Ordering::Relaxed),
            denied: self.denied.load(Ordering::Relaxed),
            other_errors: self.other_errors.load(Ordering::Relaxed),
        }
    }
}

/// The clients of one flood. Each has a number, which selects its protocol and its request.
struct Clients {
    flood: Flood,
    counters: Counters,
    handshakes: Semaphore,
}

impl Clients {
    async fn run(self: &Arc<Self>, addrs: &[String], opened: oneshot::Sender<()>) {
        // No client sends before all have connected, since this thread would then hardly get to the later ones.
        let deadline = Instant::now() + OPENING_TIMEOUT;
        let clients = (0..CONNECTIONS).flat_map(|number| addrs.iter().map(move |addr| (number, addr)));
        let connected: Vec<_> = futures::stream::iter(clients)
            .map(async |(number, addr)| (number, addr, self.connect(addr, number, deadline).await))
            .buffer_unordered(OPENING)
            .collect()
            .await;
        let mut tasks = JoinSet::new();
        for (number, addr, connection) in connected {
            tasks.spawn(self.clone().run_client(number, addr.clone(), connection));
        }
        // Tasks start in order, so each client has begun to send once this one has run.
        let has_begun = tokio::spawn(async {}).await.is_ok();
        if has_begun && opened.send(()).is_ok() {
            tasks.join_all().await;
        }
    }

    async fn run_client(self: Arc<Self>, number: usize, addr: String, mut connection: Result<Stream>) {
        loop {
            // Both protocols end only with an error, and a flood expects those.
            match connection {
                Ok(stream) if number.is_multiple_of(HTTP2_ONE_IN) => {
                    drop(self.over_http2(stream, &addr, self.token(number)).await)
                }
                Ok(stream) => drop(self.over_http1(stream, &addr, number).await),
                Err(_) => {}
            }
            let pause_ms = rand::rng().random_range(0..MAX_RECONNECT_MS);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            connection = self.connect(&addr, number, Instant::now() + CONNECT_TIMEOUT).await;
        }
    }

    async fn connect(&self, addr: &str, number: usize, deadline: Instant) -> Result<Stream> {
        let connecting = async {
            if let Some(tls) = self.flood.tls.as_ref()
                && number >= FIRST_TLS
            {
                let _permit = self.handshakes.acquire().await?;
                return anyhow::Ok(tls.connect(format!("https://{addr}").parse()?).await?);
            }
            let socket = TcpSocket::new_v4()?;
            // With the segments of loopback, the kernel would buffer megabytes for each client, and the node would never block.
            SockRef::from(&socket).set_tcp_mss(1_460)?;
            socket.set_send_buffer_size(32 << 10)?;
            // A reset leaves no port in TIME_WAIT, and no queued request for the next flood.
            SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
            Ok(Stream::Left(socket.connect(addr.parse()?).await?))
        };
        let stream = tokio::time::timeout_at(deadline, connecting).await??;
        self.counters.connections.fetch_add(1, Ordering::Relaxed);
        Ok(stream)
    }

    fn request(&self, number: usize) -> &Request {
        &self.flood.requests[number % self.flood.requests.len()]
    }

    fn token(&self, number: usize) -> Option<&Token> {
        if number >= FIRST_TLS { self.flood.token.as_ref() } else { None }
    }

    /// Returns the head of a request for HTTP/1.1.
    fn head(&self, number: usize, addr: &str, body_bytes: usize) -> String {
        let Request { method, target, accept, .. } = self.request(number);
        let mut head = format!("{method} {target} HTTP/1.1\r\nhost: {addr}\r\naccept: {accept}\r\n");
        if self.flood.tls.is_some() {
            // Claiming a data node's name must not raise a caller's class.
            head += &format!("{NODE_ID}: d1\r\n");
        }
        if let Some(token) = self.token(number) {
            head += &format!("authorization: Bearer {}\r\n", token.expose());
        }
        head + &format!("content-length: {body_bytes}\r\n\r\n")
    }

    async fn over_http1(&self, stream: Stream, addr: &str, number: usize) -> Result<()> {
        let mut stream = BufReader::new(stream);
        let request = self.request(number);
        if self.flood.kind == Kind::Stalled {
            let length = if number % LARGE_ONE_IN == 1 { LARGE_STALLED_BYTES } else { STALLED_BYTES };
            stream.write_all(self.head(number, addr, length).as_bytes()).await?;
            stream.write_all(&PADDING[..length - 1]).await?;
            stream.flush().await?;
            // An early response doesn't free the connection: only the node's close does.
            loop {
                self.read_response(&mut stream).await?;
            }
        }
        let depth = if self.flood.kind == Kind::Watches { 1 } else { PIPELINE };
        let pipeline = (self.head(number, addr, request.body.len()) + &request.body).repeat(depth);
        loop {
            stream.write_all(pipeline.as_bytes()).await?;
            stream.flush().await?;
            if self.flood.kind != Kind::Unread {
                for _ in 0..depth {
                    self.read_response(&mut stream).await?;
                }
            }
        }
    }

    /// Counts a response, and discards its body.
    async fn read_response(&self, stream: &mut BufReader<Stream>) -> Result<()> {
        let status = read_line(stream).await?;
        self.counters.count_response(status.split(' ').nth(1).context("no status")?.parse()?);
        let mut length = 0;
        let mut is_chunked = false;
        while let Some((name, value)) = read_line(stream).await?.split_once(": ") {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.parse()?;
            }
            is_chunked |= name.eq_ignore_ascii_case("transfer-encoding");
        }
        discard(stream, length).await?;
        while is_chunked {
            let chunk_bytes = u64::from_str_radix(&read_line(stream).await?, 16)?;
            discard(stream, chunk_bytes + 2).await?;
            is_chunked = chunk_bytes > 0;
        }
        Ok(())
    }

    async fn over_http2(&self, stream: Stream, addr: &str, token: Option<&Token>) -> Result<()> {
        let mut builder = h2::client::Builder::new();
        if self.flood.kind == Kind::Unread {
            // Flow control then blocks even the smallest response.
            builder.initial_window_size(1);
        }
        let (sender, connection) = builder.handshake::<_, Bytes>(stream).await?;
        let repeat = |number| {
            let sender = sender.clone();
            async move {
                loop {
                    if self.exchange(sender.clone(), addr, self.request(number), token).await.is_err() {
                        tokio::time::sleep(Duration::from_millis(MAX_RECONNECT_MS)).await;
                    }
                }
            }
        };
        tokio::select! {
            ended = connection => Ok(ended?),
            _ = futures::future::join_all((0..STREAMS).map(repeat)) => Ok(()),
        }
    }

    /// Makes one request over HTTP/2.
    async fn exchange(
        &self,
        sender: SendRequest<Bytes>,
        addr: &str,
        request: &Request,
        token: Option<&Token>,
    ) -> Result<()> {
        let mut head = http::Request::builder()
            .method(request.method.clone())
            .uri(format!("http://{addr}{}", request.target))
            .header("accept", request.accept);
        if let Some(token) = token {
            head = head.header("authorization", token.header());
        }
        let is_stalled = self.flood.kind == Kind::Stalled;
        let body = if is_stalled {
            Bytes::from_static(&PADDING[..STALLED_BYTES])
        } else {
            request.body.clone().into()
        };
        let (response, mut sending) = sender.ready().await?.send_request(head.body(())?, body.is_empty())?;
        if !body.is_empty() {
            sending.send_data(body, !is_stalled)?;
        }
        let response = response.await?;
        self.counters.count_response(response.status().as_u16());
        if is_stalled || self.flood.kind == Kind::Unread {
            // The stream stays open until the node resets it.
            std::future::poll_fn(|context| sending.poll_reset(context)).await?;
            anyhow::bail!("the node reset the stream");
        }
        let mut body = response.into_body();
        while let Some(chunk) = body.data().await {
            body.flow_control().release_capacity(chunk?.len())?;
        }
        Ok(())
    }
}

/// Reads a line, without its end.
async fn read_line(stream: &mut BufReader<Stream>) -> Result<String> {
    let mut line = String::new();
    ensure!(stream.read_line(&mut line).await? > 0, "the node closed the connection");
    line.truncate(line.trim_end().len());
    Ok(line)
}

async fn discard(stream: &mut BufReader<Stream>, bytes: u64) -> Result<()> {
    tokio::io::copy_buf(&mut stream.take(bytes), &mut tokio::io::sink()).await?;
    Ok(())
}
