//! Sets up a data node's process with default logging, signal handling and connection limits.

use std::io;

use axum::Router;
use bytes::Bytes;
use rustix::process::{Resource, getrlimit};
use ruvector_cluster_security::Credentials;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::log::{Format, Log};
use crate::serving::{self, Bounds, Tls};
pub use crate::starting::StartingListener;
use crate::{filter, signals};

/// The maximum number of connections, however high the open-file limit is. Control nodes use the same value.
const MAX_CONNECTIONS: usize = 40_000;
/// The maximum number of concurrent requests per HTTP/2 connection, which is hyper's default.
const MAX_STREAMS: u32 = 200;
/// The problem document (RFC 9457) for a connection that gets no slot.
const OVERLOADED: &str = concat!(
    r#"{"type":"urn:ruvector-cluster:problem:overloaded","title":"overloaded","status":429,"code":"overloaded","#,
    r#""detail":"too many connections with requests in progress; nothing was done","retryable":true,"request_id":"none"}"#
);

/// The log and the signal handlers of this process. Dropping it flushes the log.
#[derive(Debug)]
pub struct Process {
    log: Log,
    shutdown: CancellationToken,
}

impl Process {
    /// Starts logging to stderr, filtered by `RUST_LOG`, and installs the signal handlers.
    ///
    /// # Errors
    /// If `RUST_LOG` is invalid, or a thread or signal handler can't be created.
    ///
    /// # Panics
    /// If called outside a tokio runtime, or if the process already has a global subscriber.
    pub fn begin() -> io::Result<Self> {
        let filter = filter::from_environment("info,chitchat=warn").map_err(io::Error::other)?;
        let (log, shutdown) = (Log::on_stderr()?, CancellationToken::new());
        log.install(filter, Format::Text);
        signals::watch(shutdown.clone())?;
        Ok(Self { log, shutdown })
    }

    /// Returns a token that the first SIGTERM or SIGINT cancels.
    pub fn shutdown(&self) -> CancellationToken {
        self.shutdown.clone()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.log.drain();
    }
}

/// Serves until `closing` is cancelled, then finishes the requests in progress. Connections use at most half of the open-file
/// limit, since the shard copies need files too.
///
/// # Errors
/// Currently never fails. The return type is the one that a node's task expects from its server.
pub async fn serve(listener: TcpListener, router: Router, closing: CancellationToken) -> io::Result<()> {
    serve_secure(listener, router, None, closing).await
}

/// As [`serve`], with TLS if the node has credentials.
///
/// # Errors
/// As `serve`.
pub async fn serve_secure(
    listener: TcpListener,
    router: Router,
    credentials: Option<Credentials>,
    closing: CancellationToken,
) -> io::Result<()> {
    serve_started(StartingListener::new(listener), router, credentials, closing).await
}

/// As [`serve_secure`], on a listener that has answered probes while the node started. The connections that waited are served first.
///
/// # Errors
/// As `serve`.
pub async fn serve_started(
    listener: StartingListener,
    router: Router,
    credentials: Option<Credentials>,
    closing: CancellationToken,
) -> io::Result<()> {
    let (listener, waiting) = listener.into_parts();
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    let connections = files.map_or(MAX_CONNECTIONS, |files| (files / 2).min(MAX_CONNECTIONS));
    let refusal = Bytes::from(format!(
        "HTTP/1.1 429 Too Many Requests\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n\
         connection: close\r\ncontent-length: {}\r\n\r\n{OVERLOADED}",
        OVERLOADED.len()
    ));
    let bounds = Bounds { connections, streams: MAX_STREAMS, refusal };
    serving::serve_after(waiting, listener, router, bounds, credentials.map(Tls::ForClients), closing).await;
    Ok(())
}
