//! Sends HTTP requests over TLS with the cluster's certificates. The requests are built with the crate reqwest. This module can't
//! use reqwest's own TLS support, because reqwest expects the server's certificate to name the URL's host. The cluster's
//! certificates name the kind of node (control or data) instead.

use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use http::{HeaderValue, header};
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use reqwest::dns::Resolve;
use reqwest::{Body, Request, RequestBuilder, Response};
use tokio::time::Instant;

use crate::accept::{HANDSHAKE_TIMEOUT, Stream};
use crate::connect::Connector;
use crate::credentials::Credentials;
use crate::error::{BoxError, SecurityError};
use crate::trust::NodeKind;
use crate::unfinished::Unfinished;

/// TLS is retried this long after a fallback to plaintext.
const PLAIN_FOR: Duration = Duration::from_secs(5);
/// A connection between nodes is pinged after this much silence, and dropped if the ping goes unanswered for as long.
const PING_AFTER: Duration = Duration::from_secs(2);

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The request was not sent.
    #[error(transparent)]
    NotSent(BoxError),
    /// The request was not sent, because the server did not authenticate as a node of the cluster.
    #[error(transparent)]
    Untrusted(SecurityError),
    /// The request may have taken effect.
    #[error(transparent)]
    NoAnswer(BoxError),
}

impl SendError {
    /// Returns whether the request may have taken effect.
    pub fn may_be_delivered(&self) -> bool {
        matches!(self, Self::NoAnswer(_))
    }
}

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> Self {
        if error.is_connect() || error.is_builder() {
            Self::NotSent(error.into())
        } else {
            Self::NoAnswer(error.into())
        }
    }
}

/// Sends a request over `tls`, or with the request's own client if `tls` is `None`.
///
/// # Errors
/// [`SendError`].
pub async fn send(tls: Option<&Https>, request: RequestBuilder) -> Result<Response, SendError> {
    match tls {
        Some(tls) => tls.execute(request.build()?).await,
        None => Ok(request.send().await?),
    }
}

/// An HTTP client for the nodes of one kind. It uses TLS regardless of the URL's scheme, and adds the token from its credentials.
/// Clones share the connections.
#[derive(Clone)]
pub struct Https {
    connector: Connector,
    pool: Arc<Mutex<Option<Pool>>>,
}

/// The connections opened with one version of the credentials. Requests in flight outlive the pool.
struct Pool {
    version: u64,
    fell_back: Arc<OnceLock<Instant>>,
    client: Arc<Client<Connector, Body>>,
}

impl Https {
    /// Creates an HTTP/1.1 client.
    pub fn new(credentials: &Credentials, kind: NodeKind) -> Self {
        Self::over(Connector {
            credentials: credentials.clone(),
            kind,
            is_between_nodes: false,
            timeout: HANDSHAKE_TIMEOUT,
            resolver: None,
            fell_back: Arc::default(),
            unfinished: Unfinished::default(),
        })
    }

    fn over(connector: Connector) -> Self {
        Self { connector, pool: Arc::default() }
    }

    /// Configures the client for calls between nodes of one kind. It uses HTTP/2, and falls back to plaintext until security is
    /// enforced.
    #[must_use]
    pub fn between_nodes(self) -> Self {
        Self::over(Connector { is_between_nodes: true, ..self.connector })
    }

    /// Sets the DNS resolver and the TCP connect timeout.
    #[must_use]
    pub fn connecting(self, resolver: Arc<dyn Resolve>, timeout: Duration) -> Self {
        Self::over(Connector { resolver: Some(resolver), timeout, ..self.connector })
    }

    /// Opens a connection to the host of `uri`, for a caller that speaks HTTP itself.
    ///
    /// # Errors
    /// [`SendError::NotSent`].
    pub async fn connect(&self, uri: http::Uri) -> Result<Stream, SendError> {
        self.connector.clone().connect(uri).await.map_err(SendError::NotSent)
    }

    /// Sends a request, and returns once the response headers have arrived. The request's timeout applies up to that point.
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn execute(&self, request: Request) -> Result<Response, SendError> {
        let timeout = request.timeout().copied().unwrap_or(Duration::MAX);
        let mut request = http::Request::<Body>::try_from(request)?;
        let (client, token) = self.client();
        if let Some(token) = token {
            request.headers_mut().entry(header::AUTHORIZATION).or_insert(token);
        }
        match tokio::time::timeout(timeout, client.request(request)).await {
            Ok(Ok(response)) => Ok(response.map(Body::wrap).into()),
            Ok(Err(error)) => {
                Err(match error.source().and_then(|cause| cause.downcast_ref::<SecurityError>()) {
                    Some(untrusted) => SendError::Untrusted(untrusted.clone()),
                    None if error.is_connect() => SendError::NotSent(error.into()),
                    None => SendError::NoAnswer(error.into()),
                })
            }
            Err(elapsed) => Err(SendError::NoAnswer(elapsed.into())),
        }
    }

    /// Returns the connection pool and the token, both from the same version of the credentials.
    fn client(&self) -> (Arc<Client<Connector, Body>>, Option<HeaderValue>) {
        self.connector.credentials.follow_file();
        let mut pool = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.connector.credentials.state();
        pool.take_if(|pool| {
            pool.version != state.version || pool.fell_back.get().is_some_and(|at| at.elapsed() >= PLAIN_FOR)
        });
        (pool.get_or_insert_with(|| self.new_pool(state.version)).client.clone(), state.token.clone())
    }

    fn new_pool(&self, version: u64) -> Pool {
        let connector = Connector {
            fell_back: Arc::default(),
            unfinished: Unfinished::default(),
            ..self.connector.clone()
        };
        let fell_back = connector.fell_back.clone();
        let client = pool_builder().http2_only(connector.is_between_nodes).build(connector);
        Pool { version, fell_back, client: Arc::new(client) }
    }
}

/// Returns the settings that all connection pools share.
pub(crate) fn pool_builder() -> Builder {
    let mut builder = Client::builder(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .pool_timer(TokioTimer::new())
        .http2_keep_alive_interval(PING_AFTER)
        .http2_keep_alive_timeout(PING_AFTER)
        // Otherwise a write on a connection that broke while idle would have an unknown outcome.
        .http2_keep_alive_while_idle(true)
        .http2_initial_stream_window_size(4 << 20)
        .http2_initial_connection_window_size(16 << 20)
        // Late responses to cancelled requests count against this limit. h2 discards their frames.
        .http2_max_local_error_reset_streams(None);
    builder
}

impl fmt::Debug for Https {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Https").field("kind", &self.connector.kind).finish_non_exhaustive()
    }
}
