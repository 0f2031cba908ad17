//! Serves HTTP with an axum router, on a bounded number of connections, which it divides among the classes of work.
//!
//! axum's own `serve` accepts connections until the process runs out of file descriptors. Then even data nodes can't connect to
//! send heartbeats. In this module, each connection takes one of a fixed number of slots. Its class is unknown until its first
//! request, so every connection is accepted. The router then calls [`Classes::admit`], which gives the request a part of its
//! class's connections, memory and CPU time, or refuses it.
//!
//! When slots or memory run out, the server closes (*evicts*) some of the connections that have waited longest for their clients:
//! to begin a request, to send the rest of one, or to read a response. So even a large number of idle or slow clients can't lock
//! other clients out, and the server needs no timeout to distinguish a slow client from a hostile one.
//!
//! Invariants:
//! - There are never more connections than slots.
//! - A connection with a request in progress is evicted only if its client has stopped reading, if the request was refused, or if
//!   it is a client's watch and the cluster needs the slot. A request is *in progress* once
//!   it has fully arrived or its response has started, whichever is first. The request stays in progress until the whole response
//!   is written to the socket. A chunk of the response counts as unwritten for as long as the HTTP library, hyper, holds the chunk.
//!
//! Caveats:
//! - Request handlers must finish within a bounded time, because a connection with a request in progress keeps its slot.
//! - Handlers must not act on a partial body, because a connection may be evicted while its request is arriving.
//! - Over HTTP/2, one unread response can get all requests of its connection evicted.
//! - Accepting and refusing take no turns, and the TLS handshakes of all classes wait in one queue.

mod activity;
mod admission;
mod bodies;
mod classes;
mod paced;
mod shares;
mod shortage;
mod turns;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::ConnectInfo;
use http::{HeaderValue, Request, Response, Version, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use ruvector_cluster_security::{CallerAddress, Credentials, Peer, Stream, accept};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use activity::Activity;
use admission::RequestGuard;
pub use admission::{Admitted, Full, Work};
use bodies::{RequestBody, ResponseBody};
pub use classes::Classes;
use paced::{Allowance, Paced};
pub use shares::SMALL_BODY_BYTES;
pub use shortage::Resource;
use turns::Position;

/// The size limit of a request line and its headers. The longest legitimate requests carry a key of a few KiB in the query.
const HEAD_LIMIT_BYTES: u32 = 64 << 10;
/// An idle connection is always closed after this time. It exceeds the idle timeout of client pools (reqwest: 90 s), so the close
/// rarely races with a new request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the requests of a barred connection may take to finish. One of them may be the command that has barred it.
const BARRED_GRACE: Duration = Duration::from_secs(2);
/// The interval between sweeps for idle connections.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// A peer that acknowledges no sent data for this long is dead or has stopped reading.
#[cfg(target_os = "linux")]
const UNREAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between TCP keepalive probes. A peer that lost power or its network answers none, and is dropped after
/// `UNREAD_TIMEOUT`.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// The most that the kernel buffers of a response beyond what is in flight. By default, each client that doesn't read pins 4 MiB.
#[cfg(target_os = "linux")]
const UNSENT_LIMIT_BYTES: u32 = 256 << 10;
/// A new connection that gets no slot within this time is closed.
const SLOT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between its searches for connections to evict.
const EVICT_EVERY: Duration = Duration::from_millis(5);
/// The sweep interval during shutdown, which closes connections with a partial request.
const STOPPING_SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The pause after an accept fails for lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The minimum interval between log lines about failed accepts, which can recur after every pause.
const ACCEPT_LOG_EVERY: Duration = Duration::from_secs(60);

/// The bounds of a listener.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The number of connections, and their division. No other listener may use the same.
    pub classes: Arc<Classes>,
    /// The maximum number of concurrent requests per HTTP/2 connection.
    pub streams: u32,
}

/// The TLS mode of a listener. With TLS configured, each request has its [`Peer`] as an extension.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Tls {
    /// Also accepts plaintext connections. The router authorizes each request. Closes a connection whose certificate becomes barred.
    ForClients(Credentials),
    /// Closes connections that are not from control nodes, before reading any HTTP.
    ForControlNodes(Credentials),
}

/// An open connection.
struct Connection {
    classes: Arc<Classes>,
    address: Option<SocketAddr>,
    activity: Arc<Activity>,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    fn new(classes: &Arc<Classes>, id: u64, stream: &TcpStream, slot: OwnedSemaphorePermit) -> Self {
        let address = stream.peer_addr().ok();
        let activity = classes.add(id, address.map(|address| address.ip()));
        Self { classes: classes.clone(), address, activity, _slot: slot }
    }

    /// Passes a request to the router, and tracks it until the end of its response.
    fn respond(
        &self,
        mut request: Request<Incoming>,
        router: Router,
    ) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<> {
        if let Some(address) = self.address {
            request.extensions_mut().insert(ConnectInfo(address));
            request.extensions_mut().insert(CallerAddress(address.ip()));
        }
        let guard = RequestGuard::new(self.classes.clone(), self.activity.clone());
        request.extensions_mut().insert(guard.clone());
        if request.body().is_end_stream() {
            guard.begin();
        }
        let is_http1 = request.version() < Version::HTTP_2;
        let request = request.map(|body| Body::new(RequestBody { body, guard: guard.clone() }));
        let responding = router.oneshot(request);
        async move {
            let mut response: Response<Body> = responding.await?;
            guard.begin();
            if is_http1 && guard.ends_connection() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response.map(|body| ResponseBody { body, guard }))
        }
    }

    /// Polls the connection, and counts the time against its class.
    fn poll_in_turn<T>(
        &self,
        position: &mut Position,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let turns = || self.classes.account(self.activity.class()?).turns.as_ref();
        // Handlers wait for their own turns. Reading a head waits for none, since the request may be of a higher class.
        if self.activity.unsent_bytes.load(Ordering::Relaxed) > 0
            && let Some(turns) = turns()
        {
            ready!(self.activity.poll_turn(turns, position, context));
        }
        let started = Instant::now();
        let polled = poll(context);
        // The poll may have changed the class.
        if let Some(turns) = turns() {
            turns.charge(started);
        }
        polled
    }

    /// Runs a TLS handshake in turns, so that a flood of new connections doesn't delay the requests on open ones.
    async fn handshake(&self, stream: TcpStream, credentials: &Credentials) -> io::Result<(Stream, Peer)> {
        let mut accepting = pin!(accept(stream, credentials));
        let turns = &self.classes.handshakes;
        let mut position = Position::default();
        poll_fn(|context| {
            let was_queued = self.activity.is_queued.load(Ordering::Relaxed);
            ready!(self.activity.poll_turn(turns, &mut position, context));
            if was_queued {
                self.activity.note_progress();
            }
            let started = Instant::now();
            let polled = accepting.as_mut().poll(context);
            turns.charge(started);
            polled
        })
        .await
    }

    /// Returns whether an eviction still applies. The client may have made progress since.
    fn is_evictable(&self) -> bool {
        self.activity.is_dismissed() || !self.activity.has_request_in_progress()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.classes.remove(&self.activity);
    }
}

/// Serves until `stop`, then finishes the requests in progress. Dropping the future drops all connections. Each request has
/// the [`ConnectInfo`] and the [`CallerAddress`] of its sender as extensions.
pub async fn serve(listener: TcpListener, router: Router, bounds: Bounds, stop: CancellationToken) {
    serve_with(listener, router, bounds, None, stop).await;
}

/// As [`serve`], with optional TLS. A connection in its handshake takes a slot, and counts as idle.
pub async fn serve_with(
    listener: TcpListener,
    router: Router,
    bounds: Bounds,
    tls: Option<Tls>,
    stop: CancellationToken,
) {
    serve_after(Vec::new(), listener, router, bounds, tls, stop).await;
}

/// As [`serve_with`], beginning with connections that were accepted earlier.
pub(crate) async fn serve_after(
    waiting: Vec<TcpStream>,
    listener: TcpListener,
    router: Router,
    bounds: Bounds,
    tls: Option<Tls>,
    stop: CancellationToken,
) {
    let mut waiting = waiting.into_iter();
    let classes = &bounds.classes;
    let slots = Arc::new(Semaphore::new(classes.max_connections));
    let router: Router = router.with_state(());
    let builder = Arc::new(builder(&bounds));
    let mut sweeps = tokio::time::interval(SWEEP_EVERY);
    let dropped = CancellationToken::new();
    let _dropped = dropped.clone().drop_guard();
    let mut failures = AcceptFailures::default();
    for id in 0.. {
        let accepted = loop {
            if let Some(stream) = waiting.next() {
                break Ok(stream);
            }
            tokio::select! {
                accepted = listener.accept() => break accepted.map(|(stream, _)| stream),
                _ = sweeps.tick() => {
                    classes.sweep(IDLE_TIMEOUT);
                    classes.sweep_closed_windows(IDLE_TIMEOUT);
                }
                () = stop.cancelled() => {
                    drop(listener);
                    return wait_closed(classes, &slots).await;
                }
            }
        };
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => {
                accept_failed(&error, classes, &mut failures).await;
                continue;
            }
        };
        let Some(slot) = acquire(classes, &slots).await else { continue };
        configure(&stream);
        let connection = Connection::new(classes, id, &stream, slot);
        // Each poll locks its token, so connections must not share one.
        let running =
            run(stream, tls.clone(), connection, router.clone(), builder.clone(), stop.child_token());
        tokio::spawn(dropped.child_token().run_until_cancelled_owned(running));
    }
}

/// Acquires a slot for a new connection. Evicts others if no slot is free.
async fn acquire(classes: &Classes, slots: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    if let Ok(slot) = slots.clone().try_acquire_owned() {
        return Some(slot);
    }
    let evicting = async {
        loop {
            classes.make_room_for_new();
            if let Ok(slot) = tokio::time::timeout(EVICT_EVERY, slots.clone().acquire_owned()).await {
                return slot.ok();
            }
        }
    };
    tokio::time::timeout(SLOT_TIMEOUT, evicting).await.ok()?
}

fn builder(bounds: &Bounds) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(HEAD_LIMIT_BYTES as usize);
    builder
        .http2()
        .max_header_list_size(HEAD_LIMIT_BYTES)
        .max_concurrent_streams(bounds.streams)
        .max_pending_accept_reset_streams(paced::MAX_CANCELLED);
    builder
}

/// Accepts that failed for lack of file descriptors or memory.
#[derive(Default)]
struct AcceptFailures {
    last_logged: Option<Instant>,
    /// The number of failures since the last log line.
    count: u64,
}

/// Handles a failed accept. Ignores a client that disconnected first, and otherwise evicts idle connections to free resources.
async fn accept_failed(error: &io::Error, classes: &Classes, failures: &mut AcceptFailures) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        return;
    }
    let evicted = classes.make_room_for_new();
    failures.count += 1;
    if failures.last_logged.is_none_or(|logged| logged.elapsed() >= ACCEPT_LOG_EVERY) {
        let times = failures.count;
        tracing::warn!(%error, evicted, times, "failed to accept a connection; closing idle connections");
        *failures = AcceptFailures { last_logged: Some(Instant::now()), count: 0 };
    }
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

fn configure(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_EVERY).with_interval(KEEPALIVE_EVERY);
    // Responses are small; waiting to fill a packet would cost more than it saves.
    let configured = stream.set_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&keepalive));
    // Other systems lack these options, and close a stalled connection after their own timeouts.
    #[cfg(target_os = "linux")]
    let configured = configured
        .and_then(|()| socket.set_tcp_user_timeout(Some(UNREAD_TIMEOUT)))
        .and_then(|()| socket.set_tcp_notsent_lowat(UNSENT_LIMIT_BYTES));
    if let Err(error) = configured {
        tracing::debug!(%error, "failed to set socket options; using the system defaults");
    }
}

async fn run(
    stream: TcpStream,
    tls: Option<Tls>,
    connection: Connection,
    router: Router,
    builder: Arc<auto::Builder<TokioExecutor>>,
    stop: CancellationToken,
) {
    let (stream, peer) = match &tls {
        None => (Stream::Left(stream), None),
        Some(Tls::ForClients(credentials) | Tls::ForControlNodes(credentials)) => tokio::select! {
            // Boxed, or every connection's future would stay as large as the handshake state.
            accepted = Box::pin(connection.handshake(stream, credentials)) => match accepted {
                Ok((stream, peer)) => (stream, Some(peer)),
                Err(error) => return tracing::trace!(%error, "connection closed before its first request"),
            },
            () = connection.activity.evict.notified() => return,
        },
    };
    let stop = stop.child_token();
    let mut unauthorized = pin!(async {
        match (&tls, &peer) {
            (Some(Tls::ForControlNodes(_)), Some(peer)) => Box::pin(peer.until_no_control_node()).await,
            (Some(Tls::ForClients(_)), Some(peer)) => {
                Box::pin(peer.until_barred()).await;
                stop.cancel();
                Box::pin(tokio::time::sleep(BARRED_GRACE)).await;
            }
            _ => std::future::pending().await,
        }
    });
    let service = service_fn(|mut request: Request<Incoming>| {
        if let Some(peer) = &peer {
            request.extensions_mut().insert::<Peer>(peer.clone());
        }
        connection.respond(request, router.clone())
    });
    let allowance = Allowance::default();
    let stream = Paced {
        stream,
        allowance: allowance.clone(),
        classes: connection.classes.clone(),
        activity: connection.activity.clone(),
    };
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut stopping = false;
    let mut position = Position::default();
    loop {
        let paced = poll_fn(|context| {
            allowance.renew();
            connection.poll_in_turn(&mut position, context, |context| serving.as_mut().poll(context))
        });
        tokio::select! {
            biased;
            () = unauthorized.as_mut() => return,
            ended = paced => {
                return ended.unwrap_or_else(|error| tracing::trace!(%error, "connection failed"));
            }
            // No request can come between this check and the return.
            () = connection.activity.evict.notified() => if connection.is_evictable() { return },
            () = stop.cancelled(), if !stopping => {
                stopping = true;
                serving.as_mut().graceful_shutdown();
            }
        }
    }
}

/// Returns when all connections are closed.
async fn wait_closed(classes: &Classes, slots: &Semaphore) {
    let all = u32::try_from(classes.max_connections).unwrap_or(u32::MAX);
    let mut closed = pin!(slots.acquire_many(all));
    // Keep sweeping, because hyper would wait forever for the rest of a partial request. The semaphore is never closed.
    while tokio::time::timeout(STOPPING_SWEEP_EVERY, &mut closed).await.is_err() {
        classes.sweep(STOPPING_SWEEP_EVERY);
        classes.sweep_closed_windows(IDLE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests;
