//! The load generator for both this project and etcd. All clients run on one thread, each with one request in flight.
//!
//! Only the protocol differs. `http` uses HTTP/1.1 with one connection per client, as clients of control nodes do. `grpc` uses
//! gRPC, as clients of etcd do. The generator shares the machine with the system under test, so both do as little work per
//! request as the protocol allows, and the generator's CPU time is measured too.
//!
//! Connections are opened before timing starts. A latency runs from before the request is written until the whole response is
//! read.

pub(crate) mod grpc;
mod http;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_bench::machine;
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind};
use tokio::time::Instant;

/// How long to wait for in-flight requests after the load ends.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Writes the `n`-th request into an empty buffer.
pub(crate) type Write = Box<dyn Fn(usize, &mut Vec<u8>) + Send + Sync>;

/// The requests of a load, and their protocol.
pub(crate) enum Requests {
    /// Complete HTTP/1.1 requests, see [`http_request`].
    Http(Write),
    /// Complete HTTP/1.1 requests over TLS.
    Https(Https, Write),
    /// Messages for one gRPC method, see [`grpc`].
    Grpc {
        /// `/service/method`.
        method: &'static str,
        /// The number of HTTP/2 connections that the clients share.
        connections: usize,
        /// Writes the message.
        message: Write,
    },
}

impl Requests {
    /// Adds TLS and a bearer token to HTTP requests. Returns them unchanged if `access` is `None`.
    pub(crate) fn secured(self, access: Option<&Access>) -> Result<Self> {
        let Some(access) = access else { return Ok(self) };
        let Self::Http(write) = self else {
            anyhow::bail!("TLS and tokens can only be added to plain HTTP requests")
        };
        let header = format!(
            "\r\nauthorization: Bearer {}",
            access.token.as_ref().context("the access file has no token")?.expose()
        );
        let with_token = move |n, into: &mut Vec<u8>| {
            write(n, into);
            let end_of_line = into.iter().position(|byte| *byte == b'\r').unwrap_or(0);
            into.splice(end_of_line..end_of_line, header.bytes());
        };
        Ok(Self::Https(Https::new(&Credentials::of_client(access)?, NodeKind::Control), Box::new(with_token)))
    }
}

/// Encodes an HTTP/1.1 request. An empty `body` omits the content headers.
pub(crate) fn http_request(into: &mut Vec<u8>, method: &str, path: &str, body: &str) {
    for part in [method, " ", path, " HTTP/1.1\r\nhost: localhost\r\n"] {
        into.extend_from_slice(part.as_bytes());
    }
    if !body.is_empty() {
        let length = body.len().to_string();
        for part in ["content-type: application/json\r\ncontent-length: ", &length, "\r\n"] {
            into.extend_from_slice(part.as_bytes());
        }
    }
    into.extend_from_slice(b"\r\n");
    into.extend_from_slice(body.as_bytes());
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
    Http(http::Connection),
    Grpc(grpc::Connection),
}

/// The latencies and failures that a client recorded.
#[derive(Default)]
struct Samples {
    micros: Vec<u32>,
    failures: Vec<String>,
}

/// Loads the server at `url` for `time`.
///
/// # Errors
/// If a connection cannot be opened, or no request succeeds.
pub(crate) async fn run(url: &str, requests: Requests, clients: usize, time: Duration) -> Result<Measured> {
    let addr =
        url.strip_prefix("http://").with_context(|| format!("{url} does not start with http://"))?.to_owned();
    let load = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime
            .block_on(load(&addr, requests, clients, time))
            .with_context(|| format!("cannot run the load against {addr}"))
    };
    tokio::task::spawn_blocking(load).await.context("the load generator failed")?
}

async fn load(addr: &str, requests: Requests, clients: usize, time: Duration) -> Result<Measured> {
    let (connections, write) = open(addr, requests, clients).await?;
    let (write, next) = (Arc::new(write), Arc::new(AtomicUsize::new(0)));
    let (began, cpu_before) = (Instant::now(), machine::cpu_time_of_thread());
    let end = began + time;
    let tasks: Vec<_> = connections
        .into_iter()
        .map(|connection| tokio::spawn(client(connection, write.clone(), next.clone(), end)))
        .collect();
    let mut all = Samples::default();
    for task in tasks {
        match tokio::time::timeout_at(end + GRACE_PERIOD, task).await {
            Ok(samples) => {
                let samples = samples.context("a client of the load generator failed")?;
                all.micros.extend(samples.micros);
                all.failures.extend(samples.failures);
            }
            Err(_) => all.failures.push(format!("no response within {GRACE_PERIOD:?} after the load ended")),
        }
    }
    let cpu = machine::cpu_time_of_thread().saturating_sub(cpu_before);
    if let Some(first) = all.failures.first() {
        eprintln!("failed requests to {addr}: {}, for example: {first}", all.failures.len());
    }
    all.micros.sort_unstable();
    let percentile = |percent: usize| {
        let rank = (all.micros.len() * percent).div_ceil(100).max(1);
        let micros = all.micros.get(rank - 1).context("no request succeeded")?;
        anyhow::Ok(Duration::from_micros(u64::from(*micros)))
    };
    let (p50, p99) = (percentile(50)?, percentile(99)?);
    Ok(Measured { requests: all.micros.len() as f64, time, p50, p99, errors: all.failures.len() as u64, cpu })
}

/// Returns one connection per client. gRPC clients may share the underlying connections.
async fn open(addr: &str, requests: Requests, clients: usize) -> Result<(Vec<Connection>, Write)> {
    let mut opened = Vec::new();
    let write = match requests {
        Requests::Http(write) => {
            for _ in 0..clients {
                opened.push(Connection::Http(http::Connection::open(addr).await?));
            }
            write
        }
        Requests::Https(tls, write) => {
            for _ in 0..clients {
                let stream = tls.connect(format!("https://{addr}").parse()?).await?;
                opened.push(Connection::Http(http::Connection::over(stream)));
            }
            write
        }
        Requests::Grpc { method, connections, message } => {
            let mut shared = Vec::new();
            for _ in 0..connections.clamp(1, clients) {
                shared.push(grpc::Connection::open(addr, method).await?);
            }
            opened.extend(shared.iter().cycle().take(clients).cloned().map(Connection::Grpc));
            message
        }
    };
    Ok((opened, write))
}

/// Sends requests one at a time until `end`. A success that arrives after `end` is not counted.
async fn client(
    mut connection: Connection,
    write: Arc<Write>,
    next: Arc<AtomicUsize>,
    end: Instant,
) -> Samples {
    let (mut samples, mut request) = (Samples::default(), Vec::new());
    let mut began = Instant::now();
    while began < end {
        request.clear();
        write(next.fetch_add(1, Ordering::Relaxed), &mut request);
        let result = match &mut connection {
            Connection::Http(connection) => connection.call(&request).await,
            Connection::Grpc(connection) => connection.call(&request).await,
        };
        let now = Instant::now();
        match result {
            Ok(()) if now <= end => {
                samples.micros.push(u32::try_from((now - began).as_micros()).unwrap_or(u32::MAX));
            }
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
    use super::*;
    use axum::Router;
    use axum::http::StatusCode;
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
        Requests::Http(Box::new(|n, into| http_request(into, "GET", paths[n % paths.len()], "")))
    }

    #[tokio::test]
    async fn successes_are_counted_and_rejections_are_errors() {
        let long = "long".repeat(20_000);
        let router = Router::new()
            .route("/good", get(move || slow(long.clone())))
            .route("/bad", get(|| slow((StatusCode::CONFLICT, "taken"))));
        let url = serve(router).await;
        let time = Duration::from_secs(2);
        let good = run(&url, gets(&["/good"]), 4, time).await.unwrap();
        assert!(good.requests > 4.0 && good.errors == 0, "{good:?}");
        assert!(good.p50 >= Duration::from_millis(1) && good.p99 >= good.p50, "{good:?}");
        let mixed = run(&url, gets(&["/good", "/bad"]), 4, time).await.unwrap();
        assert!(mixed.requests > 1.0 && mixed.errors > 1, "{mixed:?}");
        assert!(run(&url, gets(&["/bad"]), 1, time).await.is_err(), "no request succeeded");
    }

    #[tokio::test]
    async fn a_grpc_status_other_than_0_is_an_error() {
        let router = Router::new()
            .route("/good", post(|| slow([("grpc-status", "0")])))
            .route("/bad", post(|| slow([("grpc-status", "14"), ("grpc-message", "no leader")])));
        let url = serve(router).await;
        let calls = |method| Requests::Grpc {
            method,
            connections: 2,
            message: Box::new(|_, into| grpc::write_put(into, b"key", b"value")),
        };
        let good = run(&url, calls("/good"), 5, Duration::from_secs(2)).await.unwrap();
        assert!(good.requests > 5.0 && good.errors == 0, "{good:?}");
        assert!(run(&url, calls("/bad"), 5, Duration::from_millis(200)).await.is_err());
    }
}
