//! The load generator for both this project and etcd. All clients run on one thread, each with one request in flight.
//!
//! Both systems get the same number of clients per connection. etcd gets gRPC, which is HTTP/2. A control node gets HTTP/2 if the
//! clients share connections, and otherwise HTTP/1.1, as most of its clients use. The generator shares the machine with the
//! system under test, so it does as little work per request as the protocol allows, and its CPU time is measured too.
//!
//! Connections are opened before timing starts. A latency runs from before the request is written until the whole response is
//! read.

pub(crate) mod grpc;
mod http;
mod http2;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reqwest::Method;
use ruvector_cluster_bench::figures::percentile;
use ruvector_cluster_bench::machine;
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind};
use tokio::time::Instant;

/// How long to wait for in-flight requests after the load ends.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Returns the `n`-th request of a load.
type Nth<T> = Box<dyn Fn(usize) -> T + Send + Sync>;

/// A request to our API.
pub(crate) struct HttpRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
    /// JSON, or empty for a request without a body.
    pub(crate) body: String,
}

/// The requests of a load.
pub(crate) enum Requests {
    /// Requests to our API. With `secure`, they use TLS and carry that bearer token.
    Http { nth: Nth<HttpRequest>, secure: Option<(Https, String)> },
    /// Messages for one gRPC method, whose form is `/service/method`.
    Grpc { method: &'static str, nth: Nth<Vec<u8>> },
}

impl Requests {
    pub(crate) fn http(nth: impl Fn(usize) -> HttpRequest + Send + Sync + 'static) -> Self {
        Self::Http { nth: Box::new(nth), secure: None }
    }

    pub(crate) fn grpc(method: &'static str, nth: impl Fn(usize) -> Vec<u8> + Send + Sync + 'static) -> Self {
        Self::Grpc { method, nth: Box::new(nth) }
    }

    /// Adds TLS and a bearer token to HTTP requests. Returns them unchanged if `access` is `None`.
    pub(crate) fn secured(self, access: Option<&Access>) -> Result<Self> {
        let Some(access) = access else { return Ok(self) };
        let Self::Http { nth, .. } = self else { bail!("TLS and tokens can only be added to HTTP requests") };
        let token = access.token.as_ref().context("the access file has no token")?.expose().to_owned();
        let tls = Https::new(&Credentials::of_client(access)?, NodeKind::Control);
        Ok(Self::Http { nth, secure: Some((tls, token)) })
    }
}

/// A number of clients, and how many of them share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clients {
    pub(crate) count: usize,
    pub(crate) per_connection: usize,
}

impl Clients {
    /// Returns `count` clients with a connection each.
    pub(crate) const fn unshared(count: usize) -> Self {
        Self { count, per_connection: 1 }
    }

    /// Returns the number of clients on each connection. The last connection may have fewer.
    pub(crate) fn on_each_connection(self) -> impl Iterator<Item = usize> {
        (0..self.count)
            .step_by(self.per_connection)
            .map(move |first| self.per_connection.min(self.count - first))
    }
}

/// The result of one load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    /// The number of successful requests.
    pub(crate) requests: f64,
    /// How long the load lasted.
    pub(crate) time: Duration,
    /// The median latency.
    pub(crate) p50: Duration,
    /// The 99th percentile of the latency.
    pub(crate) p99: Duration,
    /// The number of requests that were rejected or got no response.
    pub(crate) errors: u64,
    /// CPU time of the load generator.
    pub(crate) cpu: Duration,
}

impl Measured {
    /// Returns the successful requests per second.
    pub(crate) fn per_s(&self) -> f64 {
        self.requests / self.time.as_secs_f64()
    }
}

/// Why a request failed.
enum Failure {
    /// The server returned an error. The connection is still usable.
    Refused(String),
    /// The connection is no longer usable.
    Broken(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Broken(error.into())
    }
}

enum Connection {
    Http(Box<http::Connection>),
    Http2(http2::Connection),
}

/// One client of a server.
pub(crate) struct Caller {
    connection: Connection,
    requests: Arc<Requests>,
}

impl Caller {
    /// Connects a single client.
    ///
    /// # Errors
    /// If the connection cannot be opened.
    pub(crate) async fn open(addr: &str, requests: Requests) -> Result<Self> {
        open(addr, requests, Clients::unshared(1)).await?.pop().context("no connection was opened")
    }

    /// Sends the `n`-th request, and reads the whole response.
    ///
    /// # Errors
    /// If the request fails or is rejected.
    pub(crate) async fn call(&mut self, n: usize) -> Result<()> {
        match self.try_call(n).await {
            Ok(()) => Ok(()),
            Err(Failure::Refused(why)) => bail!("the request was rejected: {why}"),
            Err(Failure::Broken(error)) => Err(error),
        }
    }

    async fn try_call(&mut self, n: usize) -> Result<(), Failure> {
        match (&mut self.connection, &*self.requests) {
            (Connection::Http(connection), Requests::Http { nth, secure }) => {
                connection.call(&nth(n), secure.as_ref().map(|(_, token)| token.as_str())).await
            }
            (Connection::Http2(connection), Requests::Http { nth, .. }) => connection.call(nth(n)).await,
            (Connection::Http2(connection), Requests::Grpc { method, nth }) => {
                grpc::call(connection, method, &nth(n)).await
            }
            (Connection::Http(_), Requests::Grpc { .. }) => unreachable!("`open` uses HTTP/2 for gRPC"),
        }
    }
}

/// The latencies and failures that a client recorded.
#[derive(Default)]
struct Samples {
    latencies: Vec<Duration>,
    failures: Vec<String>,
}

/// Loads the server at `url` for `time`.
///
/// # Errors
/// If a connection cannot be opened, or no request succeeds.
pub(crate) async fn run(url: &str, requests: Requests, clients: Clients, time: Duration) -> Result<Measured> {
    let addr = addr_of(url)?;
    let measured = on_own_thread(async move || load(&addr, requests, clients, time).await).await;
    measured.with_context(|| format!("cannot run the load against {url}"))
}

/// Returns the host and port of a node's URL.
///
/// # Errors
/// If the scheme is not `http`.
pub(crate) fn addr_of(url: &str) -> Result<String> {
    Ok(url.strip_prefix("http://").with_context(|| format!("{url} does not start with http://"))?.to_owned())
}

/// Runs `work` and the tasks that it spawns on one thread, whose CPU time is then theirs alone.
///
/// # Errors
/// If `work` fails or panics.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let run = move || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work());
    tokio::task::spawn_blocking(run).await.context("the load generator failed")?
}

async fn load(addr: &str, requests: Requests, clients: Clients, time: Duration) -> Result<Measured> {
    let callers = open(addr, requests, clients).await?;
    let next = Arc::new(AtomicUsize::new(0));
    let (began, cpu_before) = (Instant::now(), machine::cpu_time_of_thread());
    let end = began + time;
    let tasks: Vec<_> =
        callers.into_iter().map(|caller| tokio::spawn(client(caller, next.clone(), end))).collect();
    let mut all = Samples::default();
    for task in tasks {
        match tokio::time::timeout_at(end + GRACE_PERIOD, task).await {
            Ok(samples) => {
                let samples = samples.context("a client of the load generator failed")?;
                all.latencies.extend(samples.latencies);
                all.failures.extend(samples.failures);
            }
            Err(_) => all.failures.push(format!("no response within {GRACE_PERIOD:?} after the load ended")),
        }
    }
    let cpu = machine::cpu_time_of_thread().saturating_sub(cpu_before);
    if let Some(first) = all.failures.first() {
        eprintln!("failed requests to {addr}: {}, for example: {first}", all.failures.len());
    }
    ensure!(!all.latencies.is_empty(), "no request succeeded");
    let (p50, p99) = (percentile(&all.latencies, 50), percentile(&all.latencies, 99));
    Ok(Measured {
        requests: all.latencies.len() as f64,
        time,
        p50,
        p99,
        errors: all.failures.len() as u64,
        cpu,
    })
}

/// Connects the clients.
async fn open(addr: &str, requests: Requests, clients: Clients) -> Result<Vec<Caller>> {
    let (requests, mut connections) = (Arc::new(requests), Vec::new());
    for sharing in clients.on_each_connection() {
        match (&*requests, clients.per_connection) {
            (Requests::Http { secure: None, .. }, 1) => {
                connections.push(Connection::Http(Box::new(http::Connection::open(addr).await?)));
            }
            (Requests::Http { secure: Some((tls, _)), .. }, 1) => {
                let stream = tls.connect(format!("https://{addr}").parse()?).await?;
                connections.push(Connection::Http(Box::new(http::Connection::over(stream))));
            }
            (Requests::Http { secure: Some(_), .. }, _) => bail!("clients cannot share a TLS connection"),
            (Requests::Http { secure: None, .. } | Requests::Grpc { .. }, _) => {
                let shared = http2::Connection::open(addr).await?;
                connections.extend(std::iter::repeat_n(shared, sharing).map(Connection::Http2));
            }
        }
    }
    Ok(connections.into_iter().map(|connection| Caller { connection, requests: requests.clone() }).collect())
}

/// Sends requests one at a time until `end`. A success that arrives after `end` is not counted.
async fn client(mut caller: Caller, next: Arc<AtomicUsize>, end: Instant) -> Samples {
    let mut samples = Samples::default();
    let mut began = Instant::now();
    while began < end {
        let result = caller.try_call(next.fetch_add(1, Ordering::Relaxed)).await;
        let now = Instant::now();
        match result {
            Ok(()) if now <= end => samples.latencies.push(now - began),
            Ok(()) => {}
            Err(Failure::Refused(why)) => samples.failures.push(why),
            Err(Failure::Broken(error)) => {
                samples.failures.push(format!("{error:#}"));
                break;
            }
        }
        began = now;
    }
    samples
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::SocketAddr;
    use std::sync::Mutex;

    use super::*;
    use axum::Router;
    use axum::extract::ConnectInfo;
    use axum::http::{StatusCode, Version};
    use axum::routing::{get, post};

    /// Delays a response, to limit the number of requests that a test sends.
    async fn slow<T>(response: T) -> T {
        tokio::time::sleep(Duration::from_millis(1)).await;
        response
    }

    async fn serve(router: Router) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async { axum::serve(listener, router).await });
        url
    }

    fn gets(paths: &'static [&'static str]) -> Requests {
        Requests::http(|n| HttpRequest {
            method: Method::GET,
            path: paths[n % paths.len()].to_owned(),
            body: String::new(),
        })
    }

    #[tokio::test]
    async fn successes_are_counted_and_rejections_are_errors() {
        let long = "long".repeat(20_000);
        let router = Router::new()
            .route("/good", get(move || slow(long.clone())))
            .route("/bad", get(|| slow((StatusCode::CONFLICT, "taken"))));
        let url = serve(router).await;
        let time = Duration::from_secs(2);
        for per_connection in [1, 2] {
            let clients = Clients { count: 4, per_connection };
            let good = run(&url, gets(&["/good"]), clients, time).await.unwrap();
            assert!(good.requests > 4.0 && good.errors == 0, "{good:?}");
            assert!(good.p50 >= Duration::from_millis(1) && good.p99 >= good.p50, "{good:?}");
            let mixed = run(&url, gets(&["/good", "/bad"]), clients, time).await.unwrap();
            assert!(mixed.requests > 1.0 && mixed.errors > 1, "{mixed:?}");
            assert!(run(&url, gets(&["/bad"]), clients, time / 10).await.is_err(), "no request succeeded");
        }
    }

    #[tokio::test]
    async fn clients_share_http2_connections() {
        let seen = Arc::new(Mutex::new(BTreeSet::new()));
        let record = {
            let seen = seen.clone();
            move |ConnectInfo(from): ConnectInfo<SocketAddr>, version: Version, body: String| {
                seen.lock().unwrap().insert((from, version, body));
                slow(())
            }
        };
        let service =
            Router::new().route("/", post(record)).into_make_service_with_connect_info::<SocketAddr>();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        tokio::spawn(async { axum::serve(listener, service).await });
        let posts =
            Requests::http(|_| HttpRequest { method: Method::POST, path: "/".into(), body: "{}".into() });
        let callers = open(&addr, posts, Clients { count: 9, per_connection: 4 }).await.unwrap();
        assert_eq!(callers.len(), 9);
        for mut caller in callers {
            caller.call(0).await.unwrap();
        }
        let seen = seen.lock().unwrap();
        assert_eq!(seen.len(), 3);
        assert!(seen.iter().all(|(_, version, body)| *version == Version::HTTP_2 && body == "{}"));
    }

    #[tokio::test]
    async fn a_grpc_status_other_than_0_is_an_error() {
        let router = Router::new()
            .route("/good", post(|| slow([("grpc-status", "0")])))
            .route("/bad", post(|| slow([("grpc-status", "14"), ("grpc-message", "no leader")])));
        let url = serve(router).await;
        let calls = |method| Requests::grpc(method, |_| grpc::put(b"key", b"value"));
        let clients = Clients { count: 5, per_connection: 3 };
        let good = run(&url, calls("/good"), clients, Duration::from_secs(2)).await.unwrap();
        assert!(good.requests > 5.0 && good.errors == 0, "{good:?}");
        assert!(run(&url, calls("/bad"), clients, Duration::from_millis(200)).await.is_err());
    }
}
