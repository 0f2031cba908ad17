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
pub type Body = BoxStream<'static, Result<Bytes, NoResponse>>;

/// The transport to the control nodes. The caller sets the timeouts.
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends a request with an absolute URI. Returns once the response headers have arrived.
    ///
    /// # Errors
    /// [`NoResponse`].
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> impl Future<Output = Result<http::Response<Body>, NoResponse>> + Send;
}

/// A request.
#[derive(Clone, Debug)]
pub struct ApiRequest {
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

impl ApiRequest {
    /// Creates a GET request for `path`.
    pub fn get(path: impl Into<String>) -> Self {
        Self { method: Method::GET, path: path.into(), body: None, key: None, if_match: None }
    }

    /// Creates a write request.
    pub fn write(method: Method, path: impl Into<String>, body: Option<Value>) -> Self {
        Self { method, path: path.into(), body, key: None, if_match: None }
    }

    fn to_http(&self, addr: &str) -> Result<http::Request<Bytes>, http::Error> {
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
pub struct ApiResponse {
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

impl ApiResponse {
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
pub enum NoResponse {
    /// The request was certainly not delivered.
    NotDelivered,
    /// The request may have been delivered, and may still take effect.
    MaybeDelivered,
}

/// A client for single requests to control nodes.
#[derive(Clone)]
pub struct ApiClient<T> {
    transport: T,
}

impl<T: Transport> ApiClient<T> {
    /// Creates a client that uses `transport`.
    pub fn new(transport: T) -> Self {
        Self { transport }
    }

    /// Sends the request once to the control node at `addr`.
    ///
    /// # Errors
    /// [`NoResponse`].
    pub async fn send(&self, addr: &str, request: &ApiRequest) -> Result<ApiResponse, NoResponse> {
        tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(addr, request))
            .await
            .unwrap_or(Err(NoResponse::MaybeDelivered))
    }

    async fn exchange(&self, addr: &str, request: &ApiRequest) -> Result<ApiResponse, NoResponse> {
        let request = request.to_http(addr).map_err(|_| NoResponse::NotDelivered)?;
        let (parts, mut chunks) = self.transport.send(request).await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(chunk) = chunks.next().await {
            // The response headers arrived, so the request was delivered.
            body.extend_from_slice(&chunk.map_err(|_| NoResponse::MaybeDelivered)?);
        }
        Ok(ApiResponse::new(parts.status.as_u16(), &parts.headers, body.freeze()))
    }
}
