//! Sends HTTP requests to real nodes, with or without TLS. Each request is sent once, and never through a proxy.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder, StatusCode};
use ruvector_cluster_security::{Https, SendError, send};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The timeout of each request of a [`NodeClient`].
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection pool with a request timeout. Clones share the pool.
#[derive(Clone, Debug)]
pub(crate) struct HttpClient {
    /// Builds all requests, and sends them unless there is `tls`.
    pub(crate) plain: reqwest::Client,
    tls: Option<Https>,
    timeout: Duration,
}

impl HttpClient {
    pub(crate) fn new(tls: Option<Https>, timeout: Duration) -> reqwest::Result<Self> {
        let plain = reqwest::Client::builder().no_proxy().retry(reqwest::retry::never()).timeout(timeout);
        Ok(Self { plain: plain.build()?, tls, timeout })
    }

    /// Sends the request, and reads the whole response.
    pub(crate) async fn send(
        &self,
        request: RequestBuilder,
    ) -> Result<(StatusCode, HeaderMap, Bytes), SendError> {
        // The TLS client knows only the request's own timeout.
        let mut response = send(self.tls.as_ref(), request.timeout(self.timeout)).await?;
        let (status, headers) = (response.status(), std::mem::take(response.headers_mut()));
        // The response headers arrived, so the request was delivered.
        let body = response.bytes().await.map_err(|error| SendError::NoAnswer(error.into()))?;
        Ok((status, headers, body))
    }
}

/// Parses a response body. Returns null if it is empty, and its text as a string if it is not JSON.
pub(crate) fn parse_body(body: &[u8]) -> Value {
    if body.is_empty() {
        return Value::Null;
    }
    serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into())
}

/// A response with any status.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// All headers.
    pub headers: HeaderMap,
    /// Null if the body is empty, and a string if it is not JSON.
    pub body: Value,
}

impl Response {
    /// Returns a header's text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Parses a header as a number.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.header(name).and_then(|text| text.parse().ok())
    }

    /// Parses the body of a successful response.
    ///
    /// # Errors
    /// If the status is not a success, or the body is not a `T`. The message includes the body.
    pub fn ok<T: DeserializeOwned>(self) -> Result<T, String> {
        if !(200..300).contains(&self.status) {
            return Err(format!("{} {}", self.status, self.body));
        }
        serde_json::from_value(self.body.clone()).map_err(|e| format!("{e}: {}", self.body))
    }
}

/// A client for the API of one node of any kind. It displays as the node's URL.
#[derive(Clone, Debug)]
pub struct NodeClient {
    http: HttpClient,
    base: String,
}

impl NodeClient {
    /// Creates a plaintext client for the node at `addr` (`host:port`).
    ///
    /// # Panics
    /// If the HTTP client can't be set up.
    pub fn new(addr: &str) -> Self {
        let http = HttpClient::new(None, NODE_TIMEOUT).expect("a plaintext client can be built");
        Self { http, base: format!("http://{addr}") }
    }

    /// Uses `tls` for all requests, or plaintext if it is `None`.
    #[must_use]
    pub fn over(mut self, tls: Option<Https>) -> Self {
        self.http.tls = tls;
        self
    }

    /// Returns the node's URL, without a path.
    pub fn base(&self) -> &str {
        &self.base
    }

    /// Returns the underlying plaintext client, for streams.
    pub fn http(&self) -> &reqwest::Client {
        &self.http.plain
    }

    /// Sends a request with any method and headers.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Response, String> {
        let method = Method::from_bytes(method.as_bytes()).map_err(|e| e.to_string())?;
        let mut request = self.http().request(method, format!("{}{path}", self.base));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        let (status, headers, body) = self.http.send(request).await.map_err(|e| format!("{e:?}"))?;
        Ok(Response { status: status.as_u16(), headers, body: parse_body(&body) })
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn get(&self, path: &str) -> Result<Response, String> {
        self.send("GET", path, &[], None).await
    }

    /// Sends a GET request, and parses the body.
    ///
    /// # Errors
    /// If there is no response, its status is not a success, or its body is not a `T`.
    pub async fn get_as<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        self.get(path).await?.ok()
    }

    /// Sends a POST request.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn post(&self, path: &str, body: &Value) -> Result<Response, String> {
        self.send("POST", path, &[], Some(body)).await
    }

    /// Sends a POST request, and parses the body.
    ///
    /// # Errors
    /// As [`Self::get_as`].
    pub async fn post_as<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, String> {
        self.post(path, body).await?.ok()
    }

    /// Sends a PUT request, and parses the body.
    ///
    /// # Errors
    /// As [`Self::get_as`].
    pub async fn put_as<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, String> {
        self.send("PUT", path, &[], Some(body)).await?.ok()
    }
}

impl fmt::Display for NodeClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.base)
    }
}
