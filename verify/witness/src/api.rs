//! Sends one request to one control node, without retries, and tells the sender whether it may have been delivered.

use std::future::Future;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{HeaderMap, Method};
use serde_json::Value;

/// The request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(3_000);

/// A streamed response body.
pub type Body = BoxStream<'static, Result<Bytes, NoReply>>;

/// The transport to the control nodes. The caller sets the timeouts.
pub trait Way: Clone + Send + Sync + 'static {
    /// Sends a request with an absolute URI. Returns once the response headers have arrived.
    ///
    /// # Errors
    /// [`NoReply`].
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> impl Future<Output = Result<http::Response<Body>, NoReply>> + Send;
}

/// A request.
#[derive(Clone, Debug)]
pub struct Ask {
    /// The HTTP method.
    pub method: Method,
    /// The path, including the query string.
    pub path: String,
    /// A JSON body, or none.
    pub body: Option<Value>,
    /// `Idempotency-Key`.
    pub key: Option<String>,
    /// `If-Match`.
    pub if_match: Option<u64>,
}

impl Ask {
    /// Creates a GET request for `path`.
    pub fn get(path: impl Into<String>) -> Self {
        Self { method: Method::GET, path: path.into(), body: None, key: None, if_match: None }
    }

    /// Creates a write request.
    pub fn write(method: Method, path: impl Into<String>, body: Option<Value>) -> Self {
        Self { method, path: path.into(), body, key: None, if_match: None }
    }

    fn request(&self, addr: &str) -> Result<http::Request<Bytes>, http::Error> {
        let mut request =
            http::Request::builder().method(&self.method).uri(format!("http://{addr}{}", self.path));
        if let Some(key) = &self.key {
            request = request.header("idempotency-key", key);
        }
        if let Some(revision) = self.if_match {
            request = request.header("if-match", format!("\"{revision}\""));
        }
        let body = self.body.as_ref().map_or_else(Bytes::new, |body| Bytes::from(body.to_string()));
        request.header("content-type", "application/json").body(body)
    }
}

/// A response.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// `X-Cluster-Revision`.
    pub revision: u64,
    /// The row's revision, if the response has an `ETag`.
    pub etag: Option<u64>,
    /// The parsed body, or null if it is not JSON.
    pub body: Value,
    /// The raw body.
    pub bytes: Bytes,
}

impl Reply {
    fn new(status: u16, headers: &HeaderMap, bytes: Bytes) -> Self {
        let number = |name: &str| headers.get(name)?.to_str().ok()?.trim_matches('"').parse::<u64>().ok();
        Self {
            status,
            revision: number("x-cluster-revision").unwrap_or(0),
            etag: number("etag"),
            body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
            bytes,
        }
    }

    /// Returns the code of an error response.
    #[must_use]
    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }
}

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// The request was certainly not delivered.
    Refused,
    /// The request may have been delivered, and may still take effect.
    Silence,
}

/// A client for single requests to control nodes.
#[derive(Clone)]
pub struct Api<W> {
    transport: W,
}

impl<W: Way> Api<W> {
    /// Creates a client that uses `transport`.
    pub fn new(transport: W) -> Self {
        Self { transport }
    }

    /// Sends the request once to the control node at `addr`.
    ///
    /// # Errors
    /// [`NoReply`].
    pub async fn ask(&self, addr: &str, ask: &Ask) -> Result<Reply, NoReply> {
        tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(addr, ask)).await.unwrap_or(Err(NoReply::Silence))
    }

    async fn exchange(&self, addr: &str, ask: &Ask) -> Result<Reply, NoReply> {
        let request = ask.request(addr).map_err(|_| NoReply::Refused)?;
        let (parts, mut chunks) = self.transport.send(request).await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(chunk) = chunks.next().await {
            // The response headers arrived, so the request was delivered.
            body.extend_from_slice(&chunk.map_err(|_| NoReply::Silence)?);
        }
        Ok(Reply::new(parts.status.as_u16(), &parts.headers, body.freeze()))
    }
}
