//! The HTTP transport for requests to control nodes.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderValue, header};
use ruvector_cluster_security::unstable::with_causes;
use ruvector_cluster_security::{Credentials, Https, NodeKind, send};

use super::exchange::{Body, Exchange, ExchangeError};
use super::{ControlError, gzip};

/// An HTTP/1.1 and HTTP/2 client. It requests gzip compression for JSON responses.
pub struct Http {
    plain: reqwest::Client,
    tls: Option<Https>,
    connect_timeout: Duration,
}

impl Http {
    /// Creates a client with this connect timeout. The client ignores configured proxies.
    ///
    /// # Errors
    /// [`ControlError::Setup`].
    pub fn new(connect_timeout_ms: u64) -> Result<Self, ControlError> {
        let builder = reqwest::Client::builder().no_proxy().dns_resolver(crate::resolve::shared());
        let connect_timeout = Duration::from_millis(connect_timeout_ms);
        let plain = builder.connect_timeout(connect_timeout).build().map_err(ControlError::Setup)?;
        Ok(Self { plain, tls: None, connect_timeout })
    }

    /// Switches the client to TLS only.
    #[must_use]
    pub fn secured(self, credentials: &Credentials) -> Self {
        let tls = Https::new(credentials, NodeKind::Control)
            .connecting(crate::resolve::shared(), self.connect_timeout);
        Self { tls: Some(tls), ..self }
    }
}

#[async_trait]
impl Exchange for Http {
    fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    async fn exchange(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, ExchangeError> {
        let failed = |error: reqwest::Error| ExchangeError(with_causes(&error));
        let (mut parts, body) = request.into_parts();
        if parts.headers.get(header::ACCEPT).is_some_and(|accept| accept == "application/json") {
            parts.headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let url = parts.uri.to_string();
        let request = self.plain.request(parts.method, url).headers(parts.headers).body(body);
        let received =
            send(self.tls.as_ref(), request).await.map_err(|error| ExchangeError(with_causes(&error)))?;
        let mut response = http::Response::builder().status(received.status());
        let encoding = received.headers().get(header::CONTENT_ENCODING).cloned();
        if let Some(headers) = response.headers_mut() {
            headers.clone_from(received.headers());
        }
        let body: Body = received.bytes_stream().map(move |chunk| chunk.map_err(failed)).boxed();
        let body = match encoding {
            Some(encoding) if encoding == "gzip" => gzip::decompress(body),
            Some(_) | None => body,
        };
        response.body(body).map_err(|error| ExchangeError(error.to_string()))
    }
}
