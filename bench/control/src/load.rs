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
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind};
use tokio::time::Instant;

use crate::machine;

/// How long answers are waited for once the time is over.
const PATIENCE: Duration = Duration::from_secs(5);

/// Writes the `n`-th request into an empty buffer.
pub(crate) type Write = Box<dyn Fn(usize, &mut Vec<u8>) + Send + Sync>;

/// What a load asks, and in which protocol.
pub(crate) enum Requests {
    /// Whole requests of HTTP/1.1, see [`http_request`].
    Http(Write),
    /// The same over TLS.
    Https(Https, Write),
    /// Messages for one gRPC method, see [`grpc`].
    Grpc {
        /// `/service/method`.
        method: &'static str,
        /// HTTP/2 connections that the clients share.
        connections: usize,
        /// Writes the message.
        message: Write,
    },
}

impl Requests {
    /// The same requests of HTTP over TLS and with a token, if there is `access`.
    pub(crate) fn secured(self, access: Option<&Access>) -> Result<Self> {
        let Some(access) = access else { return Ok(self) };
        let Self::Http(write) = self else { anyhow::bail!("only HTTP is secured") };
        let header =
            format!("\r\nauthorization: Bearer {}", access.token.as_ref().context("no token")?.expose());
        let with_token = move |n, into: &mut Vec<u8>| {
            write(n, into);
            let end_of_line = into.iter().position(|byte| *byte == b'\r').unwrap_or(0);
            into.splice(end_of_line..end_of_line, header.bytes());
        };
        Ok(Self::Https(Https::new(&Credentials::of_client(access)?, NodeKind::Control), Box::new(with_token)))
    }
}

/// Writes a request of HTTP/1.1; an empty body is none.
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

/// What one load measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    /// Requests that were answered with success.
    pub(crate) requests: f64,
    /// How long the load lasted.
    pub(crate) time: Duration,
    /// Half of the answers came within this.
    pub(crate) p50: Duration,
    /// All but a hundredth did.
    pub(crate) p99: Duration,
    /// Requests that were refused, or not answered.
    pub(crate) errors: u64,
    /// CPU time of the load generator.
    pub(crate) cpu: Duration,
}

impl Measured {
    /// Answers a second.
    pub(crate) fn per_s(&self) -> f64 {
        self.requests / self.time.as_secs_f64()
    }
}

/// Why a request failed.
enum Failure {
    /// It was answered with an error; the connection is still good.
    Refused(String),
    /// The connection is of no use any more.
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

/// What a client has seen.
#[derive(Default)]
struct Seen {
    micros: Vec<u32>,
    failures: Vec<String>,
}

/// Loads the server at `url` for `time`.
///
/// # Errors
/// When a connection can't be opened, or nothing was answered.
pub(crate) async fn run(url: &str, requests: Requests, clients: usize, time: Duration) -> Result<Measured> {
    let addr = url.strip_prefix("http://").context("an address without http://")?.to_owned();
    let load = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(load(&addr, requests, clients, time)).with_context(|| format!("load on {addr}"))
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
    let mut all = Seen::default();
    for task in tasks {
        match tokio::time::timeout_at(end + PATIENCE, task).await {
            Ok(seen) => {
                let seen = seen.context("a client of the load generator failed")?;
                all.micros.extend(seen.micros);
                all.failures.extend(seen.failures);
            }
            Err(_) => all.failures.push(format!("no answer {PATIENCE:?} after the end")),
        }
    }
    let cpu = machine::cpu_time_of_thread().saturating_sub(cpu_before);
    if let Some(first) = all.failures.first() {
        eprintln!("{} requests to {addr} failed, one of them: {first}", all.failures.len());
    }
    all.micros.sort_unstable();
    let percentile = |percent: usize| {
        let rank = (all.micros.len() * percent).div_ceil(100).max(1);
        let micros = all.micros.get(rank - 1).context("nothing was answered")?;
        anyhow::Ok(Duration::from_micros(u64::from(*micros)))
    };
    let (p50, p99) = (percentile(50)?, percentile(99)?);
    Ok(Measured { requests: all.micros.len() as f64, time, p50, p99, errors: all.failures.len() as u64, cpu })
}

/// A connection for each client, or its share of one.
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

/// Asks until `end`. An answer that comes later does not count.
async fn client(mut connection: Connection, write: Arc<Write>, next: Arc<AtomicUsize>, end: Instant) -> Seen {
    let (mut seen, mut request) = (Seen::default(), Vec::new());
    let mut began = Instant::now();
    while began < end {
        request.clear();
        write(next.fetch_add(1, Ordering::Relaxed), &mut request);
        let answered = match &mut connection {
            Connection::Http(connection) => connection.ask(&request).await,
            Connection::Grpc(connection) => connection.ask(&request).await,
        };
        let now = Instant::now();
        match answered {
            Ok(()) if now <= end => {
                seen.micros.push(u32::try_from((now - began).as_micros()).unwrap_or(u32::MAX));
            }
            Ok(()) => {}
            Err(Failure::Refused(why)) => seen.failures.push(why),
            Err(Failure::Broken(error)) => {
                seen.failures.push(format!("{error:#}"));
                break;
            }
        }
        began = now;
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::http::StatusCode;
    use axum::routing::{get, post};

    /// Answers a little later than at once, so that a test counts few requests.
    async fn slow<T>(answer: T) -> T {
        tokio::time::sleep(Duration::from_millis(1)).await;
        answer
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
    async fn answers_are_counted_and_refusals_are_errors() {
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
        assert!(run(&url, gets(&["/bad"]), 1, time).await.is_err(), "nothing was answered with success");
    }

    #[tokio::test]
    async fn a_grpc_status_other_than_0_is_an_error() {
        let router = Router::new()
            .route("/good", post(|| slow([("grpc-status", "0")])))
            .route("/bad", post(|| slow([("grpc-status", "14"), ("grpc-message", "no leader")])));
        let url = serve(router).await;
        let asks = |method| Requests::Grpc {
            method,
            connections: 2,
            message: Box::new(|_, into| grpc::write_put(into, b"key", b"value")),
        };
        let good = run(&url, asks("/good"), 5, Duration::from_secs(2)).await.unwrap();
        assert!(good.requests > 5.0 && good.errors == 0, "{good:?}");
        assert!(run(&url, asks("/bad"), 5, Duration::from_millis(200)).await.is_err());
    }
}
