//! The process of a data node, with the usual choices made: its log, its signals, and the bounds of its listener.

use std::io;

use axum::Router;
use bytes::Bytes;
use rustix::process::{Resource, getrlimit};
use ruvector_cluster_security::Credentials;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::log::{Format, Log};
use crate::serving::{self, Bounds, Tls};
use crate::{filter, signals};

/// Most connections, however many files may be open: as for control nodes.
const MAX_CONNECTIONS: usize = 40_000;
/// Requests at once on one HTTP/2 connection: hyper's default.
const MAX_STREAMS: u32 = 200;
/// The problem for a connection that gets no slot.
const OVERLOADED: &str = concat!(
    r#"{"type":"urn:ruvector-cluster:problem:overloaded","title":"overloaded","status":429,"code":"overloaded","#,
    r#""detail":"too many connections with requests in progress; nothing was done","retryable":true,"request_id":"none"}"#
);

/// The log and the signals of this process. Dropping it writes the rest of the log.
#[derive(Debug)]
pub struct Process {
    log: Log,
    shutdown: CancellationToken,
}

impl Process {
    /// Logs to stderr as `RUST_LOG` says, and watches the signals.
    ///
    /// # Errors
    /// If `RUST_LOG` is no filter, or the system refuses a thread or a signal handler.
    ///
    /// # Panics
    /// Outside of a runtime, and if the process has a log already.
    pub fn begin() -> io::Result<Self> {
        let filter = filter::from_environment("info,chitchat=warn").map_err(io::Error::other)?;
        let (log, shutdown) = (Log::on_stderr()?, CancellationToken::new());
        log.install(filter, Format::Text);
        signals::watch(shutdown.clone())?;
        Ok(Self { log, shutdown })
    }

    /// Cancelled by the first SIGTERM or SIGINT.
    pub fn shutdown(&self) -> CancellationToken {
        self.shutdown.clone()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.log.drain();
    }
}

/// Serves until `closing`, then finishes the requests in progress. Connections take at most half of the files that the process may
/// open, since the copies need files too.
///
/// # Errors
/// None so far. The result is the one that a node's task expects of its server.
pub async fn serve(listener: TcpListener, router: Router, closing: CancellationToken) -> io::Result<()> {
    serve_secure(listener, router, None, closing).await
}

/// As [`serve`], with TLS if the node has credentials.
///
/// # Errors
/// As there.
pub async fn serve_secure(
    listener: TcpListener,
    router: Router,
    credentials: Option<Credentials>,
    closing: CancellationToken,
) -> io::Result<()> {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    let connections = files.map_or(MAX_CONNECTIONS, |files| (files / 2).min(MAX_CONNECTIONS));
    let refusal = Bytes::from(format!(
        "HTTP/1.1 429 Too Many Requests\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n\
         connection: close\r\ncontent-length: {}\r\n\r\n{OVERLOADED}",
        OVERLOADED.len()
    ));
    let bounds = Bounds { connections, streams: MAX_STREAMS, refusal };
    serving::serve_with(listener, router, bounds, credentials.map(Tls::ForClients), closing).await;
    Ok(())
}
