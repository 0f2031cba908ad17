//! Sends HTTP/2 requests from one node to another.
//!
//! A response may arrive after its request was cancelled. By default, the crate h2 closes a connection once
//! that has happened 1,024 times in its life, which fails all other requests on it. reqwest can't lift that
//! limit, so it only builds the requests, and hyper sends them.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use h2::Reason;
use http::Uri;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioIo;
use reqwest::dns::Resolve;
use reqwest::{Body, RequestBuilder, Response};
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt, service_fn};

use crate::connect;
use crate::error::BoxError;
use crate::https::{Https, SendError, pool_builder};

/// How often a request is sent again if the server has not processed it.
const MAX_RETRIES: usize = 2;

/// How much response data a connection may have in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReceiveWindow {
    /// 16 MiB, and 4 MiB per request.
    Fixed,
    /// Follows the link's bandwidth and delay.
    Adaptive,
}

/// A client with one plaintext HTTP/2 connection to each node. Clones share the connections.
#[derive(Clone, Debug)]
pub struct PeerClient {
    requests: reqwest::Client,
    connector: Connector,
    plain: Client<Connector, Body>,
}

type Connector = BoxCloneSyncService<Uri, TokioIo<TcpStream>, BoxError>;

impl PeerClient {
    /// Creates a client that connects on first use. Without a `resolver`, it uses the system's.
    ///
    /// # Errors
    /// If reqwest can't be set up.
    pub fn new(
        resolver: Option<Arc<dyn Resolve>>,
        connect_timeout: Duration,
        window: ReceiveWindow,
    ) -> Result<Self, reqwest::Error> {
        let connect =
            move |uri: Uri| connect::tcp(resolver.clone(), connect_timeout, &uri).map_ok(TokioIo::new);
        let connector = BoxCloneSyncService::new(service_fn(connect));
        let reset_on_close =
            |stream: TokioIo<TcpStream>| TokioIo::new(connect::reset_on_close(stream.into_inner()));
        let resetting = BoxCloneSyncService::new(connector.clone().map_response(reset_on_close));
        let plain = pool_builder()
            .http2_only(true)
            .http2_adaptive_window(window == ReceiveWindow::Adaptive)
            .build(resetting);
        Ok(Self { requests: reqwest::Client::builder().no_proxy().build()?, connector, plain })
    }

    /// Opens a new TCP connection to the host of `url`, and closes it.
    ///
    /// # Errors
    /// [`SendError::NotSent`].
    pub async fn test_connection(&self, url: &str) -> Result<(), SendError> {
        let uri = url.parse::<Uri>().map_err(|error| SendError::NotSent(error.into()))?;
        // This connector is always ready.
        let connecting = self.connector.clone().call(uri);
        connecting.await.map(drop).map_err(SendError::NotSent)
    }

    /// Starts a `GET` request for [`PeerClient::send`].
    pub fn get(&self, url: String) -> RequestBuilder {
        self.requests.get(url)
    }

    /// Starts a `POST` request for [`PeerClient::send`].
    pub fn post(&self, url: String) -> RequestBuilder {
        self.requests.post(url)
    }

    /// Sends a request over `tls`, or else in plaintext. Returns once the response headers have arrived.
    /// The caller must limit the wait.
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn send(&self, tls: Option<&Https>, request: RequestBuilder) -> Result<Response, SendError> {
        let (mut request, mut retries) = (request.build()?, 0..MAX_RETRIES);
        loop {
            // A streamed body can't be cloned, so it is sent only once.
            let spare = retries.next().and_then(|_| request.try_clone());
            let sent = match tls {
                Some(tls) => tls.execute(request).await,
                None => self.send_plain(request).await,
            };
            match (sent, spare) {
                (Err(error), Some(spare)) if is_unprocessed(&error) => request = spare,
                (sent, _) => return sent,
            }
        }
    }

    async fn send_plain(&self, request: reqwest::Request) -> Result<Response, SendError> {
        if request.url().scheme() != "http" {
            return Err(SendError::NotSent("the URL needs TLS, but this node has no certificate".into()));
        }
        let request = http::Request::<Body>::try_from(request)?;
        match self.plain.request(request).await {
            Ok(response) => Ok(response.map(Body::wrap).into()),
            Err(error) if error.is_connect() => Err(SendError::NotSent(error.into())),
            Err(error) => Err(SendError::NoAnswer(error.into())),
        }
    }
}

/// Returns whether the server has said that it did not process the request (RFC 9113, section 8.7): by a graceful GOAWAY, or by
/// REFUSED_STREAM.
fn is_unprocessed(error: &SendError) -> bool {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let Some(error) = causes.find_map(|cause| cause.downcast_ref::<h2::Error>()) else { return false };
    let is_graceful_stop = error.is_go_away() && error.reason() == Some(Reason::NO_ERROR);
    let is_refused = error.is_reset() && error.reason() == Some(Reason::REFUSED_STREAM);
    error.is_remote() && (is_graceful_stop || is_refused)
}
