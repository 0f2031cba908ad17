//! The HTTP transport from the chaos run's clients to the control nodes.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::StreamExt;
use ruvector_cluster_security::{Credentials, Https, NodeKind, send};
use ruvector_cluster_witness::{ApiClient, Body, NoResponse, Transport};

/// The connect timeout. On loopback a connection succeeds immediately unless the process is paused.
const CONNECT: Duration = Duration::from_millis(1_000);

/// An HTTP client with its own connection pool.
#[derive(Clone)]
pub(crate) struct HttpTransport(reqwest::Client, Option<Https>);

impl HttpTransport {
    /// # Errors
    /// When the HTTP client can't be set up.
    pub(crate) fn new() -> Result<Self> {
        Self::with_credentials(crate::secure::credentials())
    }

    /// # Errors
    /// As [`Self::new`].
    pub(crate) fn with_credentials(credentials: Option<&Credentials>) -> Result<Self> {
        let plain = reqwest::Client::builder().no_proxy().connect_timeout(CONNECT).build()?;
        Ok(Self(plain, credentials.map(|admin| Https::new(admin, NodeKind::Control))))
    }
}

impl Transport for HttpTransport {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, NoResponse> {
        let request = reqwest::Request::try_from(request).map_err(|_| NoResponse::NotDelivered)?;
        let response =
            send(self.1.as_ref(), reqwest::RequestBuilder::from_parts(self.0.clone(), request)).await;
        let response = response.map_err(|e| {
            if e.may_be_delivered() { NoResponse::MaybeDelivered } else { NoResponse::NotDelivered }
        })?;
        let response = http::Response::from(response).map(|body| {
            let chunks = http_body_util::BodyDataStream::new(body);
            chunks.map(|chunk| chunk.map_err(|_| NoResponse::MaybeDelivered)).boxed()
        });
        Ok(response)
    }
}

/// # Errors
/// As [`HttpTransport::new`].
pub(crate) fn api() -> Result<ApiClient<HttpTransport>> {
    Ok(ApiClient::new(HttpTransport::new()?))
}
