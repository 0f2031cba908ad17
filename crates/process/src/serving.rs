//! Serves HTTP with an axum router, on a bounded number of connections.
//!
//! axum's own `serve` accepts connections until the process runs out of file descriptors. Then even data nodes can't connect to
//! send heartbeats. In this module, each connection takes one of a fixed number of slots. When all slots are taken and a new
//! connection arrives, the server closes (*evicts*) some of the connections that have been idle longest. A connection is idle
//! before its first request, between requests, and while a request is still arriving. If no connection is idle, the new
//! connection is refused. Because of eviction, even a large number of idle or slow clients can't lock other clients out. The
//! server therefore needs no timeout to distinguish a slow client from a hostile one.
//!
//! Invariants:
//! - There are never more connections than slots.
//! - A connection with a request in progress is never evicted. A request is *in progress* once it has fully arrived or its
//!   response has started, whichever is first. The request stays in progress until the whole response is written to the socket. A
//!   chunk of the response counts as unwritten for as long as the HTTP library, hyper, holds the chunk.
//!
//! Caveats:
//! - Request handlers must finish within a bounded time, because a connection with a request in progress keeps its slot. The
//!   kernel drops such a connection only if the client is dead or has stopped reading (`UNREAD_TIMEOUT`).
//! - Handlers must not act on a partial body, because a connection may be evicted while its request is arriving.

mod bodies;
mod paced;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::ConnectInfo;
use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use ruvector_cluster_security::{CallerAddress, Credentials, Peer, Stream, accept, begins_tls};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use bodies::{RequestBody, ResponseBody};
use paced::{Allowance, Paced};

/// The size limit of a request line and its headers. The longest legitimate requests carry a key of a few KiB in the query.
const HEAD_LIMIT_BYTES: u32 = 64 << 10;
/// An idle connection is always closed after this time. It exceeds the idle timeout of client pools (reqwest: 90 s), so the close
/// rarely races with a new request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between sweeps for idle connections.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// A peer that acknowledges no sent data for this long is dead or has stopped reading.
#[cfg(target_os = "linux")]
const UNREAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between TCP keepalive probes. A peer that lost power or its network answers none, and is dropped after
/// `UNREAD_TIMEOUT`.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// One in this many connections is evicted at a time, which amortizes the search for them.
const EVICTION_DIVISOR: usize = 16;
/// How long a new connection waits for the slot of an evicted one.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(200);
/// The maximum number of refusals in flight. Further connections are closed without a response.
const MAX_REFUSALS: usize = 64;
/// How long sending a refusal may take.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The sweep interval during shutdown, which closes connections with a partial request.
const STOPPING_SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The pause after an accept fails for lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The minimum interval between log lines about failed accepts, which can recur after every pause.
const ACCEPT_LOG_EVERY: Duration = Duration::from_secs(60);

/// The bounds of a listener.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The maximum number of concurrent connections.
    pub connections: usize,
    /// The maximum number of concurrent requests per HTTP/2 connection.
    pub streams: u32,
    /// The response for a connection that gets no slot.
    pub refusal: Bytes,
}

/// The TLS mode of a listener. With TLS configured, each request has its [`Peer`] as an extension.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Tls {
    /// Also accepts plaintext connections. The router authorizes each request.
    ForClients(Credentials),
    /// Closes connections that are not from control nodes, before reading any HTTP.
    ForControlNodes(Credentials),
}

/// What a connection is doing.
#[derive(Debug, Default)]
struct Activity {
    /// Requests in progress.
    requests: AtomicU32,
    /// When the connection became idle, in milliseconds since the listener started.
    idle_since_ms: AtomicU64,
    /// Notified to evict the connection.
    evict: Notify,
}

impl Activity {
    fn is_idle(&self) -> bool {
        self.requests.load(Ordering::Acquire) == 0
    }
}

struct Connections {
    began: Instant,
    max: usize,
    slots: Arc<Semaphore>,
    open: Mutex<BTreeMap<u64, Arc<Activity>>>,
}

impl Connections {
    fn new(max: usize) -> Arc<Self> {
        let slots = Arc::new(Semaphore::new(max));
        Arc::new(Self { began: Instant::now(), max, slots, open: Mutex::default() })
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Activity>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Evicts some of the connections that have been idle for the longest, and returns how many.
    fn evict_some(&self) -> usize {
        let open = self.open();
        let idle = open.values().filter(|activity| activity.is_idle());
        let mut idle: Vec<_> =
            idle.map(|activity| (activity.idle_since_ms.load(Ordering::Acquire), activity)).collect();
        let evicted = idle.len().min(self.max / EVICTION_DIVISOR + 1);
        if evicted < idle.len() {
            idle.select_nth_unstable_by_key(evicted, |(since_ms, _)| *since_ms);
        }
        idle.iter().take(evicted).for_each(|(_, activity)| activity.evict.notify_one());
        evicted
    }

    /// Evicts all connections that have been idle for longer than `timeout`.
    fn sweep(&self, timeout: Duration) {
        let until_ms = self.now_ms().saturating_sub(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let open = self.open();
        let is_old = |activity: &&Arc<Activity>| {
            activity.is_idle() && activity.idle_since_ms.load(Ordering::Acquire) < until_ms
        };
        open.values().filter(is_old).for_each(|activity| activity.evict.notify_one());
    }

    /// Acquires a slot for a new connection. Evicts idle connections if no slot is free.
    async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = self.slots.clone().try_acquire_owned() {
            return Some(slot);
        }
        if self.evict_some() == 0 {
            return None;
        }
        let freed = tokio::time::timeout(EVICTION_TIMEOUT, self.slots.clone().acquire_owned()).await;
        freed.ok()?.ok()
    }
}

/// An open connection.
struct Connection {
    connections: Arc<Connections>,
    id: u64,
    activity: Arc<Activity>,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    fn new(connections: &Arc<Connections>, id: u64, slot: OwnedSemaphorePermit) -> Self {
        let activity =
            Arc::new(Activity { idle_since_ms: connections.now_ms().into(), ..Activity::default() });
        connections.open().insert(id, activity.clone());
        Self { connections: connections.clone(), id, activity, _slot: slot }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.open().remove(&self.id);
    }
}

/// Tracks one request of a connection, from its headers to the end of its response.
struct RequestGuard {
    connections: Arc<Connections>,
    activity: Arc<Activity>,
    in_progress: AtomicBool,
}

impl RequestGuard {
    fn new(connection: &Connection) -> Arc<Self> {
        let connections = connection.connections.clone();
        connection.activity.idle_since_ms.store(connections.now_ms(), Ordering::Release);
        Arc::new(Self {
            connections,
            activity: connection.activity.clone(),
            in_progress: AtomicBool::new(false),
        })
    }

    /// Marks the request as in progress.
    fn begin(&self) {
        if !self.in_progress.swap(true, Ordering::AcqRel) {
            self.activity.requests.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.activity.idle_since_ms.store(self.connections.now_ms(), Ordering::Release);
        if self.in_progress.load(Ordering::Acquire) {
            self.activity.requests.fetch_sub(1, Ordering::AcqRel);
        }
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
    let connections = Connections::new(bounds.connections);
    let router: Router = router.with_state(());
    let refusals = Arc::new(Semaphore::new(MAX_REFUSALS));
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
                _ = sweeps.tick() => connections.sweep(IDLE_TIMEOUT),
                () = stop.cancelled() => {
                    drop(listener);
                    return wait_closed(&connections).await;
                }
            }
        };
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => {
                accept_failed(&error, &connections, &mut failures).await;
                continue;
            }
        };
        match connections.acquire().await {
            Some(slot) => {
                configure(&stream);
                let connection = Connection::new(&connections, id, slot);
                // Each poll locks its token, so connections must not share one.
                let running =
                    run(stream, tls.clone(), connection, router.clone(), builder.clone(), stop.child_token());
                tokio::spawn(dropped.child_token().run_until_cancelled_owned(running));
            }
            None => {
                if let Ok(permit) = refusals.clone().try_acquire_owned() {
                    tokio::spawn(refuse(stream, tls.clone(), bounds.refusal.clone(), permit));
                }
            }
        }
    }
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
async fn accept_failed(error: &io::Error, connections: &Connections, failures: &mut AcceptFailures) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        return;
    }
    let evicted = connections.evict_some();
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
    // Other systems lack this option, and close a stalled connection after their own timeouts.
    #[cfg(target_os = "linux")]
    let configured = configured.and_then(|()| socket.set_tcp_user_timeout(Some(UNREAD_TIMEOUT)));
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
    let address = stream.peer_addr().ok();
    let (stream, peer) = match &tls {
        None => (Stream::Left(stream), None),
        Some(Tls::ForClients(credentials) | Tls::ForControlNodes(credentials)) => tokio::select! {
            // Boxed, or every connection's future would stay as large as the handshake state.
            accepted = Box::pin(accept(stream, credentials)) => match accepted {
                Ok((stream, peer)) => (stream, Some(peer)),
                Err(error) => return tracing::trace!(%error, "connection closed before its first request"),
            },
            () = connection.activity.evict.notified() => return,
        },
    };
    let mut unauthorized = pin!(async {
        match (&tls, &peer) {
            (Some(Tls::ForControlNodes(_)), Some(peer)) => Box::pin(peer.until_no_control_node()).await,
            _ => std::future::pending().await,
        }
    });
    let service = service_fn(|mut request: Request<Incoming>| {
        if let Some(peer) = &peer {
            request.extensions_mut().insert::<Peer>(peer.clone());
        }
        if let Some(address) = address {
            request.extensions_mut().insert(ConnectInfo(address));
            request.extensions_mut().insert(CallerAddress(address.ip()));
        }
        let guard = RequestGuard::new(&connection);
        if request.body().is_end_stream() {
            guard.begin();
        }
        let request = request.map(|body| Body::new(RequestBody { body, guard: guard.clone() }));
        let responding = router.clone().oneshot(request);
        async move {
            let response: Response<Body> = responding.await?;
            guard.begin();
            Ok::<_, Infallible>(response.map(|body| ResponseBody { body, guard }))
        }
    });
    let allowance = Allowance::default();
    let stream = Paced { stream, allowance: allowance.clone() };
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut stopping = false;
    loop {
        let paced = poll_fn(|context| {
            allowance.renew();
            serving.as_mut().poll(context)
        });
        tokio::select! {
            biased;
            () = unauthorized.as_mut() => return,
            ended = paced => {
                return ended.unwrap_or_else(|error| tracing::trace!(%error, "connection failed"));
            }
            // A request may have come since the connection was found idle. None can come between this check and the return.
            () = connection.activity.evict.notified() => if connection.activity.is_idle() { return },
            () = stop.cancelled(), if !stopping => {
                stopping = true;
                serving.as_mut().graceful_shutdown();
            }
        }
    }
}

/// Sends the refusal, then reads until the client closes. Closing with unread data would reset the connection before the client
/// has read the refusal.
async fn refuse(mut stream: TcpStream, tls: Option<Tls>, refusal: Bytes, _permit: OwnedSemaphorePermit) {
    let refusing = async {
        // An overloaded node should not spend CPU time on a TLS handshake.
        if tls.is_some() && begins_tls(&stream).await? {
            return Ok(());
        }
        stream.write_all(&refusal).await?;
        stream.shutdown().await?;
        let mut rest = [0; 1_024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // The client may have disconnected.
    drop(tokio::time::timeout(REFUSAL_TIMEOUT, refusing).await);
}

/// Returns when all connections are closed.
async fn wait_closed(connections: &Connections) {
    let all = u32::try_from(connections.max).unwrap_or(u32::MAX);
    let mut closed = pin!(connections.slots.acquire_many(all));
    // Keep sweeping, because hyper would wait forever for the rest of a partial request. The semaphore is never closed.
    while tokio::time::timeout(STOPPING_SWEEP_EVERY, &mut closed).await.is_err() {
        connections.sweep(STOPPING_SWEEP_EVERY);
    }
}

#[cfg(test)]
mod tests;
