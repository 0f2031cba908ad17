//! The HTTP transport from the chaos run's clients to the control nodes.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::StreamExt;
use ruvector_cluster_security::{Https, NodeKind, send};
use ruvector_cluster_witness::{Api, Body, NoReply, Way};

/// The connect timeout. On loopback a connection succeeds immediately unless the process is paused.
const CONNECT: Duration = Duration::from_millis(1_000);

/// An HTTP client with its own connection pool.
#[derive(Clone)]
pub(crate) struct HttpTransport(reqwest::Client, Option<Https>);

impl HttpTransport {
    /// # Errors
    /// When the HTTP client can't be set up.
    pub(crate) fn new() -> Result<Self> {
        let plain = reqwest::Client::builder().no_proxy().connect_timeout(CONNECT).build()?;
        Ok(Self(plain, crate::secure::credentials().map(|admin| Https::new(admin, NodeKind::Control))))
    }
}

impl Way for HttpTransport {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, NoReply> {
        let request = reqwest::Request::try_from(request).map_err(|_| NoReply::Refused)?;
        let response =
            send(self.1.as_ref(), reqwest::RequestBuilder::from_parts(self.0.clone(), request)).await;
        let response =
            response.map_err(|e| if e.may_be_delivered() { NoReply::Silence } else { NoReply::Refused })?;
        let response = http::Response::from(response).map(|body| {
            let chunks = http_body_util::BodyDataStream::new(body);
            chunks.map(|chunk| chunk.map_err(|_| NoReply::Silence)).boxed()
        });
        Ok(response)
    }
}

/// # Errors
/// As [`HttpTransport::new`].
pub(crate) fn api() -> Result<Api<HttpTransport>> {
    Ok(Api::new(HttpTransport::new()?))
}
